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
from tests.runtime.watched import Watched

from multipaxos.client.servers import Servers
from multipaxos.proxy.proxy import Proxy
from multipaxos.proxy.readings import ProxyReadings
from multipaxos.proxy.server_connection import Surroundings
from multipaxos.runtime.monitoring import readings
from multipaxos.runtime.node.alarms import (
    BEHIND_SECONDS,
    CERTIFICATE_DAYS,
    CLOCK_NOISE,
    CLOCKS,
    FREE_BYTES,
    FREE_PART,
    FULL_PART,
    MISCONFIGURATIONS,
    SLOW_SAVES_SHARE,
    STATES_FREE,
)
from multipaxos.runtime.node.health import SLOW_SAVE_SECONDS
from multipaxos.runtime.node.internal_errors import ALARM_SECONDS
from multipaxos.valkey.keeper import Keeper
from multipaxos.valkey.port import Port
from multipaxos.valkey.readings import KeeperReadings
from multipaxos.valkey.records import Primary

ROOT = Path(__file__).parents[2]
MONITORING = ROOT / "packaging/monitoring"
PROMTOOL = shutil.which("promtool") or "promtool"

needs_promtool = pytest.mark.skipif(
    shutil.which(PROMTOOL) is None, reason="needs promtool: apt-get install prometheus"
)

FROM_PROMETHEUS = {"up": set[str](), "ALERTS": {"alertname", "alertstate", "severity"}}
"""Series that Prometheus itself makes, with their labels."""
SCRAPED = {"job", "instance"}
"""Labels that Prometheus gives to all that it scrapes."""


def alarms() -> list[dict[str, Any]]:
    """Return the rules of all alarms."""
    (group,) = yaml.safe_load((MONITORING / "alarms.yml").read_text(encoding="utf-8"))["groups"]
    rules: list[dict[str, Any]] = group["rules"]
    return rules


def shown() -> dict[str, set[str]]:
    """Return the labels of each series that a server or a proxy shows, by its name."""
    server = Watched(3)
    server.silence = {"B": 1.0, "C": None}
    server.hear_clock("B")
    server.node.certificate = SimpleNamespace(ends=datetime.now(UTC), trouble=None)
    found: dict[str, set[str]] = {name: set(labels) for name, labels in FROM_PROMETHEUS.items()}
    around = Surroundings(
        name="proxy",
        servers=Servers([]),
        clock=server.reactor,
        dial=Mock(),
        log=server.log,
        timeout_seconds=1,
    )
    of_proxy = ProxyReadings(Proxy(around), Mock(trouble=""))
    port = Port(Primary(host="host", port=1), trust=Mock(), watch=Mock(), timeout_seconds=1)
    of_keeper = KeeperReadings(
        Keeper(Mock(), port, server.log, command="", uses_lease=False), "default"
    )
    with patch.object(readings, "valkeys_of", return_value=[{"name": "default", "bytes": 1}]):
        of_server = [*server.metrics.registry.collect()]
    for family in (*of_server, *of_proxy.collect(), *of_keeper.collect()):
        for sample in family.samples:
            found.setdefault(sample.name, set()).update(sample.labels)
    return found


def selectors(expression: str) -> Iterator[tuple[str, set[str]]]:
    """Yield the series that a PromQL *expression* names, each with the labels that it asks for."""
    for name, asked in re.findall(
        r"\b(multipaxos_\w+|process_\w+|up|ALERTS)\b({[^}]*})?", expression
    ):
        yield name, set(re.findall(r"(\w+)\s*[=!]~?", re.sub(r'"[^"]*"', "", asked)))


def queries() -> list[str]:
    """Return the queries of the dashboard, with something in place of its variables."""
    panels = json.loads((MONITORING / "dashboard.json").read_text(encoding="utf-8"))["panels"]
    found = [target["expr"] for panel in panels for target in panel.get("targets", ())]
    return [query.replace("$__rate_interval", "5m") for query in found]


def labels_grouped_by(expression: str) -> set[str]:
    """Return the labels that *expression* groups or matches by."""
    groups = re.findall(r"\b(?:by|on|without|ignoring)\s*\(([^)]*)\)", expression)
    return {label.strip() for group in groups for label in group.split(",")}


def labels_left_by(expression: str, known: dict[str, set[str]]) -> set[str]:
    """Return the labels that the result of *expression* may have."""
    if " by (" in expression:
        return labels_grouped_by(expression)
    return SCRAPED.union(*(known[name] for name, _ in selectors(expression)))


def check_names(expression: str, known: dict[str, set[str]]) -> None:
    """Fail if *expression* names a series or a label that no server shows."""
    named = dict(selectors(expression))
    assert named, expression
    for name, labels in named.items():
        assert name in known, f"{name} in {expression}"
        assert labels <= known[name] | SCRAPED, f"{name} in {expression}"
    everything = SCRAPED.union(*(known[name] for name in named))
    assert labels_grouped_by(expression) <= everything, expression


