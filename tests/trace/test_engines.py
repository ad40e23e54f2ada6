"""Every engine writes traces that match the schema, and every event kind in the schema occurs."""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from multipaxos.chain.events import Reason
from multipaxos.instruments.bugs import find_bug
from multipaxos.instruments.exploration.engine import explore
from multipaxos.instruments.exploration.roles.case import role_case
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.instruments.simulation.scenario import Stage, read_scenario
from multipaxos.trace import KINDS, TraceEvent, check_trace, read_trace, write_trace
from multipaxos.trace.schema import DISK_FAULTS

SCENARIOS = sorted(
    (Path(__file__).parents[2] / "src/multipaxos/instruments/scenarios").glob("*.txt")
)
REAL_SERVER_KINDS = {"stopped", "datagram refused"}
"""Event kinds that only a real server writes. tests/live checks them against the schema."""


@cache
def random_run_trace(seed: int, faults: str, *, master: bool) -> Sequence[TraceEvent]:
    run = RandomRun(
        RunPlan(seed=seed, faults=faults, master=master, seconds=60.0, founded=False, traced=True)
    )
    run.play()
    return run.cluster.trace.events


@cache
def scenario_trace(path: Path) -> Sequence[TraceEvent]:
    return read_scenario(path).play().events


def event_kinds(traces: Iterable[Sequence[TraceEvent]]) -> set[str]:
    return {event.kind for events in traces for event in events}


RUNS: list[Any] = [
    (seed, faults, master)
    for seed, faults in ((1, "none"), (2, "calm"), (14, "rough"), (4, "cruel"), (6, "cruel"))
    for master in (False, True)
]


@pytest.mark.parametrize("seed, faults, master", RUNS)
def test_a_simulated_run_writes_what_the_schema_describes(
    seed: int, faults: str, master: bool, tmp_path: Path
) -> None:
    events = random_run_trace(seed, faults, master=master)
    write_trace(tmp_path / "trace", events)

    assert Counter(event.kind for event in check_trace(events)) == Counter(
        event.kind for event in read_trace(tmp_path / "trace")
    )
    assert events[0].fields["engine"] == "simulation"


@pytest.mark.parametrize("path", SCENARIOS, ids=[path.stem for path in SCENARIOS])
def test_a_scenario_writes_what_the_schema_describes(path: Path) -> None:
    events = scenario_trace(path)

    assert list(check_trace(events)) == events
    assert events[0].fields["engine"] == "scenario"


@pytest.mark.parametrize("name", ["no-phase-one", "own-value", "forgotten-promise", "changed-mind"])
def test_an_exploration_writes_what_the_schema_describes(name: str) -> None:
    """The model checker runs single-decree Paxos (the "roles") with the injected bug *name*."""
    case = role_case({}, find_bug(name))

    events = case.build_trace(explore(case.model))

    assert list(check_trace(events)) == list(events)
    assert events[0].fields["engine"] == "exploration"
    assert {"started", "called", "sent", "delivered", "saved", "accepted", "chosen"} <= event_kinds(
        [events]
    )
    crashes = sum(event.kind == "crashed" for event in events)
    assert crashes == (1 if name == "forgotten-promise" else 0)


def trace_with_bug() -> list[TraceEvent]:
    """Return the trace of a bug that breaks an invariant at once."""
    stage = Stage()
    stage.perform("bug forgetful-acceptor")
    stage.perform("propose A x")
    return stage.events


def trace_with_corrupt_state() -> list[TraceEvent]:
    """Return the trace of a cluster in which B's state has diverged from the chain."""
    cluster = SimulatedCluster(founded=True, tolerant=True)
    cluster.start()
    replica = cluster.servers["B"].replica
    replica.snapshot = replace(replica.snapshot, digest=1)
    cluster.submit("A", ("SET", "x"))
    cluster.run_for(5.0)
    return cluster.trace.events


