"""
The server's Prometheus metrics, compared with what actually happened.

The metrics are keyed as ``name{label values}``.
"""

import subprocess
import sys
from collections import Counter
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from harness.virtual.monitored_server import MonitoredServer, samples
from prometheus_client import REGISTRY
from prometheus_client.openmetrics.parser import text_string_to_metric_families as parse_openmetrics
from twisted.internet.testing import MemoryReactorClock

from multipaxos.chain.links import Chosen, Outcome, Refused, RequestID, Unknown
from multipaxos.chain.settings import Settings
from multipaxos.configuration.address import Address
from multipaxos.configuration.config import built_in_config
from multipaxos.front_end.commands.actions import ConnectionState
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.instruments.simulation.servers.observers import TraceList
from multipaxos.machines.pipelines import pack_pipeline
from multipaxos.machines.register import Register
from multipaxos.runtime.build_server import build_server
from multipaxos.runtime.monitoring.metrics import Metrics
from multipaxos.runtime.options import ServerOptions
from multipaxos.trace import Sink, TraceEvent

INFINITE = float("inf")

# ----------------------------------------------------------------------------------------- counting


COUNTER_BY_EVENT = {
    "resolved": "links_resolved_total",
    "caught up": "catch_ups_total",
    "round lost": "rounds_lost_total",
    "takeover": "takeovers_total",
    "forwarded": "requests_forwarded_total",
}
"""The counter for each kind of trace event."""


def counter_for(event: TraceEvent) -> str | None:
    fields: Any = event.fields
    match event.kind:
        case "sent":
            return f"messages_sent_total{{{fields['message']['type']}}}"
        case "delivered":
            return f"messages_received_total{{{fields['message']['type']}}}"
        case "refused":
            return f"messages_refused_total{{{fields['reason']}}}"
        case kind:
            return COUNTER_BY_EVENT.get(kind)


def has_accepted(cluster: SimulatedCluster, uid: str) -> bool:
    return any((e.server, e.kind) == (uid, "accepted") for e in cluster.trace.events)


@pytest.mark.slow
def test_the_counters_agree_with_the_trace() -> None:
    """The level "cruel" injects many faults. A ``founded`` cluster starts bootstrapped."""
    metrics = Metrics(Register())
    traced: Counter[str] = Counter()
    for seed in range(8):
        plan = RunPlan(seed=seed, master=seed % 2 == 0, faults="cruel", traced=True)
        run = RandomRun(plan, observers=[metrics])
        run.play()
        traced.update(name for event in run.cluster.trace.events if (name := counter_for(event)))

    cluster = SimulatedCluster("ABCDE", founded=True, observers=[metrics])
    cluster.start()
    cluster.submit("A", ("SET", "x"))
    cluster.run_until(lambda: has_accepted(cluster, "A"), limit_seconds=1.0)
    cluster.set_blocked(("A", uid) for uid in "CDE")
    cluster.run_until(lambda: has_accepted(cluster, "B"), limit_seconds=1.0)
    cluster.crash("A")  # B alone has accepted its value, and takes over.
    cluster.run_for(10.0)
    traced.update(name for event in cluster.trace.events if (name := counter_for(event)))

    counted = {
        name: value
        for name, value in samples(metrics).items()
        if name.startswith((*COUNTER_BY_EVENT.values(), "messages_")) and "_total" in name and value
    }

    assert counted == traced
    expected_names = {
        *COUNTER_BY_EVENT.values(),
        "messages_refused_total{lease}",
        "messages_sent_total{Forward}",
    }
    assert expected_names <= traced.keys()


def test_unused_counters_are_shown_as_zero() -> None:
    """A rate needs a first sample, and authors of alerts can see which series exist."""
    values = MonitoredServer().metric_values()

    for name in (
        "messages_sent_total{Prepare}",
        "messages_received_total{CatchUp}",
        "messages_refused_total{other chain}",
        "datagrams_refused_total{malformed}",
        "requests_total{GET,unknown}",
        "request_seconds_count{read}",
        "save_seconds_count",
        "takeovers_total",
    ):
        assert values[name] == 0, name


