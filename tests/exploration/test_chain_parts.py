"""The parts of the chain model: time without numbers, the clients' past, and the told story."""

import pytest
from tests.exploration.disasters import case_of, disaster_of

from multipaxos.chain.effects import Answer, Timer
from multipaxos.chain.links import Chosen
from multipaxos.instruments.exploration.chain.bounds import ChainBounds
from multipaxos.instruments.exploration.chain.case import chain_case
from multipaxos.instruments.exploration.chain.clock import Clocks, Turn, Turned, sand_of, turn_of
from multipaxos.instruments.exploration.chain.history import (
    History,
    check_calls,
    history_of,
    not_called,
)
from multipaxos.trace.schema import check_trace

LEFT = Timer.LEASE_LEFT
FOREIGN = Timer.FOREIGN_LEASE


def test_respect_outlives_the_hourglasses_turned_before() -> None:
    """When respect ends, the sand of each hourglass that ran when it began has run out."""
    clocks = Clocks(2, rate_error=0.01)
    turned = clocks.after(0, clocks.move(0, [Turned(LEFT, Turn.SET, 0.98)]))
    respected = clocks.after(turned, clocks.move(1, [Turned(FOREIGN, Turn.SET, 1.0)]))

    ended = clocks.after(respected, clocks.move(1, [Turned(FOREIGN, Turn.FIRED)]))

    assert clocks.sand[respected] == sand_of(0, LEFT)
    assert clocks.sand[ended] == 0


def test_respect_may_end_before_hourglasses_turned_after() -> None:
    """An hourglass that is turned later, or anew, is outlived by nobody's earlier respect."""
    clocks = Clocks(2, rate_error=0.01)
    turned = clocks.after(0, clocks.move(0, [Turned(LEFT, Turn.SET, 0.98)]))
    respected = clocks.after(turned, clocks.move(1, [Turned(FOREIGN, Turn.SET, 1.0)]))
    again = clocks.after(respected, clocks.move(0, [Turned(LEFT, Turn.SET, 0.98)]))

    ended = clocks.after(again, clocks.move(1, [Turned(FOREIGN, Turn.FIRED)]))

    assert clocks.sand[ended] == sand_of(0, LEFT)


@pytest.mark.parametrize("held_seconds, left", [(0.98, 0), (0.99, sand_of(0, LEFT)), (1.0, 1)])
def test_respect_that_is_too_short_is_outlived(held_seconds: float, left: int) -> None:
    """A clock that is slow by the most lets an hourglass run longer than a fast one's second."""
    clocks = Clocks(2, rate_error=0.01)
    turned = clocks.after(0, clocks.move(0, [Turned(LEFT, Turn.SET, held_seconds)]))
    respected = clocks.after(turned, clocks.move(1, [Turned(FOREIGN, Turn.SET, 1.0)]))

    ended = clocks.after(respected, clocks.move(1, [Turned(FOREIGN, Turn.FIRED)]))

    assert clocks.sand[ended] == left


def test_respect_that_is_cancelled_tells_nothing_of_time() -> None:
    """Only a timer that fires has waited."""
    clocks = Clocks(2, rate_error=0.01)
    turned = clocks.after(0, clocks.move(0, [Turned(LEFT, Turn.SET, 0.98)]))
    respected = clocks.after(turned, clocks.move(1, [Turned(FOREIGN, Turn.SET, 1.0)]))

    ended = clocks.after(respected, clocks.move(1, [turn_of(FOREIGN, None)]))

    assert clocks.sand[ended] == sand_of(0, LEFT)
    assert turn_of(LEFT, 1.0) == Turned(LEFT, Turn.SET, 1.0)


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


def test_a_client_asks_again_elsewhere_only() -> None:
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


def test_a_disaster_is_told_as_a_trace() -> None:
    """The trace of a path keeps to the schema; the two leases overlap in it."""
    case, found = case_of("lease-from-learning"), disaster_of("lease-from-learning")

    events = list(case.tell(found))

    check_trace(events)
    assert found.violation is not None
    assert found.violation.name == "I10 OneReader"
    leases = [event for event in events if event.kind == "lease began"]
    assert [event.server for event in leases] == ["A", "B"]
    until, began = leases[0].fields["until"], leases[1].seconds
    assert isinstance(until, float)
    assert until > began
    assert case.on_the_way(found) == ()


def test_a_story_begins_with_the_election() -> None:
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