def test_each_kind_of_the_schema_occurs() -> None:
    random_kinds = event_kinds(
        random_run_trace(seed, faults, master=master) for seed, faults, master in RUNS
    )
    scripted_kinds = event_kinds(
        [*map(scenario_trace, SCENARIOS), trace_with_bug(), trace_with_corrupt_state()]
    )

    assert set(KINDS) - (random_kinds | scripted_kinds) == REAL_SERVER_KINDS
    assert set(KINDS) - REAL_SERVER_KINDS - random_kinds <= {
        "takeover",  # A server completes another server's proposal.
        "violated",  # An invariant is broken.
        "forgot",  # A server finds that its disk was rolled back.
        "differs",  # A server's state has diverged.
        "accepted early",  # A vote before the previous link is decided.
    }
    assert set(KINDS) - REAL_SERVER_KINDS - scripted_kinds <= {
        "founded",
        "halted",
        "disk",
        "round lost",
    }


def test_each_fault_of_a_disk_occurs() -> None:
    faults = {
        event.fields["fault"]
        for seed, faults, master in RUNS
        for event in random_run_trace(seed, faults, master=master)
        if event.kind == "disk"
    }

    assert faults == set(DISK_FAULTS)


def test_each_refusal_has_a_matching_reason_and_text() -> None:
    refused = [
        event.fields
        for seed, faults, master in RUNS
        for event in random_run_trace(seed, faults, master=master)
        if event.kind == "refused"
    ]
    for fields in refused:
        message: Any = fields["message"]
        text: Any = fields["text"]
        name = " ".join(filter(None, [message["type"], message.get("proposal_id")]))
        assert text.startswith(f"refused {name}: ")
        if fields["reason"] == "promised":
            assert text == f"refused {name}: promised {fields['promised_id']}"

    assert {fields["reason"] for fields in refused} >= {
        reason.value
        for reason in Reason
        if reason not in FORGED_MESSAGE_REASONS | OTHER_STRATEGY_REASONS
    }


OTHER_STRATEGY_REASONS = {
    Reason.NO_STRATEGY,  # No strategy handles the message.
    Reason.CONDITION,  # A pipelined Accept expects a predecessor that was not chosen.
    Reason.UNSURE,  # The disk may have been rolled back.
}
"""Refusals that need other strategies than these runs, or an earlier release."""

FORGED_MESSAGE_REASONS = {
    Reason.OTHER_CHAIN,
    Reason.OTHER_FOUNDING,  # A snapshot has a different link 0.
    Reason.TOO_FAR,  # A snapshot skips implausibly many links.
    Reason.NUMBER_ONE,  # Only the master may use proposal number 1.
    Reason.VOTES_FROM,  # The server may have lost its votes on this link.
    Reason.FOUNDERS,  # Link 0 is proposed with other members.
}
"""
Reasons for refusing messages that correct servers of one cluster rarely or never send.

The last two occur only in a chain that an earlier release bootstraps.
"""


def test_a_message_keeps_its_id_from_send_to_each_delivery() -> None:
    in_flight: Counter[object] = Counter()
    sent: dict[object, object] = {}
    for event in random_run_trace(5, "cruel", master=True):
        fields = event.fields
        route = (fields.get("sender"), fields.get("receiver"), fields.get("message"))
        number = fields.get("id")
        match event.kind:
            case "sent":
                assert number not in sent
                sent[number] = route
                in_flight[number] = 1
            case "duplicated":
                in_flight[number] += 1
            case "delivered" | "dropped":
                assert sent[number] == route
                in_flight[number] -= 1
                assert in_flight[number] >= 0

    assert len(sent) > 1000


def test_a_lease_is_traced_in_the_traces_time_base() -> None:
    """A server times its lease by its own drifting clock, hence the tolerance."""
    leases = [e for e in random_run_trace(14, "rough", master=True) if e.kind == "lease began"]
    for lease in leases:
        fields: Any = lease.fields
        assert fields["from"] <= lease.seconds
        assert fields["until"] - fields["from"] == pytest.approx(fields["seconds"], rel=0.1)

    assert len(leases) > 10


def test_each_call_returns_at_most_once() -> None:
    for seed, faults, master in RUNS:
        called: dict[object, object] = {}
        returned: Counter[object] = Counter()
        for event in random_run_trace(seed, faults, master=master):
            fields = event.fields
            if event.kind in ("called", "returned"):
                command = (fields["operation"], fields["arguments"])
                if event.kind == "called":
                    assert called.setdefault(fields["request"], command) == command
                else:
                    assert called[fields["request"]] == command
                    returned[fields["request"]] += 1
        assert max(returned.values()) == 1
        assert len(called) > 10
