"""
Tests of the Prometheus alerting rules ("alarms") and the Grafana dashboard that we ship.

They may only use metrics that are exported by a server, a proxy, or a keeper. Tests that evaluate
PromQL need Prometheus' ``promtool``, and are skipped without it.
"""

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock, patch

import pytest
import yaml
from harness.virtual.monitored_server import MonitoredServer

from multipaxos.chain.settings import CLOCK_RATE_ERROR
from multipaxos.client.servers import Servers
from multipaxos.proxy.metrics_and_health import ProxyMetricsAndHealth
from multipaxos.proxy.proxy import Proxy
from multipaxos.proxy.server_connection import ProxyEnvironment
from multipaxos.runtime.monitoring import metrics_and_health
from multipaxos.runtime.node.health.alarms import (
    BEHIND_SECONDS,
    CERTIFICATE_DAYS,
    CLOCK_ERROR_FACTOR,
    CLOCK_NOISE,
    FREE_DISK_BYTES,
    FREE_DISK_FRACTION,
    FREE_DISK_STATE_COPIES,
    LASTING_RATE_ERROR,
    MISCONFIGURATIONS,
    NEARLY_FULL_FRACTION,
    SLOW_SAVES_FRACTION,
)
from multipaxos.runtime.node.health.measurements import SLOW_SAVE_SECONDS
from multipaxos.runtime.node.internal_errors import ALARM_SECONDS
from multipaxos.valkey.client_port import KeeperPort
from multipaxos.valkey.keeper import Keeper
from multipaxos.valkey.metrics_and_health import KeeperMetrics
from multipaxos.valkey.stored_format import PrimaryEndpoint

ROOT = Path(__file__).parents[2]
MONITORING = ROOT / "packaging/monitoring"
PROMTOOL = shutil.which("promtool") or "promtool"

needs_promtool = pytest.mark.skipif(
    shutil.which(PROMTOOL) is None, reason="needs promtool: apt-get install prometheus"
)

BUILT_IN_SERIES = {"up": set[str](), "ALERTS": {"alertname", "alertstate", "severity"}}
"""Series that Prometheus itself generates, with their labels."""
TARGET_LABELS = {"job", "instance"}
"""Labels that Prometheus adds to every scraped series."""


def alarms() -> list[dict[str, Any]]:
    """Return the rules of all alarms."""
    (group,) = yaml.safe_load((MONITORING / "alarms.yml").read_text(encoding="utf-8"))["groups"]
    rules: list[dict[str, Any]] = group["rules"]
    return rules


def exported_series() -> dict[str, set[str]]:
    """Return the labels of each series that a server, proxy or keeper exports, by series name."""
    server = MonitoredServer(3)
    server.peer_silence_seconds = {"B": 1.0, "C": None}
    server.sample_peer_clock("B")
    server.node.messenger.blocked_tcp.peers.add("B")
    server.node.certificate = SimpleNamespace(expires_at=datetime.now(UTC), reload_error=None)
    labels_by_series: dict[str, set[str]] = {
        name: set(labels) for name, labels in BUILT_IN_SERIES.items()
    }
    environment = ProxyEnvironment(
        name="proxy",
        servers=Servers([]),
        clock=server.reactor,
        dial=Mock(),
        log=server.log,
        timeout_seconds=1,
    )
    proxy_metrics = ProxyMetricsAndHealth(Proxy(environment), Mock(reload_error=""))
    port = KeeperPort(
        PrimaryEndpoint(host="host", port=1),
        tls_context=Mock(),
        watch_socket=Mock(),
        timeout_seconds=1,
    )
    keeper_metrics = KeeperMetrics(
        Keeper(Mock(), port, server.log, command="", uses_lease=False), "default"
    )
    with patch.object(
        metrics_and_health, "stored_valkeys", return_value=[{"name": "default", "bytes": 1}]
    ):
        server_families = [*server.metrics.registry.collect()]
    for family in (*server_families, *proxy_metrics.collect(), *keeper_metrics.collect()):
        for sample in family.samples:
            labels_by_series.setdefault(sample.name, set()).update(sample.labels)
    return labels_by_series


