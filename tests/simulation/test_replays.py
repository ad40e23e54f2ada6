"""Replay attacks in the simulator: recorded messages that are sent again break no invariant."""

from dataclasses import replace

import pytest

from multipaxos.instruments.diagram.matching import match_messages
from multipaxos.instruments.simulation.nemesis.fault_plan import PermanentFailure, random_fault_plan
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun


def with_replays(plan: RunPlan) -> RunPlan:
    """Return *plan* with twenty replays a second, and a minority that dies in the end."""
    fault_plan = random_fault_plan(plan.seed, plan.faults)
    return replace(
        plan,
        chances=replace(
            fault_plan, replay_interval_seconds=0.05, permanent_failure=PermanentFailure.DEAD
        ),
    )


@pytest.mark.parametrize("master", [False, True], ids=["plain", "master"])
def test_old_messages_break_no_invariant(*, master: bool) -> None:
    """Encrypted messages carry no timestamp, so an attacker can replay them at any time."""
    plans = [RunPlan(seed=seed, master=master, faults="cruel", seconds=25) for seed in range(3)]

    results = [RandomRun(with_replays(plan)).play() for plan in plans]

    assert sum(result.answered for result in results) > 10


@pytest.mark.parametrize("switched_off, is_late", [((), True), (("replays",), False)])
def test_a_replay_may_be_almost_as_old_as_the_run(
    switched_off: tuple[str, ...], *, is_late: bool
) -> None:
    plan = RunPlan(seed=1, faults="calm", seconds=10, traced=True, switched_off=switched_off)
    run = RandomRun(with_replays(plan))

    run.play()

    # Each match pairs the events in which a message was sent and was delivered or lost.
    events = run.cluster.trace.events
    ages = [
        events[match.ended].seconds - events[match.sent].seconds
        for match in match_messages(events)
        if match.sent and match.ended
    ]
    assert (max(ages) > 8) is is_late


def test_replayed_lease_renewals_of_a_dead_master_do_not_prevent_an_election() -> None:
    plan = with_replays(RunPlan(seed=1, faults="calm", master=True, seconds=5, rate=0.2))

    violation = RandomRun(replace(plan, bug="renewal-granted-again")).violation()

    assert violation is not None
    assert violation.name == "I12 Progress"
    assert RandomRun(plan).violation() is None
