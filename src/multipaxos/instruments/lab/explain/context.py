"""An event's context: the event that triggered it, and the state of the cluster before it."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, TypeAlias

from composable_paxos import Quorums
from multipaxos.instruments.diagram.index import Causes
from multipaxos.instruments.lab.explain.state import ClusterState, ServerState
from multipaxos.trace import TraceEvent
from multipaxos.trace.words.values import name

Why: TypeAlias = tuple[str, str]
"""The id of the rule that decided an event, and a paragraph on how it did."""


@dataclass(frozen=True, slots=True)
class EventContext:
    """An event, its position in the trace (*place*), and the state before it (*past*)."""

    event: TraceEvent
    place: int
    past: ClusterState
    causes: Causes

    @property
    def fields(self) -> Mapping[str, Any]:
        """The event's fields."""
        return self.event.fields

    @property
    def server(self) -> ServerState:
        """What is known of the server that the event happened on."""
        return self.past.server(self.event.server)

    @property
    def who(self) -> str:
        """The server's name, safe to show."""
        return name(self.event.server)

    @property
    def ends(self) -> tuple[str, str]:
        """The names of a message's sender and receiver, safe to show."""
        return name(self.fields["sender"]), name(self.fields["receiver"])

    @property
    def cause(self) -> TraceEvent | None:
        """The event that triggered this one."""
        trigger = self.causes.trigger.get(self.place)
        return None if trigger is None else self.causes.events[trigger]

    def siblings(self, kind: str) -> tuple[list[TraceEvent], list[TraceEvent]]:
        """Return the events of this *kind* with the same trigger: the earlier, and the later."""
        events, trigger = self.causes.events, self.causes.trigger.get(self.place)
        effects = () if trigger is None else self.causes.effects(trigger)
        alike = [place for place in effects if events[place].kind == kind]
        earlier = [events[place] for place in alike if place < self.place]
        return earlier, [events[place] for place in alike if place > self.place]

    @property
    def sent(self) -> set[str]:
        """The types of the messages that this event triggers."""
        effects = (self.causes.events[place] for place in self.causes.effects(self.place))
        return {each.fields["message"]["type"] for each in effects if each.kind == "sent"}

    @property
    def cause_message(self) -> Mapping[str, Any] | None:
        """The message that triggered this event, if any."""
        cause = self.cause
        if cause is None or cause.kind != "delivered":
            return None
        return dict(cause.fields["message"])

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