def run_promtool(*arguments: str | Path) -> None:
    """Run promtool, which must find no fault."""
    done = subprocess.run([PROMTOOL, *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_alarms_name_only_what_a_server_shows() -> None:
    """A metric that was renamed would silence its alarm for good."""
    known = shown()
    for alarm in alarms():
        check_names(alarm["expr"], known)
        for text in alarm["annotations"].values():
            for label in re.findall(r"\$labels\.(\w+)", text):
                assert label in labels_left_by(alarm["expr"], known), alarm["alert"]


def test_every_alarm_says_what_it_means_and_what_to_do() -> None:
    """Whoever is woken by it need not look it up."""
    for alarm in alarms():
        assert alarm["annotations"].keys() == {"summary", "description", "action"}
        assert alarm["labels"]["severity"] in {"critical", "warning"}


def test_the_status_tells_the_same_alarms_by_the_same_thresholds() -> None:
    """Whoever has no Prometheus is told the same."""
    rules = {alarm["alert"]: alarm["expr"] for alarm in alarms()}
    source = "".join(
        (ROOT / f"src/multipaxos/{name}/alarms.py").read_text("utf-8")
        for name in ("runtime/node", "cli")
    )

    of_servers = {
        name for name in rules if not name.startswith(("MultipaxosProxy", "MultipaxosValkey"))
    }
    assert set(re.findall(r'"(Multipaxos\w+)"', source)) == of_servers
    assert f"[{ALARM_SECONDS // 60}m]" in rules["MultipaxosInternalError"]
    assert rules["MultipaxosServerBehind"].endswith(f"> {BEHIND_SECONDS:g}")
    assert rules["MultipaxosSlowSaves"].startswith(f"histogram_quantile({1 - SLOW_SAVES_SHARE:g}, ")
    assert rules["MultipaxosSlowSaves"].endswith(f"> {SLOW_SAVE_SECONDS}")
    assert (
        f"({CLOCKS} * multipaxos_clock_rate_error + {CLOCK_NOISE})"
        in (rules["MultipaxosClocksDrift"])
    )
    assert f'"{"|".join(MISCONFIGURATIONS)}"' in rules["MultipaxosMessagesRefused"]
    assert rules["MultipaxosCertificateEnds"].endswith(f"< {CERTIFICATE_DAYS} * 86400")
    assert rules["MultipaxosQuotaNearlyReached"].endswith(f"> {FULL_PART}")
    assert rules["MultipaxosMemoryNearlyFull"].endswith(f"> {FULL_PART}")
    assert f"< {STATES_FREE} * min_over_time(multipaxos_state" in rules["MultipaxosDiskNearlyFull"]
    assert (
        f"< {FREE_PART} * last_over_time(multipaxos_disk_size_bytes[15m])) < {FREE_BYTES / 1e9:g}e9"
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


def test_the_dashboard_asks_only_for_what_a_server_shows() -> None:
    """Each panel has something to draw."""
    known = shown()
    found = queries()
    for query in found:
        check_names(query, known)

    assert len(found) > 10


def test_the_dashboard_can_be_imported_anywhere() -> None:
    """With any data source and without a plugin; and no panel hides another."""
    dashboard = json.loads((MONITORING / "dashboard.json").read_text(encoding="utf-8"))
    sources = {"type": "prometheus", "uid": "${datasource}"}
    taken: set[tuple[int, int]] = set()
    for panel in dashboard["panels"]:
        assert panel["type"] in {"row", "stat", "state-timeline", "timeseries"}
        assert all(target["datasource"] == sources for target in panel.get("targets", ()))
        place = panel["gridPos"]
        cells = {
            (x, y)
            for x in range(place["x"], place["x"] + place["w"])
            for y in range(place["y"], place["y"] + place["h"])
        }
        assert not cells & taken, panel["title"]
        taken |= cells

    assert [variable["name"] for variable in dashboard["templating"]["list"]] == [
        "datasource",
        "job",
    ]
    assert max(x for x, _ in taken) == 23


@needs_promtool
def test_prometheus_understands_the_dashboard(tmp_path: Path) -> None:
    """Every query is PromQL."""
    rules = [{"record": f"query:{number}", "expr": expr} for number, expr in enumerate(queries())]
    path = tmp_path / "queries.yml"
    path.write_text(yaml.safe_dump({"groups": [{"name": "dashboard", "rules": rules}]}))

    run_promtool("check", "rules", path)


@needs_promtool
def test_the_dashboard_shows_zeros_when_all_servers_are_down(tmp_path: Path) -> None:
    """The two figures at its top must not go blank when no server reports anything."""
    zero = [{"labels": "{}", "value": 0}]
    cases = [{"expr": expr, "eval_time": "1m", "exp_samples": zero} for expr in queries()[:2]]
    path = tmp_path / "outage.yml"
    path.write_text(yaml.safe_dump({"tests": [{"interval": "1m", "promql_expr_test": cases}]}))

    run_promtool("test", "rules", path)
