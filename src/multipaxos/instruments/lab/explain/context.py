"""What is needed to explain a trace event: its trigger, and the cluster's state before it."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, TypeAlias

from composable_paxos import Quorums
from multipaxos.instruments.diagram.index import CausalIndex
from multipaxos.instruments.lab.explain.state import ClusterState, ServerState
from multipaxos.trace import TraceEvent
from multipaxos.trace.descriptions.values import format_name

RuleExplanation: TypeAlias = tuple[str, str]
"""The id of the protocol rule that caused an event, and a paragraph that explains it to a user."""


@dataclass(frozen=True, slots=True)
class EventContext:
    """An event, its position in the trace (*event_index*), and the state before it (*cluster*)."""

    event: TraceEvent
    event_index: int
    cluster: ClusterState
    causes: CausalIndex

    @property
    def fields(self) -> Mapping[str, Any]:
        """The event's fields."""
        return self.event.fields

    @property
    def server(self) -> ServerState:
        """What is known of the server that the event happened on."""
        return self.cluster.server(self.event.server)

    @property
    def server_name(self) -> str:
        """The server's name, safe to show."""
        return format_name(self.event.server)

    @property
    def sender_and_receiver(self) -> tuple[str, str]:
        """The names of a message's sender and receiver, safe to show."""
        return format_name(self.fields["sender"]), format_name(self.fields["receiver"])

    @property
    def trigger(self) -> TraceEvent | None:
        """The event that triggered this one."""
        trigger_index = self.causes.trigger_by_effect.get(self.event_index)
        return None if trigger_index is None else self.causes.events[trigger_index]

    def sibling_events(self, kind: str) -> tuple[list[TraceEvent], list[TraceEvent]]:
        """Return the events of this *kind* with the same trigger: the earlier, and the later."""
        events = self.causes.events
        trigger_index = self.causes.trigger_by_effect.get(self.event_index)
        effects = () if trigger_index is None else self.causes.effects(trigger_index)
        same_kind = [index for index in effects if events[index].kind == kind]
        earlier = [events[index] for index in same_kind if index < self.event_index]
        later = [events[index] for index in same_kind if index > self.event_index]
        return earlier, later

    @property
    def sent_message_types(self) -> set[str]:
        """The types of the messages that this event triggers."""
        effects = (self.causes.events[index] for index in self.causes.effects(self.event_index))
        return {effect.fields["message"]["type"] for effect in effects if effect.kind == "sent"}

    @property
    def trigger_message(self) -> Mapping[str, Any] | None:
        """The message that triggered this event, if any."""
        cause = self.trigger
        if cause is None or cause.kind != "delivered":
            return None
        return dict(cause.fields["message"])

    @property
    def quorums(self) -> Quorums:
        """The quorums of the event's link."""
        return self.cluster.quorums.for_link(self.fields["instance"])

    @property
    def voter_count(self) -> int:
        """How many servers vote on the event's link."""
        return len(self.quorums.acceptors)

    def format_promise_quorum(self) -> str:
        """Return how many promises are a quorum: ``2 of 3``."""
        return f"{self.quorums.promise_size} of {self.voter_count}"

    def format_accept_quorum(self) -> str:
        """Return how many acceptances are a quorum: ``2 of 3``."""
        return f"{self.quorums.accept_size} of {self.voter_count}"