@pytest.mark.parametrize(
    "outcome, label",
    [
        (Chosen(link=4, result=None), "chosen"),
        (Refused(reason="busy"), "refused"),
        (Unknown(reason="the connection closed"), "unknown"),
    ],
)
def test_a_request_is_counted_by_its_outcome_and_measured_if_it_was_chosen(
    outcome: Outcome, label: str
) -> None:
    """A refusal is quick: it would make a server that refuses everything look fast."""
    server = MonitoredServer()
    record_outcome = server.port.track_request(ConnectionState(), ("SET", "x"))
    server.reactor.advance(0.25)

    record_outcome(outcome)

    values = server.metric_values()
    is_chosen = label == "chosen"
    assert values[f"requests_total{{SET,{label}}}"] == 1
    assert values["request_seconds_count{write}"] == is_chosen
    assert values["request_seconds_sum{write}"] == (0.25 if is_chosen else 0)
    assert values["request_seconds_count{read}"] == 0


def test_reads_are_measured_apart_from_writes() -> None:
    server = MonitoredServer()
    for name, seconds in (("GET", 0.001), ("CAS", 0.5)):
        record_outcome = server.port.track_request(ConnectionState(), (name,))
        server.reactor.advance(seconds)
        record_outcome(Chosen(link=4, result=None))

    values = server.metric_values()

    assert values["request_seconds_sum{read}"] == pytest.approx(0.001)
    assert values["request_seconds_sum{write}"] == pytest.approx(0.5)


def test_a_request_repeated_while_pending_is_measured_each_time() -> None:
    """A client that has lost its connection repeats the request on a new connection."""
    server = MonitoredServer()
    first = server.port.track_request(ConnectionState(), ("GET",))
    server.reactor.advance(1)
    second = server.port.track_request(ConnectionState(), ("GET",))
    server.reactor.advance(1)

    first(Unknown(reason="the connection closed"))
    second(Chosen(link=4, result="x"))

    values = server.metric_values()
    assert values["requests_total{GET,unknown}"] == values["requests_total{GET,chosen}"] == 1
    assert values["request_seconds_sum{read}"] == 1


def test_each_request_of_a_pipeline_is_counted_and_their_time_is_measured_once() -> None:
    server = MonitoredServer()
    mixed = pack_pipeline([("SET", "x"), ("GET",), ("SET", "y")], reads=False)
    reads = pack_pipeline([("GET",), ("GET",)], reads=True)
    outcomes: list[tuple[tuple[str, ...], Outcome]] = [
        (mixed, Chosen(link=4, result=(True, "x", True))),
        (reads, Chosen(link=4, result=("y", "y"))),
        (reads, Refused(reason="busy")),
    ]
    for command, outcome in outcomes:
        record = server.port.track_request(ConnectionState(), command)
        server.reactor.advance(0.25)
        record(outcome)

    values = server.metric_values()

    assert values["requests_total{SET,chosen}"] == values["requests_total{GET,refused}"] == 2
    assert values["requests_total{GET,chosen}"] == 3
    assert values["request_seconds_count{write}"] == values["request_seconds_count{read}"] == 1
    assert values["request_seconds_sum{write}"] == 0.25
    assert values["requests_total{other,chosen}"] == 0
    assert not any("PIPELINE" in name for name in values if "requests" in name)


def test_unknown_commands_share_one_label() -> None:
    """Every label takes memory, here and in the monitoring system."""
    server = MonitoredServer()
    for number in range(3):
        server.port.track_request(ConnectionState(), (f"X{number}",))(Refused(reason="none"))

    values = server.metric_values()

    assert values["requests_total{other,refused}"] == 3
    assert not any("X1" in name for name in values)


