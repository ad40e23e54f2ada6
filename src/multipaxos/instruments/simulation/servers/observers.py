"""Observers that record a simulated server's trace, and when each link is proposed."""

from collections.abc import Callable
from itertools import count
from typing import Any

from typing_extensions import override

from composable_paxos import Accept
from multipaxos.chain.effects import Outbox
from multipaxos.chain.links import Link, tag_of
from multipaxos.chain.messages import Envelope
from multipaxos.speed.pipelining import AcceptEarly
from multipaxos.trace import TraceEvent, TraceObserver


class FirstSeenRecorder:
    """
    Records when each link's tag (its short id) was first sent or saved by a server.

    The times go into *first_seen*. *event_start_time* returns the virtual time at which the
    current event began.
    """

    def __init__(self, first_seen: dict[str, float], event_start_time: Callable[[], float]) -> None:
        self._first_seen = first_seen
        self._event_start_time = event_start_time

    def sent(self, envelope: Envelope) -> None:
        """If *envelope* asks a server to accept a link, record that link's tag."""
        if isinstance(envelope.message, Accept | AcceptEarly):  # AcceptEarly is a pipelined Accept.
            self._record(envelope.message.value)

    def saved(self, outbox: Outbox) -> None:
        """Record the tags of the accepted links in this save, including pipelined (early) votes."""
        assert outbox.save is not None
        state = outbox.save.state
        for link in (state.acceptor.accepted_value, *(vote.value for vote in state.early_votes)):
            self._record(link)

    def _record(self, link: Link) -> None:
        tag = tag_of(link)
        if tag and tag not in self._first_seen:
            self._first_seen[tag] = self._event_start_time()


class MessageNumbers:
    """Numbers the messages for the trace. All copies of a message share its number."""

    def __init__(self) -> None:
        self._next = count(1)
        self._numbers: dict[int, tuple[Envelope, int]] = {}
        """
        Every envelope so far with its number, by the envelope's ``id()``. Entries are never
        removed, because a duplicate may arrive at any time.
        """

    def share_number(self, envelope: Envelope, decoded: Envelope) -> None:
        """Give *decoded*, the receiver's copy of *envelope*, the same number as the original."""
        self._numbers[id(decoded)] = (decoded, self.number(envelope))

    def number(self, envelope: Envelope) -> int:
        """Return the number of *envelope*. If it has none yet, give it the next free number."""
        if id(envelope) not in self._numbers:
            # The entry keeps the envelope alive, so that its id cannot be reused.
            self._numbers[id(envelope)] = (envelope, next(self._next))
        return self._numbers[id(envelope)][1]


class NumberingObserver(TraceObserver):
    """Records a server's trace, and adds an identifying number to each message in it."""

    def __init__(self, *arguments: Any, number: Callable[[Envelope], int], **options: Any) -> None:
        """Keep *number*, the function that numbers the messages. All servers share it."""
        super().__init__(*arguments, **options)
        self._number = number

    @override
    def traffic(self, envelope: Envelope) -> dict[str, object]:
        return {"id": self._number(envelope), **super().traffic(envelope)}


class TraceList:
    """Keeps the trace in memory."""

    def __init__(self) -> None:
        self.events: list[TraceEvent] = []

    def write(self, event: TraceEvent) -> None:
        """Append *event* to the trace."""
        self.events.append(event)

    def close(self) -> None:
        """Do nothing: memory needs no closing."""
