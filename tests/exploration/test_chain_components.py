"""The parts of the chain model: time without numbers, the clients' past, and the told story."""

import pytest
from tests.exploration.counterexamples import case_for_bug, find_counterexample

from multipaxos.chain.effects import Answer, Timer
from multipaxos.chain.links import Chosen
from multipaxos.instruments.exploration.chain.bounds import ChainBounds
from multipaxos.instruments.exploration.chain.case import chain_case
from multipaxos.instruments.exploration.chain.history import (
    RunHistory,
    client_operations,
    find_linearizability_violation,
    initial_calls,
)
from multipaxos.instruments.exploration.chain.lease_timers import (
    LeaseTimerModel,
    TimerAction,
    TimerChange,
    timer_bit,
    timer_change,
)
from multipaxos.trace.schema import check_trace

MASTER_TIMER = Timer.LEASE_LEFT
FOLLOWER_TIMER = Timer.FOREIGN_LEASE


def test_a_followers_lease_timer_outlasts_master_timers_started_earlier() -> None:
    """When respect ends, every lease timer that was running when it began has run out."""
    timers = LeaseTimerModel(2, rate_error=0.01)
    master_started = timers.next_state(
        0, timers.update_number(0, [TimerChange(MASTER_TIMER, TimerAction.SET, 0.98)])
    )
    follower_started = timers.next_state(
        master_started, timers.update_number(1, [TimerChange(FOLLOWER_TIMER, TimerAction.SET, 1.0)])
    )

    ended = timers.next_state(
        follower_started, timers.update_number(1, [TimerChange(FOLLOWER_TIMER, TimerAction.FIRED)])
    )

    assert timers.running(follower_started) == timer_bit(0, MASTER_TIMER)
    assert timers.running(ended) == 0


def test_a_followers_lease_timer_may_end_before_master_timers_started_later() -> None:
    """An lease timer that is turned later, or anew, is outlived by nobody's earlier respect."""
    timers = LeaseTimerModel(2, rate_error=0.01)
    master_started = timers.next_state(
        0, timers.update_number(0, [TimerChange(MASTER_TIMER, TimerAction.SET, 0.98)])
    )
    follower_started = timers.next_state(
        master_started, timers.update_number(1, [TimerChange(FOLLOWER_TIMER, TimerAction.SET, 1.0)])
    )
    renewed = timers.next_state(
        follower_started,
        timers.update_number(0, [TimerChange(MASTER_TIMER, TimerAction.SET, 0.98)]),
    )

    ended = timers.next_state(
        renewed, timers.update_number(1, [TimerChange(FOLLOWER_TIMER, TimerAction.FIRED)])
    )

    assert timers.running(ended) == timer_bit(0, MASTER_TIMER)


@pytest.mark.parametrize(
    "held_seconds, left", [(0.98, 0), (0.99, timer_bit(0, MASTER_TIMER)), (1.0, 1)]
)
def test_a_masters_timer_without_a_drift_margin_outlasts_the_followers(
    held_seconds: float, left: int
) -> None:
    """A clock that is slow by the most lets a lease timer run longer than a fast one's second."""
    timers = LeaseTimerModel(2, rate_error=0.01)
    master_started = timers.next_state(
        0, timers.update_number(0, [TimerChange(MASTER_TIMER, TimerAction.SET, held_seconds)])
    )
    follower_started = timers.next_state(
        master_started, timers.update_number(1, [TimerChange(FOLLOWER_TIMER, TimerAction.SET, 1.0)])
    )

    ended = timers.next_state(
        follower_started, timers.update_number(1, [TimerChange(FOLLOWER_TIMER, TimerAction.FIRED)])
    )

    assert timers.running(ended) == left


def test_cancelling_a_followers_lease_timer_ends_no_master_timer() -> None:
    """Only a timer that fires has waited."""
    timers = LeaseTimerModel(2, rate_error=0.01)
    master_started = timers.next_state(
        0, timers.update_number(0, [TimerChange(MASTER_TIMER, TimerAction.SET, 0.98)])
    )
    follower_started = timers.next_state(
        master_started, timers.update_number(1, [TimerChange(FOLLOWER_TIMER, TimerAction.SET, 1.0)])
    )

    ended = timers.next_state(
        follower_started, timers.update_number(1, [timer_change(FOLLOWER_TIMER, None)])
    )

    assert timers.running(ended) == timer_bit(0, MASTER_TIMER)
    assert timer_change(MASTER_TIMER, 1.0) == TimerChange(MASTER_TIMER, TimerAction.SET, 1.0)


def test_a_read_that_follows_a_write_must_see_it() -> None:
    """The order of calls and returns is kept, though nobody knows their times."""
    bounds = ChainBounds(writes=1, reads=1)
    write, read = (request_id for _, request_id, _ in bounds.requests)
    written = RunHistory(calls=initial_calls(bounds)).with_call(0, 1)
    acknowledged = written.with_answer(
        0, Answer(request_id=write, outcome=Chosen(link=1, result=None))
    )
    stale = Answer(request_id=read, outcome=Chosen(link=0, result=None))

    after = acknowledged.with_call(1, 0).with_answer(1, stale)
    concurrent = written.with_call(1, 0).with_answer(1, stale)

    violation = find_linearizability_violation(after, bounds)
    assert violation is not None
    assert violation.name == "I11 Linearizable"
    assert find_linearizability_violation(concurrent, bounds) is None
    first, second = client_operations(after, bounds)
    assert first.returned_at < second.called_at


def test_a_client_retries_only_at_another_server() -> None:
    """A request goes to its first server, and then, while retries last, to another."""
    bounds = ChainBounds(writes=1, retries=1)
    history = RunHistory(calls=initial_calls(bounds))

    called = history.with_call(0, 1)
    retried = called.with_call(0, 0)

    assert history.may_call(0, 1, bounds, 1)
    assert not history.may_call(0, 0, bounds, 1)
    assert called.may_call(0, 0, bounds, 1)
    assert not called.may_call(0, 1, bounds, 1)
    assert not retried.may_call(0, 0, bounds, 1)
    assert retried.retries == 1


def test_a_counterexample_is_replayed_as_a_trace() -> None:
    """The trace of a path keeps to the schema; the two leases overlap in it."""
    case, result = case_for_bug("lease-from-learning"), find_counterexample("lease-from-learning")

    events = list(case.build_trace(result))

    check_trace(events)
    assert result.violation is not None
    assert result.violation.name == "I10 OneReader"
    leases = [event for event in events if event.kind == "lease began"]
    # The bug extends each lease at once, and the trace has the true end as well as that one.
    assert [event.server for event in leases] == ["A", "A", "B", "B"]
    until, began = leases[1].fields["until"], leases[2].seconds
    assert isinstance(until, float)
    assert until > began
    assert case.violations_on_path(result) == ()


def test_a_replay_begins_with_the_election() -> None:
    """Where a master is elected before the run, the trace tells how."""
    case, result = case_for_bug("read-past-a-link"), find_counterexample("read-past-a-link")

    events = list(case.build_trace(result))

    check_trace(events)
    assert result.violation is not None
    assert result.violation.name == "I11 Linearizable"
    kinds = [event.kind for event in events]
    assert kinds.index("lease began") < kinds.index("called")
    returned = [event.fields["operation"] for event in events if event.kind == "returned"]
    assert returned == ["set", "get"]


def test_three_servers_come_with_a_warning() -> None:
    """Whoever asks for much is told before it begins."""
    assert chain_case({}).warning == ""
    assert "minutes" in chain_case({"servers": 3}).warning
