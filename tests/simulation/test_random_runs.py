"""Random simulated runs check safety after every event, and progress once the faults stop."""

from collections import Counter

import pytest

from multipaxos.chain.effects import Outbox
from multipaxos.chain.messages import Envelope
from multipaxos.composition import OPT_IN, compose, with_quorums
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.nemesis.fault_plan import (
    FaultKind,
    FaultPlan,
    PermanentFailure,
)
from multipaxos.instruments.simulation.network import CALM
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.machines.keyed_machine import COMMANDS


@pytest.mark.parametrize("faults", ["rough", "cruel"])
@pytest.mark.parametrize("master", [False, True], ids=["plain", "master"])
def test_no_fault_breaks_an_invariant(faults: str, master: bool) -> None:
    """Every kind of fault must occur, or the test could pass vacuously."""
    fault_counts: Counter[str] = Counter()
    answered = 0

    for seed in range(4, 13):
        result = RandomRun(RunPlan(seed=seed, master=master, faults=faults, seconds=45)).play()
        fault_counts.update(result.happened)
        answered += result.answered

    assert set(fault_counts) == set(FaultKind)
    assert answered > 60


@pytest.mark.parametrize("state", ["dictionary", "tests.simulation.machines:Bids"])
@pytest.mark.parametrize("sessions", [None, 2])
def test_no_fault_breaks_an_invariant_with_any_state_machine(
    state: str, sessions: int | None
) -> None:
    answered = answered_elsewhere = local_reads = 0

    for seed in range(7):
        plan = RunPlan(
            seed=seed,
            state=state,
            sessions=sessions,
            master=seed % 2 == 0,
            faults="cruel",
            rate=2.0,
            seconds=45,
            founded=seed > 1,
        )
        result = RandomRun(plan).play()
        answered += result.answered
        answered_elsewhere += result.answered_elsewhere  # After a retry at another server.
        local_reads += result.local_reads

    assert answered > 80
    assert min(answered_elsewhere, local_reads) > 2


@pytest.mark.parametrize("servers", [1, 2, 4, 5])
@pytest.mark.parametrize("master", [False, True], ids=["plain", "master"])
def test_every_size_of_cluster_keeps_the_invariants(servers: int, master: bool) -> None:
    for seed in range(2):
        RandomRun(RunPlan(seed=seed, servers=servers, master=master, seconds=40)).play()


@pytest.mark.parametrize("sizes", [(4, 2), (2, 4)], ids=str)
@pytest.mark.parametrize("master", [False, True], ids=["plain", "master"])
def test_flexible_quorums_keep_the_invariants(sizes: tuple[int, int], master: bool) -> None:
    promise_size, accept_size = sizes
    for seed in range(2):
        plan = RunPlan(seed=seed, servers=5, master=master, faults="cruel", seconds=40)
        composed = compose(plan.strategies)
        flexible = with_quorums(composed, promise_size=promise_size, accept_size=accept_size)
        RandomRun(plan, replica_class=flexible).play()


@pytest.mark.parametrize("without", ["forwarding", "sync", "reads"])
def test_a_strategy_that_is_left_out_is_not_needed_for_safety(without: str) -> None:
    """These strategies forward requests to the leader, catch up on links, and read locally."""
    for seed in range(3):
        plan = RunPlan(seed=seed, faults="cruel", master=True, without=(without,), seconds=30)
        RandomRun(plan).play()


@pytest.mark.release
@pytest.mark.parametrize(
    "extra",
    [*((name,) for name in OPT_IN), OPT_IN, ("tests.strategies.own:Favourite",)],
    ids=str,
)
@pytest.mark.parametrize("master", [False, True], ids=["plain", "master"])
def test_a_strategy_that_is_added_keeps_the_invariants(
    extra: tuple[str, ...], master: bool
) -> None:
    for seed in range(4):
        plan = RunPlan(
            seed=seed,
            servers=5 - seed % 3,
            extra=extra,
            master=master,
            faults="cruel",
            seconds=30,
            variety=seed if seed % 2 else None,
        )
        RandomRun(plan).play()


def test_many_requests_in_a_short_time_are_all_answered() -> None:
    plan = RunPlan(seed=1, master=True, faults="calm", clients=6, rate=150.0, seconds=8)

    result = RandomRun(plan).play()

    assert result.answered == result.requests
    assert result.answered > 600


def test_without_faults_nobody_waits_long() -> None:
    run = RandomRun(RunPlan(seed=1, founded=True, faults="calm", clients=1))

    run.play()

    waits = [
        call.returned_at - call.called_at
        for call in run.cluster.calls.values()
        if call.returned_at is not None
    ]
    assert len(waits) > 40
    assert max(waits) < 0.02


@pytest.mark.parametrize("failure", [PermanentFailure.DEAD, PermanentFailure.CUT_OFF])
def test_every_request_is_answered_although_a_minority_fails_permanently(
    failure: PermanentFailure,
) -> None:
    for seed in range(4):
        fault_plan = FaultPlan(
            network=CALM, probabilities=dict.fromkeys(FaultKind, 0.05), permanent_failure=failure
        )
        run = RandomRun(RunPlan(seed=seed, servers=5, seconds=20, chances=fault_plan))
        run.play()
        assert all(call.answered for call in run.cluster.calls.values())


def test_a_majority_that_never_heals_breaks_progress() -> None:
    run = RandomRun(RunPlan(seed=1, faults="calm", seconds=10, founded=True))
    run.cluster.time.call_at(5.0, lambda: run.cluster.partition("A", "B", "C"))
    run.nemesis.stop = lambda *_: None  # type: ignore[method-assign]

    with pytest.raises(InvariantViolation, match=r"I12 Progress: .*client-\d/\d"):
        run.play()

    assert run.result().answered > 0


class CountingObserver:
    """Counts deliveries, saves and drops, and omits the other observer methods."""

    def __init__(self) -> None:
        self.seen: Counter[str] = Counter()

    def delivered(self, envelope: Envelope) -> None:
        self.seen[type(envelope.message).__name__] += 1

    def saved(self, outbox: Outbox) -> None:
        assert outbox.save is not None
        self.seen["saves"] += 1

    def dropped(self, _envelope: Envelope, reason: str) -> None:
        self.seen[f"{reason}"] += 1


@pytest.mark.parametrize("traced", [False, True])
def test_observers_see_a_run_with_a_trace_and_without_one(traced: bool) -> None:
    counts = CountingObserver()
    plan = RunPlan(seed=4, seconds=20, traced=traced)

    result = RandomRun(plan, observers=(counts,)).play()

    assert counts.seen["Accepted"] > 20
    assert counts.seen["saves"] > 20
    assert counts.seen["lost"] + counts.seen["partition"] + counts.seen["receiver is down"] > 0
    assert result == RandomRun(plan).play()
    messages = sum(n for name, n in counts.seen.items() if name[0].isupper())
    assert abs(messages - result.delivered) < 20


def test_an_exception_in_a_command_fails_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    """A real server would continue, and no invariant would reveal the exception."""
    for declaration in COMMANDS.values():
        monkeypatch.setattr(declaration, "function", lambda *_: 1 / 0)

    with pytest.raises(ZeroDivisionError):
        RandomRun(RunPlan(seed=1, seconds=20, state="dictionary", faults="calm")).play()