def test_the_time_of_a_save_is_measured() -> None:
    server = MonitoredServer()
    server.disk.before_next_save = server.stall  # For 0.3 seconds.

    server.driver.start()

    values = server.metric_values()
    assert values["save_seconds_count"] == server.disk.saves > 0
    assert values["save_seconds_sum"] == pytest.approx(0.3)
    assert values["save_seconds_bucket{0.25}"] == server.disk.saves - 1
    assert values["save_seconds_bucket{0.5}"] == server.disk.saves


# ------------------------------------------------------------------------------------------ reading


def test_the_metrics_show_readiness_and_the_current_link() -> None:
    server = MonitoredServer()
    before = server.metric_values()
    server.driver.start()

    values = server.metric_values()

    assert (before["ready"], before["link_in_progress"]) == (0, 0)
    assert (values["ready"], values["link_in_progress"]) == (1, 1)
    assert values["links_resolved_total"] == 1
    assert any(name.startswith("server_info{main,A,") for name in values)
    assert values["connections_open"] == values["queue_length"] == values["is_master"] == 0


def test_the_metrics_show_the_queue_and_unresponsive_peers() -> None:
    server = MonitoredServer(servers=3)
    server.peer_silence_seconds = {"B": 2.5, "C": None}
    server.driver.start()
    server.driver.submit(RequestID("ann", 1), ("SET", "x"))

    values = server.metric_values()

    assert values["queue_length"] == 1
    assert values["peer_silence_seconds{B}"] == 2.5
    assert values["peer_silence_seconds{C}"] == INFINITE
    assert (
        values["datagrams_refused_total{unreachable}"] == values["messages_sent_total{WhereAreYou}"]
    )
    assert values["messages_sent_total{WhereAreYou}"] == 2


def test_a_master_shows_how_long_its_lease_runs() -> None:
    server = MonitoredServer(master=True)
    server.driver.start()
    server.reactor.advance(Settings().election_seconds_max)

    master = server.metric_values()
    server.reactor.rightNow += 100
    late = server.metric_values()

    assert master["is_master"] == 1
    assert master["lease_left_seconds{held}"] == pytest.approx(Settings().held_lease_seconds)
    assert master["lease_left_seconds{respected}"] == 0
    assert (late["is_master"], late["lease_left_seconds{held}"]) == (0, 0)


def test_open_client_connections_are_counted() -> None:
    server = MonitoredServer()
    connection: Any = server.port.buildProtocol(None)
    server.port.connections[connection] = None
    values = server.metric_values()
    server.port.connections.pop(connection)

    assert (values["connections_open"], server.metric_values()["connections_open"]) == (1, 0)


# ------------------------------------------------------------------------------------------- health


def test_wrong_passwords_are_shown() -> None:
    server = MonitoredServer()

    server.logins.wrong_password_count = 3

    assert server.metric_values()["wrong_passwords_total"] == 3


def test_a_server_is_healthy_until_its_driver_halts() -> None:
    server = MonitoredServer()
    server.driver.start()
    reason_before = server.monitor.why_not_healthy()
    server.disk.is_full = True

    server.driver.submit(RequestID("ann", 1), ("SET", "x"))

    assert reason_before is None
    assert server.monitor.why_not_healthy() == (
        "the disk is full: make room and start the server again"
    )
    assert server.monitor.why_not_ready() == server.monitor.why_not_healthy()
    assert server.metric_values()["ready"] == 0
    assert server.metric_values()["save_seconds_count"] == server.disk.saves


def test_a_server_that_was_stopped_is_unhealthy() -> None:
    server = MonitoredServer()
    server.driver.start()

    server.driver.stop()

    assert server.monitor.why_not_healthy() == "it was stopped"


# ---------------------------------------------------------------------------------------- rendering