def selectors(expression: str) -> Iterator[tuple[str, set[str]]]:
    """Yield each series in a PromQL *expression*, with the labels that it is filtered by."""
    for name, matchers in re.findall(
        r"\b(multipaxos_\w+|process_\w+|up|ALERTS)\b({[^}]*})?", expression
    ):
        yield name, set(re.findall(r"(\w+)\s*[=!]~?", re.sub(r'"[^"]*"', "", matchers)))


def dashboard_queries() -> list[str]:
    """Return the dashboard's queries, with a fixed rate interval."""
    panels = json.loads((MONITORING / "dashboard.json").read_text(encoding="utf-8"))["panels"]
    expressions = [target["expr"] for panel in panels for target in panel.get("targets", ())]
    return [query.replace("$__rate_interval", "5m") for query in expressions]


def labels_grouped_by(expression: str) -> set[str]:
    """Return the labels that *expression* groups or matches by."""
    groups = re.findall(r"\b(?:by|on|without|ignoring)\s*\(([^)]*)\)", expression)
    return {label.strip() for group in groups for label in group.split(",")}


def result_labels(expression: str, exported: dict[str, set[str]]) -> set[str]:
    """Return the labels that the result of *expression* may have."""
    if " by (" in expression:
        return labels_grouped_by(expression)
    return TARGET_LABELS.union(*(exported[name] for name, _ in selectors(expression)))


def check_names(expression: str, exported: dict[str, set[str]]) -> None:
    """Fail if *expression* uses a series or a label that is not exported."""
    referenced = dict(selectors(expression))
    assert referenced, expression
    for name, labels in referenced.items():
        assert name in exported, f"{name} in {expression}"
        assert labels <= exported[name] | TARGET_LABELS, f"{name} in {expression}"
    all_labels = TARGET_LABELS.union(*(exported[name] for name in referenced))
    assert labels_grouped_by(expression) <= all_labels, expression


def run_promtool(*arguments: str | Path) -> None:
    process = subprocess.run([PROMTOOL, *arguments], capture_output=True, text=True, check=False)
    assert process.returncode == 0, process.stdout + process.stderr


def test_alarms_use_only_exported_metrics() -> None:
    """Renaming a metric would silently disable its alarm."""
    exported = exported_series()
    for alarm in alarms():
        check_names(alarm["expr"], exported)
        for text in alarm["annotations"].values():
            for label in re.findall(r"\$labels\.(\w+)", text):
                assert label in result_labels(alarm["expr"], exported), alarm["alert"]


def test_every_alarm_says_what_it_means_and_what_to_do() -> None:
    for alarm in alarms():
        assert alarm["annotations"].keys() == {"summary", "description", "action"}
        assert alarm["labels"]["severity"] in {"critical", "warning"}


