"""An event's context: the event that triggered it, and the state of the cluster before it."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeAlias

from composable_paxos import Quorums
from multipaxos.instruments.diagram.index import TRIGGERS
from multipaxos.instruments.lab.explain.state import ClusterState, ServerState
from multipaxos.trace import TraceEvent
from multipaxos.trace.words.values import name

OF_OTHERS = frozenset(
    {"trace", "dropped", "duplicated", "wires", "disk", "clock rate", "wiped", "violated", "chosen"}
)
"""Kinds of events that come from outside a server, and are never effects."""

EFFECTS_MAX = 1000
"""Maximum effects of one event. Only a hostile trace has more."""

RESULTS: Mapping[str, tuple[str, ...]] = {
    "Prepare": ("promised",),
    "Accept": ("accepted",),
    "Decided": ("learned",),
    "CatchUp": ("caught up",),
    "SnapshotPart": ("caught up",),
    "IAmAt": ("founded", "forgot", "rejoined", "waiting"),
}
"""The immediate effects of a message that explain its arrival."""


class Causes:
    """
    Maps each event of a trace to its cause and its effects.

    A server handles one trigger at a time, so the effects follow their trigger and precede that
    server's next one. Built once from the whole trace, and never changed.
    """

    def __init__(self, events: Sequence[TraceEvent]) -> None:
        """Go through *events* once."""
        self.events = events
        self._cause: dict[int, int] = {}
        self._effects: dict[int, list[int]] = {}
        # The first and the last place of each kind of effect, by cause and kind.
        self._first: dict[tuple[int, str], int] = {}
        self._last: dict[tuple[int, str], int] = {}
        latest: dict[str, int] = {}
        for place, event in enumerate(events):
            if event.kind in TRIGGERS:
                latest[event.server] = place
            elif event.kind not in OF_OTHERS and event.server in latest:
                cause = latest[event.server]
                effects = self._effects.setdefault(cause, [])
                if len(effects) < EFFECTS_MAX:
                    self._cause[place] = cause
                    effects.append(place)
                    self._first.setdefault((cause, event.kind), place)
                    self._last[cause, event.kind] = place

    def cause(self, place: int) -> TraceEvent | None:
        """Return the trigger of the event at *place*, or None if the trace has none."""
        cause = self._cause.get(place)
        return None if cause is None else self.events[cause]

    def effects(self, place: int) -> Sequence[int]:
        """Return the places of the effects of the event at *place*."""
        return self._effects.get(place, ())

    def refusal(self, place: int) -> int | None:
        """Return the place at which the message that arrived at *place* is refused, if it is."""
        message = self.events[place].fields["message"]
        for effect in self.effects(place):
            event = self.events[effect]
            # The same trigger may also refuse a message that arrived early and was kept.
            if event.kind == "refused" and event.fields["message"] == message:
                return effect
        return None

    def result(self, place: int) -> int | None:
        """Return the place of the visible result of the message that arrived at *place*."""
        message = self.events[place].fields["message"]
        wanted = RESULTS.get(message["type"], ())
        for effect in self.effects(place):
            event = self.events[effect]
            if event.kind in wanted and _is_about(event, message):
                return effect
        return self.refusal(place)

    def siblings(self, place: int) -> Sequence[int]:
        """Return the places of all events with the same trigger as the one at *place*."""
        cause = self._cause.get(place)
        return () if cause is None else self._effects[cause]

    def follows(self, place: int, *kinds: str) -> bool:
        """Return whether a later effect of the same trigger is one of *kinds*."""
        cause = self._cause.get(place)
        return cause is not None and any(
            self._last.get((cause, kind), place) > place for kind in kinds
        )

    def precedes(self, place: int, *kinds: str) -> bool:
        """Return whether an earlier effect of the same trigger is one of *kinds*."""
        cause = self._cause.get(place)
        return cause is not None and any(
            self._first.get((cause, kind), place) < place for kind in kinds
        )


def _is_about(event: TraceEvent, message: Mapping[str, Any]) -> bool:
    proposal_id = event.fields.get("proposal_id")
    return proposal_id is None or proposal_id == message.get("proposal_id")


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
    def cause(self) -> TraceEvent | None:
        """The event that triggered this one."""
        return self.causes.cause(self.place)

    @property
    def effects(self) -> list[TraceEvent]:
        """The events that this one triggers."""
        return [self.causes.events[place] for place in self.causes.effects(self.place)]

    @property
    def sent(self) -> set[str]:
        """The types of the messages that this event triggers."""
        return {each.fields["message"]["type"] for each in self.effects if each.kind == "sent"}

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
