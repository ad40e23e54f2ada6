"""One event of a trace, with the state before it."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, TypeAlias

from composable_paxos import Quorums
from multipaxos.instruments.lab.explain.causes import Causes
from multipaxos.instruments.lab.explain.past import Past
from multipaxos.instruments.lab.explain.server_past import ServerPast
from multipaxos.instruments.words.values import name
from multipaxos.trace import TraceEvent

Why: TypeAlias = tuple[str, str]
"""The id of the rule that decided an event, and a paragraph on how it did."""


@dataclass(frozen=True, slots=True)
class Moment:
    """The *event* at *place*, and the *past*, which does not include it yet."""

    event: TraceEvent
    place: int
    past: Past
    causes: Causes

    @property
    def fields(self) -> Mapping[str, Any]:
        """The event's fields."""
        return self.event.fields

    @property
    def server(self) -> ServerPast:
        """What is known of the server that the event happened on."""
        return self.past.server(self.event.server)

    @property
    def who(self) -> str:
        """The server's name, safe to show."""
        return name(self.event.server)

    @property
    def cause(self) -> TraceEvent | None:
        """The event that triggered this one."""
        return self.causes.cause(self.place)

    @property
    def cause_message(self) -> Mapping[str, Any] | None:
        """The message that triggered this event, if any."""
        cause = self.cause
        if cause is None or cause.kind != "delivered":
            return None
        return cause.fields["message"]  # type: ignore[return-value]

    @property
    def quorums(self) -> Quorums:
        """The quorums of the event's link."""
        return self.past.quorums.of(self.fields["instance"])

    @property
    def voters(self) -> int:
        """How many servers vote on that link."""
        return len(self.quorums.acceptors)

    def promising_quorum(self) -> str:
        """Return how many promises are a quorum: ``2 of 3``."""
        return f"{self.quorums.promise_size} of {self.voters}"

    def accepting_quorum(self) -> str:
        """Return how many acceptances are a quorum: ``2 of 3``."""
        return f"{self.quorums.accept_size} of {self.voters}"