def test_the_status_command_has_the_same_alarms_and_thresholds() -> None:
    rules = {alarm["alert"]: alarm["expr"] for alarm in alarms()}
    source = "".join(
        (ROOT / f"src/multipaxos/{name}/alarms.py").read_text("utf-8")
        for name in ("runtime/node/health", "health")
    )

    server_alarms = {
        name for name in rules if not name.startswith(("MultipaxosProxy", "MultipaxosValkey"))
    }
    assert set(re.findall(r'"(Multipaxos\w+)"', source)) == server_alarms
    assert f"[{ALARM_SECONDS // 60}m]" in rules["MultipaxosInternalError"]
    assert rules["MultipaxosServerBehind"].endswith(f"> {BEHIND_SECONDS:g}")
    assert rules["MultipaxosSlowSaves"].startswith(
        f"histogram_quantile({1 - SLOW_SAVES_FRACTION:g}, "
    )
    assert rules["MultipaxosSlowSaves"].endswith(f"> {SLOW_SAVE_SECONDS}")
    setting = "multipaxos_clock_rate_error"
    error = f"({setting} != {CLOCK_RATE_ERROR} or clamp_max({setting}, {LASTING_RATE_ERROR}))"
    drift_limit = f"({CLOCK_ERROR_FACTOR} * {error} + {CLOCK_NOISE})"
    assert drift_limit in rules["MultipaxosClocksDrift"]
    assert f'"{"|".join(MISCONFIGURATIONS)}"' in rules["MultipaxosMessagesRefused"]
    assert rules["MultipaxosCertificateEnds"].endswith(f"< {CERTIFICATE_DAYS} * 86400")
    assert rules["MultipaxosQuotaNearlyReached"].endswith(f"> {NEARLY_FULL_FRACTION}")
    assert rules["MultipaxosMemoryNearlyFull"].endswith(f"> {NEARLY_FULL_FRACTION}")
    disk_rule = rules["MultipaxosDiskNearlyFull"]
    disk_size = "last_over_time(multipaxos_disk_size_bytes[15m])"
    assert f"< {FREE_DISK_STATE_COPIES} * min_over_time(multipaxos_state" in disk_rule
    assert f"< {FREE_DISK_FRACTION} * {disk_size}) < {FREE_DISK_BYTES / 1e9:g}e9" in disk_rule


def test_every_alarm_is_raised_in_a_test_for_promtool() -> None:
    tests = (MONITORING / "alarms.test.yml").read_text(encoding="utf-8")

    for alarm in alarms():
        assert alarm["alert"] in tests


@needs_promtool
def test_alarms_are_raised_when_they_should_be() -> None:
    run_promtool("check", "rules", MONITORING / "alarms.yml")
    run_promtool("test", "rules", MONITORING / "alarms.test.yml")


def test_the_dashboard_queries_only_exported_metrics() -> None:
    exported = exported_series()
    expressions = dashboard_queries()
    for query in expressions:
        check_names(query, exported)

    assert len(expressions) > 10


def test_the_dashboard_can_be_imported_anywhere() -> None:
    """The dashboard needs no particular data source and no plugin, and no panels overlap."""
    dashboard = json.loads((MONITORING / "dashboard.json").read_text(encoding="utf-8"))
    sources = {"type": "prometheus", "uid": "${datasource}"}
    occupied: set[tuple[int, int]] = set()
    for panel in dashboard["panels"]:
        assert panel["type"] in {"row", "stat", "state-timeline", "timeseries"}
        assert all(target["datasource"] == sources for target in panel.get("targets", ()))
        position = panel["gridPos"]
        cells = {
            (x, y)
            for x in range(position["x"], position["x"] + position["w"])
            for y in range(position["y"], position["y"] + position["h"])
        }
        assert not cells & occupied, panel["title"]
        occupied |= cells

    assert [variable["name"] for variable in dashboard["templating"]["list"]] == [
        "datasource",
        "job",
    ]
    assert max(x for x, _ in occupied) == 23


@needs_promtool
def test_prometheus_understands_the_dashboard(tmp_path: Path) -> None:
    rules = [
        {"record": f"query:{number}", "expr": expr}
        for number, expr in enumerate(dashboard_queries())
    ]
    path = tmp_path / "queries.yml"
    path.write_text(yaml.safe_dump({"groups": [{"name": "dashboard", "rules": rules}]}))

    run_promtool("check", "rules", path)


@needs_promtool
def test_the_dashboard_shows_zeros_when_all_servers_are_down(tmp_path: Path) -> None:
    """The first two panels must not go blank when no server reports any metrics."""
    zero = [{"labels": "{}", "value": 0}]
    cases = [
        {"expr": expr, "eval_time": "1m", "exp_samples": zero} for expr in dashboard_queries()[:2]
    ]
    path = tmp_path / "outage.yml"
    path.write_text(yaml.safe_dump({"tests": [{"interval": "1m", "promql_expr_test": cases}]}))

    run_promtool("test", "rules", path)
