"""The parts of the chain model: time without numbers, the clients' past, and the told story."""

import pytest
from tests.exploration.disasters import case_of, disaster_of

from multipaxos.chain.effects import Answer, Timer
from multipaxos.chain.links import Chosen
from multipaxos.instruments.exploration.chain.bounds import ChainBounds
from multipaxos.instruments.exploration.chain.case import chain_case
from multipaxos.instruments.exploration.chain.clock import (
    Clocks,
    TimerAction,
    TimerChange,
    change_of,
    timer_bit,
)
from multipaxos.instruments.exploration.chain.history import (
    History,
    check_calls,
    history_of,
    not_called,
)
from multipaxos.trace.schema import check_trace

LEFT = Timer.LEASE_LEFT
FOREIGN = Timer.FOREIGN_LEASE


def test_respect_outlasts_lease_timers_started_earlier() -> None:
    """When respect ends, every lease timer that was running when it began has run out."""
    clocks = Clocks(2, rate_error=0.01)
    change = clocks.after(0, clocks.move(0, [TimerChange(LEFT, TimerAction.SET, 0.98)]))
    respected = clocks.after(change, clocks.move(1, [TimerChange(FOREIGN, TimerAction.SET, 1.0)]))

    ended = clocks.after(respected, clocks.move(1, [TimerChange(FOREIGN, TimerAction.FIRED)]))

    assert clocks.running(respected) == timer_bit(0, LEFT)
    assert clocks.running(ended) == 0


def test_respect_may_end_before_lease_timers_started_later() -> None:
    """An lease timer that is turned later, or anew, is outlived by nobody's earlier respect."""
    clocks = Clocks(2, rate_error=0.01)
    change = clocks.after(0, clocks.move(0, [TimerChange(LEFT, TimerAction.SET, 0.98)]))
    respected = clocks.after(change, clocks.move(1, [TimerChange(FOREIGN, TimerAction.SET, 1.0)]))
    again = clocks.after(respected, clocks.move(0, [TimerChange(LEFT, TimerAction.SET, 0.98)]))

    ended = clocks.after(again, clocks.move(1, [TimerChange(FOREIGN, TimerAction.FIRED)]))

    assert clocks.running(ended) == timer_bit(0, LEFT)


@pytest.mark.parametrize("held_seconds, left", [(0.98, 0), (0.99, timer_bit(0, LEFT)), (1.0, 1)])
def test_respect_that_is_too_short_is_outlived(held_seconds: float, left: int) -> None:
    """A clock that is slow by the most lets a lease timer run longer than a fast one's second."""
    clocks = Clocks(2, rate_error=0.01)
    change = clocks.after(0, clocks.move(0, [TimerChange(LEFT, TimerAction.SET, held_seconds)]))
    respected = clocks.after(change, clocks.move(1, [TimerChange(FOREIGN, TimerAction.SET, 1.0)]))

    ended = clocks.after(respected, clocks.move(1, [TimerChange(FOREIGN, TimerAction.FIRED)]))

    assert clocks.running(ended) == left


def test_cancelled_respect_ends_no_lease_timer() -> None:
    """Only a timer that fires has waited."""
    clocks = Clocks(2, rate_error=0.01)
    change = clocks.after(0, clocks.move(0, [TimerChange(LEFT, TimerAction.SET, 0.98)]))
    respected = clocks.after(change, clocks.move(1, [TimerChange(FOREIGN, TimerAction.SET, 1.0)]))

    ended = clocks.after(respected, clocks.move(1, [change_of(FOREIGN, None)]))

    assert clocks.running(ended) == timer_bit(0, LEFT)
    assert change_of(LEFT, 1.0) == TimerChange(LEFT, TimerAction.SET, 1.0)


def test_a_read_that_follows_a_write_must_see_it() -> None:
    """The order of calls and returns is kept, though nobody knows their times."""
    bounds = ChainBounds(writes=1, reads=1)
    write, read = (request_id for _, request_id, _ in bounds.requests)
    written = History(calls=not_called(bounds)).called(0, 1)
    told = written.answered(0, Answer(request_id=write, outcome=Chosen(link=1, result=None)))
    stale = Answer(request_id=read, outcome=Chosen(link=0, result=None))

    after = told.called(1, 0).answered(1, stale)
    meanwhile = written.called(1, 0).answered(1, stale)

    wrong = check_calls(after, bounds)
    assert wrong is not None
    assert wrong.name == "I11 Linearizable"
    assert check_calls(meanwhile, bounds) is None
    first, second = history_of(after, bounds)
    assert first.returned_at < second.called_at


def test_a_client_retries_only_at_another_server() -> None:
    """A request goes to its first server, and then, while retries last, to another."""
    bounds = ChainBounds(writes=1, retries=1)
    past = History(calls=not_called(bounds))

    called = past.called(0, 1)
    again = called.called(0, 0)

    assert past.may_call(0, 1, bounds, 1)
    assert not past.may_call(0, 0, bounds, 1)
    assert called.may_call(0, 0, bounds, 1)
    assert not called.may_call(0, 1, bounds, 1)
    assert not again.may_call(0, 0, bounds, 1)
    assert again.retries == 1


def test_a_counterexample_is_replayed_as_a_trace() -> None:
    """The trace of a path keeps to the schema; the two leases overlap in it."""
    case, found = case_of("lease-from-learning"), disaster_of("lease-from-learning")

    events = list(case.tell(found))

    check_trace(events)
    assert found.violation is not None
    assert found.violation.name == "I10 OneReader"
    leases = [event for event in events if event.kind == "lease began"]
    # The bug extends each lease at once, and the trace has the true end as well as that one.
    assert [event.server for event in leases] == ["A", "A", "B", "B"]
    until, began = leases[1].fields["until"], leases[2].seconds
    assert isinstance(until, float)
    assert until > began
    assert case.on_the_way(found) == ()


def test_a_replay_begins_with_the_election() -> None:
    """Where a master is elected before the run, the trace tells how."""
    case, found = case_of("read-past-a-link"), disaster_of("read-past-a-link")

    events = list(case.tell(found))

    check_trace(events)
    assert found.violation is not None
    assert found.violation.name == "I11 Linearizable"
    kinds = [event.kind for event in events]
    assert kinds.index("lease began") < kinds.index("called")
    returned = [event.fields["operation"] for event in events if event.kind == "returned"]
    assert returned == ["set", "get"]


def test_three_servers_come_with_a_warning() -> None:
    """Whoever asks for much is told before it begins."""
    assert chain_case({}).warning == ""
    assert "minutes" in chain_case({"servers": 3}).warning
