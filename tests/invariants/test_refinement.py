"""Simulated runs refine the specification, and a violation names the broken rule."""

import re
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
from tests.docs.documents import documents, read
from tests.invariants.traces import split_by_server, write_traces

from composable_paxos import AcceptorState, ProposalID
from multipaxos.chain.links import DurableState, Nothing, Snapshot
from multipaxos.instruments.bugs import BUGS
from multipaxos.instruments.invariants.conformance import judge
from multipaxos.instruments.invariants.names import STEPS_ALLOWED
from multipaxos.instruments.invariants.service_refinement import ServiceRefinementChecker
from multipaxos.instruments.invariants.specification import rules
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.disks.disk import CrashPoint
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.trace import write_trace

# The profile "windows" keeps several links in flight.
PIPELINING_PLAN = RunPlan(seed=1, master=True, focus="windows", seconds=6, spares=1)


def first_violating_run(bug: str, rule: str) -> RandomRun:
    """Return the first run with *bug* that violates *rule*."""
    plan = RunPlan(seed=0, master=BUGS[bug].master, bug=bug, **BUGS[bug].plan)  # type: ignore[arg-type]
    runs = (RandomRun(replace(plan, seed=seed)) for seed in range(30))
    return next(run for run in runs if f'against the rule "{rule}"' in str(run.violation()))


@pytest.mark.parametrize(
    "bug, rule",
    [
        ("memory-not-waited-out", "members-only"),
        ("lease-from-asking", "lease-runs"),
        ("lease-not-given-up", "give-up-first"),  # Stop local reads before ending the lease.
        ("read-from-anybody", "own-office"),  # Only the master may read locally.
    ],
)
def test_a_violation_names_the_specifications_rule(bug: str, rule: str) -> None:
    assert first_violating_run(bug, rule).plan.seed < 10


@pytest.mark.parametrize(
    "bug, rule",
    [("read-from-anybody", "own-office"), ("read-past-a-link", "wait-for-own-links")],
)
def test_checking_the_trace_finds_the_same_violation(tmp_path: Path, bug: str, rule: str) -> None:
    """The run is repeated without its checkers, until one second after the violation."""
    failing_run = first_violating_run(bug, rule)
    run = RandomRun(replace(failing_run.plan, traced=True), audited=False)
    run.cluster.time.call_at(failing_run.cluster.time.now + 1, Mock(side_effect=InterruptedError))
    with suppress(InterruptedError):
        run.violation()
    write_trace(tmp_path / "run.ndjson", run.cluster.trace.events)

    assert f'against the rule "{rule}"' in str(judge([tmp_path / "run.ndjson"]).violation)


def test_the_trace_of_a_run_with_faults_refines_the_specification(tmp_path: Path) -> None:
    """The check must cope with drifting clocks, and without incarnation ids."""
    run = RandomRun(replace(PIPELINING_PLAN, traced=True, seconds=2))
    run.play()
    write_trace(tmp_path / "run.ndjson", run.cluster.trace.events)

    verdict = judge([tmp_path / "run.ndjson"])

    assert verdict.violation is None
    assert STEPS_ALLOWED in verdict.judged


@pytest.mark.parametrize("servers", [1, 3])
def test_the_trace_of_heartbeat_lease_renewals_refines_the_specification(
    tmp_path: Path, servers: int
) -> None:
    """Local reads depend on these renewals. A sole member renews without any message."""
    plan = RunPlan(seed=2, master=True, servers=servers, faults="calm", seconds=5, rate=4)
    run = RandomRun(replace(plan, traced=True))
    run.play()
    write_trace(tmp_path / "run.ndjson", run.cluster.trace.events)

    verdict = judge([tmp_path / "run.ndjson"])

    assert (verdict.violation, STEPS_ALLOWED in verdict.judged) == (None, True)


def test_a_server_that_joins_a_chain_older_than_the_trace_breaks_no_rule(tmp_path: Path) -> None:
    """The server's first save is at link 0, which was decided before the traces began."""
    plan = RunPlan(seed=3104, servers=1, spares=1, founded=True, master=True, seconds=3, rate=2)
    mostly_idle_profile = "rest"
    run = RandomRun(replace(plan, focus=mostly_idle_profile, variety=3104, traced=True))
    run.play()
    write_trace(tmp_path / "run.ndjson", run.cluster.trace.events)

    assert judge([tmp_path / "run.ndjson"]).violation is None


def test_a_save_that_a_kill_left_untraced_breaks_no_rule(tmp_path: Path) -> None:
    """A dies after saving its own vote, and the others adopt that value after its restart."""
    cluster = SimulatedCluster(seed=3)
    cluster.start()
    cluster.run_for(3.0)
    cluster.submit("A", ("SET", "x"))
    cluster.servers["A"].disk.crash_point = CrashPoint.AFTER_SAVE
    cluster.run_until(lambda: not cluster.servers["A"].up, limit_seconds=1.0)
    cluster.restart("A")
    cluster.run_for(5.0)
    files = split_by_server(cluster.trace.events)
    # Each start of a server writes a header, whose kind is "trace".
    restart = max(index for index, line in enumerate(files["A"]) if line["kind"] == "trace")
    assert files["A"].pop(restart - 1)["kind"] == "saved"

    verdict = judge(write_traces(tmp_path, files))

    assert (verdict.violation, STEPS_ALLOWED in verdict.judged) == (None, True)
    assert any("takes 1 link on trust" in remark for remark in verdict.remarks)


def test_the_manual_names_only_rules_that_exist() -> None:
    named = {name for page in documents() for name in re.findall(r'the rule "(.+?)"', read(page))}

    assert named
    assert named <= rules.RULES.keys()


def test_a_vote_carried_over_by_a_forced_recovery_needs_no_accept_request() -> None:
    """After a recovery from quorum loss, only the first link may have a vote without an Accept."""
    cluster = SimulatedCluster(("A",), founded=True)
    applied = cluster.invariants.applied
    number = ProposalID(1, "B")
    applied.model.begin_at(1000, Snapshot(charter=cluster.charter))
    no_op = Nothing()
    vote = AcceptorState(promised_id=number, accepted_id=number, accepted_value=no_op)
    checker = ServiceRefinementChecker(applied, lambda: 0.0, rate_error=0.0)

    checker.on_start("A", DurableState(birth="birth-of-A", instance=1000, acceptor=vote))

    with pytest.raises(InvariantViolation, match=r'link 1001: .* "was-asked"'):
        checker.on_disk_state(checker.server("A"), 1001, vote)
