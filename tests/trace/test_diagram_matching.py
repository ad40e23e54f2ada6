"""Tests of pairing each message's send event with its delivery or loss, for sequence diagrams."""

from typing import Any

from multipaxos.instruments.diagram import Fate, match_messages
from multipaxos.trace import TraceEvent


def event(kind: str, seconds: float = 0.0, number: int = 2, **fields: Any) -> TraceEvent:
    """Return an event of A's Prepare to B."""
    return TraceEvent(
        seconds=seconds,
        server="A" if kind == "sent" else "B",
        kind=kind,
        fields={
            "sender": "A",
            "receiver": "B",
            "chain": "chain-1",
            "instance": 1,  # The Paxos instance (log slot).
            "message": {"type": "Prepare", "proposal_id": f"{number}.A"},
            **fields,
        },
    )


def test_messages_with_an_id_are_matched_by_it() -> None:
    events = [event("sent", id=1), event("sent", id=2)]
    events += [event("delivered", id=2), event("dropped", id=1, reason="lost")]

    matched = match_messages(events)

    assert [(match.sent, match.ended, match.fate) for match in matched] == [
        (1, 2, Fate.DELIVERED),
        (0, 3, Fate.DROPPED),
    ]


def test_equal_messages_without_an_id_are_matched_oldest_first() -> None:
    """Messages on a real network have no ids."""
    events = [event("sent"), event("sent", number=4), event("sent")]
    events += [event("delivered", number=4), event("delivered"), event("delivered")]

    matched = match_messages(events)

    assert [(match.sent, match.ended) for match in matched] == [(1, 3), (0, 4), (2, 5)]


def test_a_duplicate_is_matched_to_the_same_send() -> None:
    events = [event("sent", id=1), event("duplicated", id=1)]
    events += [event("delivered", id=1), event("delivered", id=1)]

    matched = match_messages(events)

    assert [(match.sent, match.ended, match.again) for match in matched] == [
        (0, 2, False),
        (0, 3, True),
    ]


def test_messages_still_in_flight_come_last() -> None:
    events = [event("sent"), event("sent", number=4), event("delivered", number=4)]

    matched = match_messages(events)

    assert [(match.sent, match.ended, match.fate) for match in matched] == [
        (1, 2, Fate.DELIVERED),
        (0, None, Fate.UNKNOWN),
    ]


def test_a_delivery_without_a_send_is_kept() -> None:
    """The sender may not have been traced, or its trace may have begun later."""
    (matched,) = match_messages([event("delivered")])

    assert (matched.sent, matched.ended) == (None, 0)


def test_a_send_may_be_listed_after_its_delivery_in_the_same_microsecond() -> None:
    """Merging two trace files by time cannot order events with equal times."""
    (matched,) = match_messages([event("delivered", 1.5), event("sent", 1.5)])

    assert (matched.sent, matched.ended) == (1, 0)
