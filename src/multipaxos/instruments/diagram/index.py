"""Indexes a trace for a space-time diagram: causes, message transits and background traffic."""

from bisect import bisect_right
from collections.abc import Mapping, Sequence
from itertools import accumulate, pairwise
from typing import Any

from multipaxos.instruments.diagram.matching import Fate, Transmission, match_messages
from multipaxos.trace.events import TraceEvent
from multipaxos.trace.plain import master_elected_by

# The kinds of background traffic. With "sync", servers find out whether they must catch up.
SYNC = "sync"
RENEWAL = "renewals"
POSITION_QUERIES = "position queries"
LATE_VOTES = "late votes"

BACKGROUND_MESSAGES = {
    "Sync": SYNC,
    "Probe": SYNC,
    "Probed": SYNC,
    "RenewLease": RENEWAL,
    "LeaseRenewed": RENEWAL,
    "WhereAreYou": POSITION_QUERIES,
    "IAmAt": POSITION_QUERIES,
}
"""Messages that servers exchange even when idle, and their purposes."""

_KINDS_WITH_LINK_VALUE = frozenset({"chosen", "resolved", "learned", "accepted"})


def find_renewal_links(events: Sequence[TraceEvent]) -> set[int]:
    """Return the numbers of the links that only renew the master's lease."""
    event_fields = (event.fields for event in events if event.kind in _KINDS_WITH_LINK_VALUE)
    links = {fields["instance"]: fields.get("link") or fields["value"] for fields in event_fields}
    masters = {link: master_elected_by(links[link]) for link in sorted(links)}
    elections = [(link, master) for link, master in masters.items() if master]
    return {
        link
        for (_, previous_master), (link, master) in pairwise(elections)
        if master == previous_master
    }


STEP_START_EVENT_KINDS = frozenset(
    {"delivered", "called", "timer fired", "started", "stopped", "crashed", "paused", "resumed"}
)
"""The events that make a server act. Its events up to the next trigger are their effects."""

EXTERNAL_KINDS = frozenset(
    {"trace", "dropped", "duplicated", "wires", "disk", "clock rate", "wiped", "violated", "chosen"}
)
"""
Events from outside a server, which are never effects.

"trace" is the header, "wires" a change of partitions, and "wiped" the loss of a disk. "violated"
reports a broken invariant, and "chosen" that a quorum has accepted a value.
"""
EFFECTS_MAX = 1000
"""Maximum effects of one event. Only a hostile trace has more."""

INTERRUPTION_KINDS = frozenset({"crashed", "paused", "halted", "stopped"})
MESSAGE_END_KINDS = frozenset({"delivered", "dropped"})
VIRTUAL_CLOCK = "virtual"


class CausalIndex:
    """
    Maps each event of a trace to its *trigger*, and each trigger to its effects.

    A server handles one trigger at a time, so the effects follow their trigger and precede that
    server's next one. Built once from the whole trace, and never changed.
    """

    def __init__(self, events: Sequence[TraceEvent]) -> None:
        self.events = events
        self.trigger_by_effect: dict[int, int] = {}
        self._effects: dict[int, list[int]] = {}
        latest_trigger: dict[str, int] = {}
        for event_index, event in enumerate(events):
            if event.kind in STEP_START_EVENT_KINDS:
                latest_trigger[event.server] = event_index
            elif event.kind not in EXTERNAL_KINDS and event.server in latest_trigger:
                effects = self._effects.setdefault(latest_trigger[event.server], [])
                if len(effects) < EFFECTS_MAX:
                    self.trigger_by_effect[event_index] = latest_trigger[event.server]
                    effects.append(event_index)

    def effects(self, event_index: int) -> Sequence[int]:
        """Return the indexes of the effects of the event at *event_index*."""
        return self._effects.get(event_index, ())

    def effect_kinds(self, event_index: int) -> set[str]:
        """Return the kinds of the effects of the event at *event_index*."""
        return {self.events[effect].kind for effect in self.effects(event_index)}

    def refusal_index(self, event_index: int) -> int | None:
        """Return the index of the refusal of the message delivered at *event_index*, or None."""
        message = self.events[event_index].fields["message"]
        for effect in self.effects(event_index):
            event = self.events[effect]
            # The same trigger may also refuse a message that arrived early and was kept.
            if event.kind == "refused" and event.fields["message"] == message:
                return effect
        return None


