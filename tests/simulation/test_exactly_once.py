"""
A request is applied at most once, however often and at whichever server its client retries.

The simulated clients increment counters, so a duplicate shows in the total.
"""

import pytest

from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Chosen, Unknown
from multipaxos.chain.settings import Settings
from multipaxos.composition import strategy_names
from multipaxos.instruments.bugs import compose_with
from multipaxos.instruments.invariants.linearizability import find_violation
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.nemesis.fault_plan import FaultKind, FaultPlan
from multipaxos.instruments.simulation.network import ROUGH
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.instruments.simulation.servers.calls import ClientCall
from multipaxos.instruments.simulation.workloads.clients import client_history
from multipaxos.machines.dictionary import Dictionary

INCREMENT = ("INCR", "n")
COUNTERS = "tests.simulation.machines:Counters"


def count_increments(run: RandomRun) -> tuple[int, int, int]:
    """Return the numbers of acknowledged, submitted and applied increments."""
    calls = [call for call in run.cluster.calls.values() if call.command[0] == "INCR"]
    acknowledged = sum(isinstance(call.outcome, Chosen) for call in calls)
    # The checker's reference model keeps the state after each prefix of the chain.
    counters = run.cluster.invariants.applied.model.prefixes[-1].value
    return acknowledged, len(calls), sum(map(int, counters.values()))


@pytest.mark.parametrize("master", [False, True], ids=["plain", "master"])
@pytest.mark.parametrize("sessions", [None, 3], ids=["all remembered", "three remembered"])
def test_a_counter_matches_the_acknowledged_increments(master: bool, sessions: int | None) -> None:
    """An increment whose client got no reply may or may not have been applied."""
    retried = unknown = 0
    for seed in range(7):
        plan = RunPlan(
            seed=seed,
            state=COUNTERS,
            sessions=sessions,
            master=master,
            faults="cruel",
            clients=6,
            rate=6.0,
            reads=0.2,
            seconds=40,
            founded=seed > 1,
        )
        run = RandomRun(plan)
        # Count the requests that were answered by a server other than the first one tried.
        retried += run.play().answered_elsewhere

        acknowledged, submitted, applied = count_increments(run)
        assert acknowledged <= applied <= submitted
        unknown += submitted - acknowledged

    assert retried > 10
    assert unknown > 10


@pytest.mark.parametrize(
    "kind", [FaultKind.CRASH, FaultKind.PAUSE, FaultKind.PARTITION, FaultKind.CLOCK]
)
def test_a_failover_applies_nothing_twice(kind: FaultKind) -> None:
    disrupted_requests = 0
    for seed in range(2):
        fault_plan = FaultPlan(network=ROUGH, probabilities={kind: 0.4}, clock_error=0.9)
        run = RandomRun(
            RunPlan(
                seed=seed, state=COUNTERS, master=True, rate=4.0, seconds=40, chances=fault_plan
            )
        )
        result = run.play()
        acknowledged, submitted, applied = count_increments(run)
        assert acknowledged <= applied <= submitted
        disrupted_requests += result.answered_elsewhere + result.unknown

    # Clock drift within the allowed bound disrupts no request.
    assert disrupted_requests > 0 or kind is FaultKind.CLOCK


# ------------------------------------------------------------------------------- scripted scenarios


def cluster_of_three(*, bug: str | None = None, sessions_max: int = 256) -> SimulatedCluster:
    """Return a running key-value cluster with A as master."""
    cluster = SimulatedCluster(
        founded=True,
        machine=Dictionary(),
        settings=Settings(sessions_max=sessions_max),
        replica_class=compose_with(strategy_names(master=True), bug),
    )
    cluster.start()
    cluster.run_for(0.01)
    cluster.hurry("A", Timer.ELECTION)
    cluster.run_for(0.1)
    assert cluster.trusting() == ["A"]
    return cluster


def increment_and_crash_before_reply(cluster: SimulatedCluster) -> ClientCall:
    """Let the client ann increment n at A, which crashes between the decision and its reply."""
    call = cluster.submit("A", INCREMENT, client="ann")
    chosen = cluster.run_until(
        lambda: call.request_id in cluster.invariants.applied.model.applied_requests,
        limit_seconds=1.0,
    )
    assert chosen
    cluster.crash("A")
    assert not call.answered
    return call


def retry_after_failover(bug: str | None) -> tuple[SimulatedCluster, ClientCall]:
    """Let bob increment n at B after A's crash, and then let ann retry her increment at B."""
    cluster = cluster_of_three(bug=bug)
    call = increment_and_crash_before_reply(cluster)
    cluster.submit("B", INCREMENT, client="bob")
    cluster.run_for(10.0)
    cluster.retry(call, "B")
    cluster.run_for(10.0)
    return cluster, call


def test_a_retry_through_another_server_returns_the_original_result() -> None:
    cluster, call = retry_after_failover(None)

    assert call.result == 1
    assert cluster.invariants.applied.model.prefixes[-1].value["n"] == "2"
    assert (call.answered_by, call.tried) == ("B", ["A", "B"])


def test_a_retry_that_is_applied_again_is_caught() -> None:
    with pytest.raises(InvariantViolation, match=r"I9 AppliedOnce at link \d+: "):
        retry_after_failover("retry-without-id")


def retry_after_session_eviction(bug: str | None) -> tuple[SimulatedCluster, ClientCall]:
    """Let three other clients write before ann retries, with room for only two sessions."""
    cluster = cluster_of_three(bug=bug, sessions_max=2)
    call = increment_and_crash_before_reply(cluster)
    for name in ("bob", "cid", "dan"):
        cluster.submit("B", INCREMENT, client=name)
        cluster.run_for(5.0)
    cluster.retry(call, "B")
    cluster.run_for(5.0)
    return cluster, call


def test_a_retry_whose_session_was_evicted_is_not_applied() -> None:
    """A retry carries the age of its first attempt, so servers know it may be a duplicate."""
    cluster, call = retry_after_session_eviction(None)

    assert isinstance(call.outcome, Unknown)
    assert "may have forgotten it" in call.outcome.reason
    assert cluster.invariants.applied.model.prefixes[-1].value["n"] == "4"
    assert find_violation(client_history(cluster), cluster.machine) == ()


def test_a_server_that_resets_the_age_of_a_retry_is_caught_applying_it_twice() -> None:
    with pytest.raises(
        InvariantViolation, match=r"request ann/1 was applied in link \d+ and is applied again"
    ):
        retry_after_session_eviction("age-of-newest-try")


def test_a_new_request_is_applied_although_sessions_were_evicted() -> None:
    cluster = cluster_of_three(sessions_max=2)
    for number, name in enumerate(("ann", "bob", "cid", "dan", "ann")):
        call = cluster.submit("A", INCREMENT, client=name, sequence=1 + number // 4)
        cluster.run_for(1.0)
        assert call.result == number + 1
