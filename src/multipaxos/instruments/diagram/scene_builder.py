"""
Converts trace events to a scene: the arrows, notes and banners of a space-time diagram.

Background traffic, such as lease renewals, is labelled as routine, so that it can be collapsed.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import pairwise
from typing import Any

from multipaxos.instruments.diagram.index import (
    BACKGROUND_MESSAGES,
    LATE_VOTES,
    RENEWAL,
    STEP_START_EVENT_KINDS,
    SYNC,
    TraceIndex,
    find_renewal_links,
)
from multipaxos.instruments.diagram.matching import Fate, Transmission
from multipaxos.instruments.diagram.steps import (
    Arrow,
    ArrowTip,
    Banner,
    BannerKind,
    DiagramStep,
    Note,
    Scene,
    ServerStatus,
)
from multipaxos.trace.descriptions.events import (
    EVENT_WORDINGS,
    describe_chosen,
    describe_outcome,
    describe_partition,
)
from multipaxos.trace.descriptions.messages import brief_label
from multipaxos.trace.descriptions.values import (
    BRIEF_VALUE_MAX,
    brief_link,
    describe_call,
    safe_text,
)
from multipaxos.trace.events import TraceEvent
from multipaxos.trace.plain import voters_in

NOTE_FORMATTERS = {
    kind: wording.diagram_label
    for kind, wording in EVENT_WORDINGS.items()
    if wording.diagram_label is not None
}
NOTE_KINDS_AFTER_SAVE = NOTE_FORMATTERS.keys() - {"saved", "timer set", *STEP_START_EVENT_KINDS}
"""Notes that follow a save to disk, so that their row can carry the symbol for that save."""
STATUS_EVENT_KINDS: dict[ServerStatus, tuple[Collection[str], Collection[str]]] = {
    ServerStatus.DOWN: ({"crashed", "stopped", "halted"}, {"started"}),
    ServerStatus.PAUSED: ({"paused"}, {"resumed", "started"}),
    ServerStatus.HOLDS_LEASE: ({"lease began"}, {"lease ended", "started"}),
    ServerStatus.NON_MEMBER: ((), ()),
}
"""The event kinds that begin and end each status. A lifeline shows the first status that holds."""


def stage(events: Iterable[TraceEvent]) -> Scene:
    """Convert *events* to a scene, the content of their diagram."""
    event_list = list(events)
    builder = _SceneBuilder(event_list)
    steps = tuple(
        step
        for event_index, event in enumerate(event_list)
        for step in builder.steps(event_index, event)
    )
    index = builder.index
    return Scene(
        servers=index.servers,
        clients=index.clients,
        steps=steps,
        origin=index.origin_seconds,
        untimed=index.is_untimed,
        stepwise=index.is_stepwise,  # The model checker's traces count steps, not seconds.
    )


class _SceneBuilder:
    """Converts events to steps, in order."""

    def __init__(self, events: list[TraceEvent]) -> None:
        self.events = events
        self.index = TraceIndex(events)
        violated_links = {event.fields["link"] for event in events if event.kind == "violated"}
        self.renewal_links = find_renewal_links(events) - violated_links
        """The links that only renew a lease, except any that violate an invariant."""
        indexed_kinds = [
            (index, event.kind) for index, event in enumerate(events) if event.kind != "duplicated"
        ]
        self._violating_indexes = {
            index for (index, _), (_, kind) in pairwise(indexed_kinds) if kind == "violated"
        }
        """The indexes of the events that violate an invariant."""
        self.current_link: int | None = None
        """The link of the latest heading."""
        self.servers_by_status: dict[ServerStatus, set[str]] = {
            status: set() for status in STATUS_EVENT_KINDS
        }
        self.statuses = self._current_statuses()
        self._tags: dict[int, int] = {}
        """The number with which each late message is tagged."""
        self._unshown_saves: dict[str, int] = {}
        """For each server, the position of a save that is not shown yet."""
        self._known_masters: dict[str, str] = {}
        """The master whose lease each server respects."""
        self._seen_servers: set[str] = set()
        self._chosen_values: dict[int, object] = {}
        self._learned_links: set[tuple[str, int | None]] = set()
        self._last_membership_link: int | None = None
        """The link of the last membership change."""

    def steps(self, event_index: int, event: TraceEvent) -> Iterator[DiagramStep]:
        """Yield the steps for the *event* at *event_index*; events must be passed in order."""
        self._track_event(event_index, event)
        match event.kind:
            case "trace":  # The header.
                return
            case "sent":
                for transmission in self.index.messages_leaving_at.get(event_index, ()):
                    yield from self._message_steps(event_index, transmission, is_departure=True)
            case "delivered" | "dropped":
                transmission = self.index.message_ending_at[event_index]
                yield from self._message_steps(event_index, transmission, is_departure=False)
            case "called" | "returned":
                yield self._client_arrow(event_index, event)
            case "chosen":
                yield from self._chosen_banners(event_index, event)
            case "wires":  # A partition begins or heals.
                label = describe_partition(event.fields["blocked"], self.index.servers)
                yield Banner(
                    **self._common_fields(event_index), words=label, kind=BannerKind.PARTITION
                )
            case "members":
                yield from self._membership_banners(event_index, event)
            case "violated":
                label = f"{safe_text(event.fields['name'], 40)} is broken"
                yield Banner(
                    **self._common_fields(event_index), words=label, kind=BannerKind.VIOLATION
                )
            case _:
                yield from self._note_steps(event_index, event)

    def _track_event(self, event_index: int, event: TraceEvent) -> None:
        if event.kind in STEP_START_EVENT_KINDS:  # An input, such as a message or a timeout.
            self._unshown_saves.pop(event.server, None)
            if "saved" in self.index.causes.effect_kinds(event_index):
                self._unshown_saves[event.server] = event_index
        if event.kind in ("resolved", "learned"):
            instance = event.fields["instance"]  # The link number.
            self._learned_links.add((event.server, instance))

    # -- messages ----------------------------------------------------------------------------------

    def _message_steps(
        self, event_index: int, transmission: Transmission, *, is_departure: bool
    ) -> Iterator[DiagramStep]:
        message = transmission.message
        instance = transmission.instance
        routine = self._message_routine_label(transmission)
        if routine and transmission.ended is None and self.index.has_complete_trace:
            # Omit a routine message that is still in flight, unless it violates an invariant.
            if event_index not in self._violating_indexes or transmission.again:
                return
            routine = ""
        if "proposal_id" in message and instance is not None:
            yield from self._link_heading(event_index, instance, routine)
        label = self._message_label(transmission)
        is_delivery = not is_departure and transmission.fate is Fate.DELIVERED
        yield Arrow(
            **self._common_fields(event_index, instance, routine),
            start=transmission.sender,
            end=transmission.receiver,
            words=label,
            short=_without_value(label, message),
            tip=self._tip(transmission, is_departure=is_departure),
            proposer=_proposer_uid(str(message.get("proposal_id", ""))) or None,
            left=transmission.sent,  # The index of the departure event.
            tag=self._tag(transmission),
            again=transmission.again,  # Whether the network duplicated the message.
            saved=is_delivery and self._consume_save_mark(transmission.receiver),
            refused=not is_departure and "refused" in self.index.causes.effect_kinds(event_index),
            kind=message["type"],
        )

    def _message_routine_label(self, transmission: Transmission) -> str:
        if transmission.ended is not None and transmission.fate is Fate.DELIVERED:
            if transmission.message["type"] in ("CatchUp", "Decided"):
                effect_kinds = self.index.causes.effect_kinds(transmission.ended)
                made_progress = "caught up" in effect_kinds or "learned" in effect_kinds
                return "" if made_progress else SYNC
            is_learned = (transmission.receiver, transmission.instance) in self._learned_links
            if is_learned and transmission.message["type"] in ("Promise", "Accepted", "Nack"):
                return LATE_VOTES
        if "proposal_id" in transmission.message:
            return self._link_routine_label(transmission.instance)
        return BACKGROUND_MESSAGES.get(transmission.message["type"], "")

    def _link_routine_label(self, instance: int | None) -> str:
        return RENEWAL if instance in self.renewal_links else ""

    def _link_heading(self, event_index: int, instance: int, routine: str) -> Iterator[Banner]:
        if self.current_link is None or instance > self.current_link:
            self.current_link = instance
            common_fields = self._common_fields(event_index, instance, routine)
            yield Banner(**common_fields, words=f"link {instance}", kind=BannerKind.LINK)

    def _message_label(self, transmission: Transmission) -> str:
        label = brief_label(transmission.message)
        if "proposal_id" not in transmission.message:
            shows_link = transmission.message["type"] in ("Sync", "CatchUp")
            return f"{label} at link {transmission.instance}" if shows_link else label
        if transmission.instance == self.current_link:
            return label
        return f"#{transmission.instance} {label}"

    def _tip(self, transmission: Transmission, *, is_departure: bool) -> ArrowTip:
        if not is_departure:
            return ArrowTip.ARRIVES if transmission.fate is Fate.DELIVERED else ArrowTip.LOST
        if transmission.fate is not Fate.UNKNOWN:
            return ArrowTip.CONTINUES_LATER
        return ArrowTip.IN_FLIGHT if self.index.has_complete_trace else ArrowTip.UNSEEN

    def _tag(self, transmission: Transmission) -> int | None:
        if transmission.ended is None or not self.index.is_late(transmission):
            return None
        return self._tags.setdefault(transmission.ended, len(self._tags) + 1)

    # -- clients -----------------------------------------------------------------------------------

    def _client_arrow(self, event_index: int, event: TraceEvent) -> Arrow:
        fields = event.fields
        client = str(fields["client"])
        server = event.server
        is_call = event.kind == "called"
        if is_call:
            label = describe_call(fields, length_max=BRIEF_VALUE_MAX)
            link = None
            start = client
            end = server
        else:
            label = describe_outcome(fields)
            link = fields.get("link")
            start = server
            end = client
        return Arrow(
            **self._common_fields(event_index, link),
            start=start,
            end=end,
            words=label,
            short=label,
            tip=ArrowTip.ARRIVES,
            proposer=None,
            saved=is_call and self._consume_save_mark(server),
            by_client=True,
        )

    # -- notes and banners -------------------------------------------------------------------------

    def _chosen_banners(self, event_index: int, event: TraceEvent) -> Iterator[Banner]:
        instance = event.fields["instance"]
        routine = self._link_routine_label(instance)
        yield from self._link_heading(event_index, instance, routine)
        common_fields = self._common_fields(event_index, instance, routine)
        first = self._chosen_values.setdefault(instance, event.fields["value"])
        is_conflicting = first != event.fields["value"]
        kind = BannerKind.CONFLICTING_CHOICE if is_conflicting else BannerKind.CHOSEN
        yield Banner(
            **common_fields,
            words=describe_chosen(event.fields, brief_link, again=is_conflicting),
            kind=kind,
        )

    def _membership_banners(self, event_index: int, event: TraceEvent) -> Iterator[Banner]:
        membership = event.fields["charter"]
        link = membership["since"]  # The link that set this membership.
        if self._last_membership_link is not None and link <= self._last_membership_link:
            return
        is_first = self._last_membership_link is None
        self._last_membership_link = link
        non_members = set(self.index.servers) - set(voters_in(membership))
        self.servers_by_status[ServerStatus.NON_MEMBER] = non_members
        self.statuses = self._current_statuses()
        # Skip the first banner if all servers are members.
        if non_members or not is_first:
            since = "" if is_first else f"from link {link + 1} on "
            label = f"{since}{safe_text(event.fields['text'])}"
            yield Banner(**self._common_fields(event_index), words=label, kind=BannerKind.MEMBERS)

    def _note_steps(self, event_index: int, event: TraceEvent) -> Iterator[DiagramStep]:
        fields = event.fields
        if "until" in fields:  # When a lease ends.
            fields = {**fields, "until": fields["until"] - self.index.origin_seconds}
        label = NOTE_FORMATTERS[event.kind](fields) if event.kind in NOTE_FORMATTERS else None
        if event.kind == "timer fired" and fields["timer"] == "retransmit":
            label = self._describe_retransmission(event_index)
        routine = self._note_routine_label(event)
        is_first_start = event.kind == "started" and event.server not in self._seen_servers
        self._seen_servers.add(event.server)
        self._update_status(event)
        # "memory" is true if the server starts with saved state.
        if label is None or (is_first_start and fields["memory"]):
            return
        if event.kind == "saved" and self._crashed_after_self_accept(event_index, event):
            label = f"has accepted {fields['accepted']} {brief_link(fields['value'])}"
            yield from self._link_heading(event_index, fields["instance"], routine)
        elif event.kind == "saved" and not self._save_needs_own_row(event):
            return
        if event.kind in ("promised", "accepted"):
            if _proposer_uid(fields["proposal_id"]) != event.server:
                return  # Only a vote on the server's own proposal has no arrow.
            yield from self._link_heading(event_index, fields["instance"], routine)
        yield Note(
            **self._common_fields(event_index, fields.get("instance"), routine),
            server=event.server,
            words=label,
            kind=event.kind,
            saved=event.kind not in STEP_START_EVENT_KINDS
            and self._consume_save_mark(event.server),
        )

    def _describe_retransmission(self, event_index: int) -> str:
        """Describe what a proposer does when its retransmission timer fires at *event_index*."""
        effects = [self.events[effect] for effect in self.index.causes.effects(event_index)]
        sent_types = [other.fields["message"]["type"] for other in effects if other.kind == "sent"]
        return f"sends {sent_types[0]} again" if sent_types else "times out"

    def _crashed_after_self_accept(self, event_index: int, save: TraceEvent) -> bool:
        """Return whether a server saved its vote for its own proposal, and crashed right after."""
        following = [
            (other.server, other.kind) for other in self.events[event_index + 1 : event_index + 2]
        ]
        proposer = _proposer_uid(str(save.fields["accepted"]))
        return proposer == save.server and following == [(save.server, "crashed")]

    def _save_needs_own_row(self, event: TraceEvent) -> bool:
        # A save is a mark on another row of the same event, if there is one.
        trigger = self._unshown_saves.get(event.server)
        if trigger is None:
            return False
        return not self.index.causes.effect_kinds(trigger) & NOTE_KINDS_AFTER_SAVE

    def _note_routine_label(self, event: TraceEvent) -> str:
        fields = event.fields
        match event.kind:
            case "lease began":
                holds_lease = event.server in self.servers_by_status[ServerStatus.HOLDS_LEASE]
                return RENEWAL if holds_lease else ""
            case "foreign lease":  # The server starts to respect another server's lease.
                previous_master = self._known_masters.get(event.server)
                self._known_masters[event.server] = fields["master"]
                return RENEWAL if previous_master == fields["master"] else ""
            case "promised" | "accepted" | "resolved" | "learned":
                return self._link_routine_label(fields["instance"])
            case "saved" if fields["decided"]:
                # This save holds no vote, only decided links that no other save included.
                numbers = {decided["number"] for decided in fields["decided"]}
                return RENEWAL if numbers <= self.renewal_links else ""
            case _:
                return ""

    # -- server statuses ---------------------------------------------------------------------------

    def _update_status(self, event: TraceEvent) -> None:
        for status, (start_kinds, end_kinds) in STATUS_EVENT_KINDS.items():
            if event.kind in start_kinds:
                self.servers_by_status[status].add(event.server)
            elif event.kind in end_kinds:
                self.servers_by_status[status].discard(event.server)
            else:
                continue
            self.statuses = self._current_statuses()
        if event.kind == "started":
            self._known_masters.pop(event.server, None)

    def _current_statuses(self) -> Mapping[str, ServerStatus]:
        special_statuses = {
            uid: status
            for status in reversed(STATUS_EVENT_KINDS)
            for uid in self.servers_by_status[status]
        }
        return dict.fromkeys(self.index.servers, ServerStatus.UP) | special_statuses

    def _consume_save_mark(self, server: str) -> bool:
        return self._unshown_saves.pop(server, None) is not None

    def _common_fields(
        self, event_index: int, instance: int | None = None, routine: str = ""
    ) -> dict[str, Any]:
        return {
            "seconds": self.events[event_index].seconds,
            "place": event_index,
            "instance": instance,
            "routine": routine,
            "lives": self.statuses,
        }


def _proposer_uid(proposal_id: str) -> str:
    """Return the server in a proposal id such as ``2.A``."""
    return proposal_id.partition(".")[2]


def _without_value(label: str, message: Mapping[str, Any]) -> str:
    """Drop the value from the label of an ``Accepted``: its ``Accept`` already showed it."""
    if message["type"] != "Accepted" or message["value"] is None:
        return label
    return label.removesuffix(f" {brief_link(message['value'])}")