class TraceIndex:
    """
    Indexes *events*: columns, times, each event's effects, and where messages start and end.

    It is immutable.
    """

    def __init__(self, events: Sequence[TraceEvent]) -> None:
        headers = [event.fields for event in events if event.kind == "trace"]
        body_events = [event for event in events if event.kind != "trace"]
        # A real server traces only its own events, while a simulation traces all servers.
        self.has_complete_trace = all(header.get("engine") != "server" for header in headers)
        self.servers = list_servers(headers, body_events)
        clients = [str(event.fields["client"]) for event in body_events if "client" in event.fields]
        self.clients = tuple(dict.fromkeys(clients))
        times = {event.seconds for event in body_events}
        self.is_untimed = len(times) <= 1
        self.is_stepwise = any(header.get("engine") == "exploration" for header in headers)
        """Whether the trace is from the model checker, which counts steps instead of seconds."""
        has_virtual_clocks = all(header.get("clock") == VIRTUAL_CLOCK for header in headers)
        is_virtual = self.is_stepwise or has_virtual_clocks
        self.origin_seconds = 0.0 if is_virtual else min(times, default=0.0)
        self.causes = CausalIndex(events)
        self._ended_message_counts = list(
            accumulate(int(_ends_paxos_message(event)) for event in events)
        )
        self._interruptions: dict[str, list[int]] = {}
        for event_index, event in enumerate(events):
            if event.kind in INTERRUPTION_KINDS:
                self._interruptions.setdefault(event.server, []).append(event_index)
        self.message_ending_at: dict[int, Transmission] = {}
        self.messages_leaving_at: dict[int, list[Transmission]] = {}
        for transmission in match_messages(events):
            if transmission.ended is not None:
                self.message_ending_at[transmission.ended] = transmission
            if transmission.sent is not None and (
                transmission.ended is None or self.is_late(transmission)
            ):
                self.messages_leaving_at.setdefault(transmission.sent, []).append(transmission)

    def is_late(self, transmission: Transmission) -> bool:
        """Return whether *transmission* is so delayed that drawing it in one row would mislead."""
        is_duplicate = transmission.again
        if transmission.sent is None or transmission.ended is None or is_duplicate:
            return False
        if transmission.message["type"] in BACKGROUND_MESSAGES:
            # Its timing does not matter.
            return False
        counts = self._ended_message_counts
        overtaking = counts[transmission.ended] - counts[transmission.sent] - 1
        if overtaking >= len(self.servers) * (len(self.servers) - 1):
            return True
        is_delivered = transmission.fate is Fate.DELIVERED
        is_refused = is_delivered and "refused" in self.causes.effect_kinds(transmission.ended)
        return overtaking > 1 and (is_refused or self._was_sender_interrupted(transmission))

    def _was_sender_interrupted(self, transmission: Transmission) -> bool:
        assert transmission.sent is not None
        assert transmission.ended is not None
        interruptions = self._interruptions.get(transmission.sender, [])
        next_index = bisect_right(interruptions, transmission.sent)
        return next_index < len(interruptions) and interruptions[next_index] < transmission.ended


def _ends_paxos_message(event: TraceEvent) -> bool:
    return event.kind in MESSAGE_END_KINDS and "proposal_id" in event.fields["message"]


def list_servers(
    headers: Sequence[Mapping[str, Any]], events: Sequence[TraceEvent]
) -> tuple[str, ...]:
    """Return the servers that the *headers* name, and then the others that appear in *events*."""
    header_uids = {uid: None for header in headers for uid in header.get("servers", ())}
    seen_uids: set[str] = set()
    for event in events:
        for role in ("sender", "receiver"):
            if role in event.fields:
                seen_uids.add(str(event.fields[role]))
        if event.server:
            seen_uids.add(event.server)
    return (*header_uids, *sorted(seen_uids - header_uids.keys()))
