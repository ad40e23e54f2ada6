"""
Parts of the model checker for whole servers: lease timers, client history and trace replay.

The model has no clock. It only tracks which lease timers must expire before which others. Servers,
client calls, timer states and timer updates are all identified by numbers.
"""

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
    "master_seconds, still_running", [(0.98, 0), (0.99, timer_bit(0, MASTER_TIMER)), (1.0, 1)]
)
def test_a_masters_timer_without_a_drift_margin_outlasts_the_followers(
    master_seconds: float, still_running: int
) -> None:
    """The master's clock may be slow by *rate_error*, and the follower's fast by as much."""
    timers = LeaseTimerModel(2, rate_error=0.01)
    master_started = timers.next_state(
        0, timers.update_number(0, [TimerChange(MASTER_TIMER, TimerAction.SET, master_seconds)])
    )
    follower_started = timers.next_state(
        master_started, timers.update_number(1, [TimerChange(FOLLOWER_TIMER, TimerAction.SET, 1.0)])
    )

    ended = timers.next_state(
        follower_started, timers.update_number(1, [TimerChange(FOLLOWER_TIMER, TimerAction.FIRED)])
    )

    assert timers.running(ended) == still_running


def test_cancelling_a_followers_lease_timer_ends_no_master_timer() -> None:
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
    bounds = ChainBounds(writes=1, reads=1)
    write, read = (request_id for _, request_id, _ in bounds.requests)
    written = RunHistory(calls=initial_calls(bounds)).with_call(call=0, server=1)
    acknowledged = written.with_answer(
        0, Answer(request_id=write, outcome=Chosen(link=1, result=None))
    )
    stale = Answer(request_id=read, outcome=Chosen(link=0, result=None))

    after = acknowledged.with_call(call=1, server=0).with_answer(1, stale)
    concurrent = written.with_call(call=1, server=0).with_answer(1, stale)

    violation = find_linearizability_violation(after, bounds)
    assert violation is not None
    assert violation.name == "I11 Linearizable"
    assert find_linearizability_violation(concurrent, bounds) is None
    first, second = client_operations(after, bounds)
    assert first.returned_at < second.called_at


def test_a_client_retries_only_at_another_server() -> None:
    bounds = ChainBounds(writes=1, retries=1)
    history = RunHistory(calls=initial_calls(bounds))

    called = history.with_call(call=0, server=1)
    retried = called.with_call(call=0, server=0)

    assert history.may_call(call=0, server=1, bounds=bounds, first_server=1)
    assert not history.may_call(call=0, server=0, bounds=bounds, first_server=1)
    assert called.may_call(call=0, server=0, bounds=bounds, first_server=1)
    assert not called.may_call(call=0, server=1, bounds=bounds, first_server=1)
    assert not retried.may_call(call=0, server=0, bounds=bounds, first_server=1)
    assert retried.retries == 1


def test_a_counterexample_is_replayed_as_a_trace() -> None:
    """With this bug, a master counts its lease from when it learns of its election."""
    case = case_for_bug("lease-from-learning")
    result = find_counterexample("lease-from-learning")

    events = list(case.build_trace(result))

    check_trace(events)
    assert result.violation is not None
    assert result.violation.name == "I10 OneReader"
    leases = [event for event in events if event.kind == "lease began"]
    # The bug extends each lease at once, so the trace has both the original and the extension.
    assert [event.server for event in leases] == ["A", "A", "B", "B"]
    until, began = leases[1].fields["until"], leases[2].seconds
    assert isinstance(until, float)
    assert until > began
    assert case.violations_on_path(result) == ()


def test_a_replay_begins_with_the_election() -> None:
    case = case_for_bug("read-past-a-link")
    result = find_counterexample("read-past-a-link")

    events = list(case.build_trace(result))

    check_trace(events)
    assert result.violation is not None
    assert result.violation.name == "I11 Linearizable"
    kinds = [event.kind for event in events]
    assert kinds.index("lease began") < kinds.index("called")
    returned = [event.fields["operation"] for event in events if event.kind == "returned"]
    assert returned == ["set", "get"]


def test_three_servers_come_with_a_warning() -> None:
    assert chain_case({}).warning == ""
    assert "minutes" in chain_case({"servers": 3}).warning