def test_openmetrics_is_served_on_request() -> None:
    server = MonitoredServer()
    server.driver.start()

    text, content_type = server.monitor.render("application/openmetrics-text;version=1.0.0,*/*")

    assert content_type.startswith("application/openmetrics-text; version=1.0.0")
    families: Any = parse_openmetrics(text.decode())  # type: ignore[no-untyped-call]
    names = {family.name for family in families}
    assert {"multipaxos_links_resolved", "multipaxos_server", "multipaxos_save_seconds"} <= names


@pytest.mark.parametrize("accept", ["", "*/*", "text/html", "text/plain; version=new", "\xff;;=,;"])
def test_plain_text_is_the_default_format(accept: str) -> None:
    text, content_type = MonitoredServer().monitor.render(accept)

    assert content_type.startswith("text/plain; version=")
    assert text.startswith(b"# HELP multipaxos_")


def test_an_invalid_openmetrics_version_is_tolerated() -> None:
    text, _ = MonitoredServer().monitor.render("application/openmetrics-text; version=new")

    assert text.startswith(b"# HELP multipaxos_")


def test_every_server_of_a_process_has_its_own_metrics() -> None:
    """The process-wide registry is left to the embedding program."""
    first = MonitoredServer()
    other = MonitoredServer()
    first.driver.start()

    assert first.metric_values()["links_resolved_total"] == 1
    assert other.metric_values()["links_resolved_total"] == 0
    assert not any(family.name.startswith("multipaxos") for family in REGISTRY.collect())


# -------------------------------------------------------------------------------------- on and off
METRICS_ADDRESS = Address(host="127.0.0.1", port=9101)


def server_with_metrics(tmp_path: Path, *sinks: Sink) -> Any:
    options = ServerOptions(
        config=built_in_config(servers=1),
        uid="A",
        directory=tmp_path / "state",
        metrics=METRICS_ADDRESS,
    )
    reactor = MemoryReactorClock()  # type: ignore[no-untyped-call]
    return build_server(options, reactor=reactor, sinks=sinks, on_halt=print)


def test_metrics_are_served_at_their_address_until_the_server_stops(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = server_with_metrics(tmp_path)
    listening = set[int]()

    def listen(port: int, *_: object, **__: object) -> object:
        listening.add(port)
        return SimpleNamespace(stopListening=lambda: listening.remove(port))

    monkeypatch.setattr(server.reactor, "listenTCP", listen)
    monkeypatch.setattr(server.messenger, "listen", lambda *_: None)
    monkeypatch.setattr("multipaxos.runtime.server.Keepalive.watch_port", lambda *_: None)

    server.listen()
    assert listening == {7001, METRICS_ADDRESS.port}
    server.stop()

    assert listening == set()


def test_trace_and_metrics_both_observe_every_event(tmp_path: Path) -> None:
    server = server_with_metrics(tmp_path, TraceList())
    server.stop()

    observer = server.driver.observer
    trace = server.observer

    assert observer.timer_set == trace.timer_set
    assert observer.happened not in (trace.happened, server.metrics.happened)


def test_without_a_metrics_address_no_observer_is_added(tmp_path: Path) -> None:
    options = ServerOptions(
        config=built_in_config(servers=1), uid="A", directory=tmp_path / "state"
    )
    reactor = MemoryReactorClock()  # type: ignore[no-untyped-call]

    server = build_server(options, reactor=reactor, sinks=(), on_halt=print)
    server.stop()

    assert server.metrics is None
    records_trace_events = server.replica.is_watched
    assert not records_trace_events


@pytest.mark.slow
def test_a_server_imports_only_what_it_needs() -> None:
    heavy = ("prometheus_client", "twisted.web", "OpenSSL")
    program = (
        "import sys, multipaxos.runtime.process, multipaxos.cli.server;"
        "from multipaxos.loop.lean_reactor import import_reactor; import_reactor();"
        f"print([name for name in {heavy} if name in sys.modules])"
    )

    printed = subprocess.run([sys.executable, "-c", program], capture_output=True, check=True)

    assert printed.stdout == b"[]\n"
