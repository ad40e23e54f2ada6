"""
The alarms and the dashboard: what they name exists, and alarms are raised when they should be.

Only ``promtool`` can evaluate them, which comes with Prometheus: without it, those tests are
skipped.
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
from tests.runtime.monitored_server import MonitoredServer

from multipaxos.client.servers import Servers
from multipaxos.proxy.metrics_and_health import ProxyMetricsAndHealth
from multipaxos.proxy.proxy import Proxy
from multipaxos.proxy.server_connection import ProxyEnvironment
from multipaxos.runtime.monitoring import metrics_and_health
from multipaxos.runtime.node.alarms import (
    BEHIND_SECONDS,
    CERTIFICATE_DAYS,
    CLOCK_ERROR_FACTOR,
    CLOCK_NOISE,
    FREE_DISK_BYTES,
    FREE_DISK_FRACTION,
    FREE_DISK_STATE_COPIES,
    MISCONFIGURATIONS,
    NEARLY_FULL_FRACTION,
    SLOW_SAVES_FRACTION,
)
from multipaxos.runtime.node.health import SLOW_SAVE_SECONDS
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
"""Series that Prometheus itself makes, with their labels."""
TARGET_LABELS = {"job", "instance"}
"""Labels that Prometheus gives to all that it scrapes."""


def alarms() -> list[dict[str, Any]]:
    """Return the rules of all alarms."""
    (group,) = yaml.safe_load((MONITORING / "alarms.yml").read_text(encoding="utf-8"))["groups"]
    rules: list[dict[str, Any]] = group["rules"]
    return rules


def exported_series() -> dict[str, set[str]]:
    """Return the labels of each series that a server or a proxy shows, by its name."""
    server = MonitoredServer(3)
    server.peer_silence_seconds = {"B": 1.0, "C": None}
    server.sample_peer_clock("B")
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
    """Yield the series that a PromQL *expression* names, each with the labels that it asks for."""
    for name, matchers in re.findall(
        r"\b(multipaxos_\w+|process_\w+|up|ALERTS)\b({[^}]*})?", expression
    ):
        yield name, set(re.findall(r"(\w+)\s*[=!]~?", re.sub(r'"[^"]*"', "", matchers)))


def dashboard_queries() -> list[str]:
    """Return the queries of the dashboard, with something in place of its variables."""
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
    """Fail if *expression* names a series or a label that no server shows."""
    referenced = dict(selectors(expression))
    assert referenced, expression
    for name, labels in referenced.items():
        assert name in exported, f"{name} in {expression}"
        assert labels <= exported[name] | TARGET_LABELS, f"{name} in {expression}"
    all_labels = TARGET_LABELS.union(*(exported[name] for name in referenced))
    assert labels_grouped_by(expression) <= all_labels, expression


def run_promtool(*arguments: str | Path) -> None:
    """Run promtool, which must find no fault."""
    process = subprocess.run([PROMTOOL, *arguments], capture_output=True, text=True, check=False)
    assert process.returncode == 0, process.stdout + process.stderr


def test_alarms_use_only_exported_metrics() -> None:
    """A metric that was renamed would silence its alarm for good."""
    exported = exported_series()
    for alarm in alarms():
        check_names(alarm["expr"], exported)
        for text in alarm["annotations"].values():
            for label in re.findall(r"\$labels\.(\w+)", text):
                assert label in result_labels(alarm["expr"], exported), alarm["alert"]


def test_every_alarm_says_what_it_means_and_what_to_do() -> None:
    """Whoever is woken by it need not look it up."""
    for alarm in alarms():
        assert alarm["annotations"].keys() == {"summary", "description", "action"}
        assert alarm["labels"]["severity"] in {"critical", "warning"}


def test_the_status_command_has_the_same_alarms_and_thresholds() -> None:
    """Whoever has no Prometheus is told the same."""
    rules = {alarm["alert"]: alarm["expr"] for alarm in alarms()}
    source = "".join(
        (ROOT / f"src/multipaxos/{name}/alarms.py").read_text("utf-8")
        for name in ("runtime/node", "cli/cluster_access")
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
    assert (
        f"({CLOCK_ERROR_FACTOR} * multipaxos_clock_rate_error + {CLOCK_NOISE})"
        in (rules["MultipaxosClocksDrift"])
    )
    assert f'"{"|".join(MISCONFIGURATIONS)}"' in rules["MultipaxosMessagesRefused"]
    assert rules["MultipaxosCertificateEnds"].endswith(f"< {CERTIFICATE_DAYS} * 86400")
    assert rules["MultipaxosQuotaNearlyReached"].endswith(f"> {NEARLY_FULL_FRACTION}")
    assert rules["MultipaxosMemoryNearlyFull"].endswith(f"> {NEARLY_FULL_FRACTION}")
    assert (
        f"< {FREE_DISK_STATE_COPIES} * min_over_time(multipaxos_state"
        in rules["MultipaxosDiskNearlyFull"]
    )
    assert (
        f"< {FREE_DISK_FRACTION} * last_over_time(multipaxos_disk_size_bytes[15m])) < {FREE_DISK_BYTES / 1e9:g}e9"
        in (rules["MultipaxosDiskNearlyFull"])
    )


def test_every_alarm_is_raised_in_a_test_for_promtool() -> None:
    """Whoever has promtool can run them."""
    tests = (MONITORING / "alarms.test.yml").read_text(encoding="utf-8")

    for alarm in alarms():
        assert alarm["alert"] in tests


@needs_promtool
def test_alarms_are_raised_when_they_should_be() -> None:
    """And not by a restart or a new master."""
    run_promtool("check", "rules", MONITORING / "alarms.yml")
    run_promtool("test", "rules", MONITORING / "alarms.test.yml")


def test_the_dashboard_queries_only_exported_metrics() -> None:
    """Each panel has something to draw."""
    exported = exported_series()
    expressions = dashboard_queries()
    for query in expressions:
        check_names(query, exported)

    assert len(expressions) > 10


def test_the_dashboard_can_be_imported_anywhere() -> None:
    """With any data source and without a plugin; and no panel hides another."""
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
    """Every query is PromQL."""
    rules = [
        {"record": f"query:{number}", "expr": expr}
        for number, expr in enumerate(dashboard_queries())
    ]
    path = tmp_path / "queries.yml"
    path.write_text(yaml.safe_dump({"groups": [{"name": "dashboard", "rules": rules}]}))

    run_promtool("check", "rules", path)


@needs_promtool
def test_the_dashboard_shows_zeros_when_all_servers_are_down(tmp_path: Path) -> None:
    """The two figures at its top must not go blank when no server reports anything."""
    zero = [{"labels": "{}", "value": 0}]
    cases = [
        {"expr": expr, "eval_time": "1m", "exp_samples": zero} for expr in dashboard_queries()[:2]
    ]
    path = tmp_path / "outage.yml"
    path.write_text(yaml.safe_dump({"tests": [{"interval": "1m", "promql_expr_test": cases}]}))

    run_promtool("test", "rules", path)
