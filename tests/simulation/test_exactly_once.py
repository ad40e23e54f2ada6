"""A request is applied once, however often and wherever its client asks: counted, not believed."""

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
from multipaxos.instruments.simulation.random_run import RandomRun, RunPlan
from multipaxos.instruments.simulation.servers.calls import ClientCall
from multipaxos.instruments.simulation.workloads.clients import client_history
from multipaxos.machines.dictionary import Dictionary

INCREMENT = ("INCR", "n")
COUNTERS = "tests.simulation.machines:Counters"


def count_increments(run: RandomRun) -> tuple[int, int, int]:
    """Return how many increments were acknowledged, how many were made, and how many there are."""
    calls = [call for call in run.cluster.calls.values() if call.command[0] == "INCR"]
    acknowledged = sum(isinstance(call.outcome, Chosen) for call in calls)
    counters = run.cluster.invariants.applied.model.prefixes[-1].value
    return acknowledged, len(calls), sum(map(int, counters.values()))


@pytest.mark.parametrize("master", [False, True], ids=["plain", "master"])
@pytest.mark.parametrize("sessions", [None, 3], ids=["all remembered", "three remembered"])
def test_a_counter_matches_the_acknowledged_increments(master: bool, sessions: int | None) -> None:
    """
    The sum is that of the acknowledged increments, and of some whose clients were told nothing.

    Servers are killed, cut off and paused, and clocks drift; clients retry through other servers.
    """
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
    """One kind of fault at a time, often: each takes mastership away, or endangers it."""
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

    # A clock that errs within what is allowed leaves no client without its answer.
    assert disrupted_requests > 0 or kind is FaultKind.CLOCK


# -------------------------------------------------------------------------------- by hand


def cluster_of_three(*, bug: str | None = None, sessions_max: int = 256) -> SimulatedCluster:
    """Return a founded cluster of a dictionary, with A as master."""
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
    """Have ann ask A to increment n: it is chosen, and A dies before it can tell her."""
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
    """Let bob increment n through B, and then ann ask B again for what A was asked."""
    cluster = cluster_of_three(bug=bug)
    call = increment_and_crash_before_reply(cluster)
    cluster.submit("B", INCREMENT, client="bob")
    cluster.run_for(10.0)
    cluster.retry(call, "B")
    cluster.run_for(10.0)
    return cluster, call


def test_a_retry_through_another_server_returns_the_original_result() -> None:
    """Ann's was the first: she is told 1, though n is 2 by then."""
    cluster, call = retry_after_failover(None)

    assert call.result == 1
    assert cluster.invariants.applied.model.prefixes[-1].value["n"] == "2"
    assert (call.answered_by, call.tried) == ("B", ["A", "B"])


def test_a_retry_that_is_applied_again_is_caught() -> None:
    """I9, at the link that holds it for the second time."""
    with pytest.raises(InvariantViolation, match=r"I9 AppliedOnce at link \d+: "):
        retry_after_failover("retry-without-id")


def retry_after_session_eviction(bug: str | None) -> tuple[SimulatedCluster, ClientCall]:
    """Let three others write before ann asks again, where the chain remembers two clients."""
    cluster = cluster_of_three(bug=bug, sessions_max=2)
    call = increment_and_crash_before_reply(cluster)
    for name in ("bob", "cid", "dan"):
        cluster.submit("B", INCREMENT, client=name)
        cluster.run_for(5.0)
    cluster.retry(call, "B")
    cluster.run_for(5.0)
    return cluster, call


def test_a_retry_whose_session_was_evicted_is_not_applied() -> None:
    """Its client said when it asked first, so the chain knows what it may have forgotten."""
    cluster, call = retry_after_session_eviction(None)

    assert isinstance(call.outcome, Unknown)
    assert "may have forgotten it" in call.outcome.reason
    assert cluster.invariants.applied.model.prefixes[-1].value["n"] == "4"
    assert find_violation(client_history(cluster), cluster.machine) == ()


def test_a_server_that_resets_the_age_of_a_retry_is_caught_applying_it_twice() -> None:
    """I9: the bug is in what the server makes of the age, and nowhere else."""
    with pytest.raises(
        InvariantViolation, match=r"request ann/1 was applied in link \d+ and is applied again"
    ):
        retry_after_session_eviction("age-of-newest-try")


def test_a_new_request_is_applied_although_sessions_were_evicted() -> None:
    """Who heard of the newest link is taken for as young as that."""
    cluster = cluster_of_three(sessions_max=2)
    for number, name in enumerate(("ann", "bob", "cid", "dan", "ann")):
        call = cluster.submit("A", INCREMENT, client=name, sequence=1 + number // 4)
        cluster.run_for(1.0)
        assert call.result == number + 1
