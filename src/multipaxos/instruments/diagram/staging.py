"""From trace events to the steps of a diagram."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import pairwise
from typing import Any

from multipaxos.instruments.diagram.index import (
    CHATTER,
    LATE_VOTES,
    RENEWAL,
    SYNC,
    TRIGGERS,
    TraceIndex,
    renewals_in,
)
from multipaxos.instruments.diagram.matching import Fate, Transmission
from multipaxos.instruments.diagram.steps import (
    Arrow,
    Banner,
    BannerKind,
    DiagramStep,
    Life,
    Note,
    Scene,
    Tip,
)
from multipaxos.trace.events import TraceEvent
from multipaxos.trace.plain import voters_in
from multipaxos.trace.words.events import EVENTS, choice, outcome, wires_in_words
from multipaxos.trace.words.messages import brief_label
from multipaxos.trace.words.values import BRIEF_VALUE_MAX, brief, call, text

NOTES = {kind: words.note for kind, words in EVENTS.items() if words.note is not None}
NOTED_LATER = NOTES.keys() - {"saved", "timer set", *TRIGGERS}
"""Notes that follow their event's save, so that their row can carry the save mark."""
CONDITIONS: dict[Life, tuple[Collection[str], Collection[str]]] = {
    Life.DOWN: ({"crashed", "stopped", "halted"}, {"started"}),
    Life.PAUSED: ({"paused"}, {"resumed", "started"}),
    Life.TRUSTING: ({"lease began"}, {"lease ended", "started"}),
    Life.OUTSIDE: ((), ()),
}
"""The kinds of events that begin and end each condition. A lifeline shows the first that holds."""


def stage(events: Iterable[TraceEvent]) -> Scene:
    """Return what a diagram of *events* shows."""
    kept = list(events)
    stager = _Stager(kept)
    steps = tuple(step for place, event in enumerate(kept) for step in stager.steps(place, event))
    index = stager.index
    return Scene(
        servers=index.servers,
        clients=index.clients,
        steps=steps,
        origin=index.origin,
        untimed=index.is_untimed,
        stepwise=index.is_stepwise,
    )


class _Stager:
    """Converts events to steps, in order."""

    def __init__(self, events: list[TraceEvent]) -> None:
        self.events = events
        self.index = TraceIndex(events)
        broken = {event.fields["link"] for event in events if event.kind == "violated"}
        self.renewals = renewals_in(events) - broken
        """The links that are routine. One that breaks an invariant is not, whatever it holds."""
        acts = [(at, event.kind) for at, event in enumerate(events) if event.kind != "duplicated"]
        self._blamed = {at for (at, _), (_, kind) in pairwise(acts) if kind == "violated"}
        """The places of the events at which an invariant breaks."""
        self.link: int | None = None
        """The link that was announced last."""
        self.servers_in: dict[Life, set[str]] = {life: set() for life in CONDITIONS}
        """The servers that are in each condition, such as down."""
        self.lives = self._lives()
        self._tags: dict[int, int] = {}
        """The number with which each late message is tagged."""
        self._unmarked: dict[str, int] = {}
        """For each server, the position of a save that is not shown yet."""
        self._respected: dict[str, str] = {}
        """The master whose lease each server respects."""
        self._met: set[str] = set()
        self._chosen_values: dict[int, object] = {}
        self._over: set[tuple[str, int | None]] = set()
        self._changed_in: int | None = None
        """The link of the last membership change."""

    def steps(self, place: int, event: TraceEvent) -> Iterator[DiagramStep]:
        """Yield the steps for the *event* at *place*; events must be passed in order."""
        self._begin(place, event)
        match event.kind:
            case "trace":
                return
            case "sent":
                for sent in self.index.leaving.get(place, ()):
                    yield from self._message(place, sent, leaves=True)
            case "delivered" | "dropped":
                yield from self._message(place, self.index.ending[place], leaves=False)
            case "called" | "returned":
                yield self._call(place, event)
            case "chosen":
                yield from self._chosen(place, event)
            case "wires":
                words = wires_in_words(event.fields["blocked"], self.index.servers)
                yield Banner(**self._placed(place), words=words, kind=BannerKind.WIRES)
            case "members":
                yield from self._members(place, event)
            case "violated":
                words = f"{text(event.fields['name'], 40)} is broken"
                yield Banner(**self._placed(place), words=words, kind=BannerKind.BROKEN)
            case _:
                yield from self._note(place, event)

    def _begin(self, place: int, event: TraceEvent) -> None:
        if event.kind in TRIGGERS:
            self._unmarked.pop(event.server, None)
            if "saved" in self.index.causes.kinds(place):
                self._unmarked[event.server] = place
        if event.kind in ("resolved", "learned"):
            instance = event.fields["instance"]
            self._over.add((event.server, instance))

    # -- messages ----------------------------------------------------------------------------------

    def _message(self, place: int, sent: Transmission, *, leaves: bool) -> Iterator[DiagramStep]:
        message, instance = sent.message, sent.instance
        routine = self._routine_of_message(sent)
        if routine and sent.ended is None and self.index.sees_all:
            # A routine message cut off by the end of the trace is irrelevant, unless it is blamed.
            if place not in self._blamed or sent.again:
                return
            routine = ""
        if "proposal_id" in message and instance is not None:
            yield from self._turn_to(place, instance, routine)
        words = self._message_words(sent)
        yield Arrow(
            **self._placed(place, instance, routine),
            start=sent.sender,
            end=sent.receiver,
            words=words,
            short=_without_value(words, message),
            tip=self._tip(sent, leaves=leaves),
            proposer=str(message.get("proposal_id", "")).partition(".")[2] or None,
            left=sent.sent,
            tag=self._tag(sent),
            again=sent.again,
            saved=not leaves and sent.fate is Fate.DELIVERED and self._mark(sent.receiver),
            refused=not leaves and "refused" in self.index.causes.kinds(place),
            kind=message["type"],
        )

    def _routine_of_message(self, sent: Transmission) -> str:
        if sent.ended is not None and sent.fate is Fate.DELIVERED:
            if sent.message["type"] in ("CatchUp", "Decided"):
                helped = {"caught up", "learned"} & self.index.causes.kinds(sent.ended)
                return "" if helped else SYNC
            is_over = (sent.receiver, sent.instance) in self._over
            if is_over and sent.message["type"] in ("Promise", "Accepted", "Nack"):
                return LATE_VOTES
        if "proposal_id" in sent.message:
            return self._routine_of_link(sent.instance)
        return CHATTER.get(sent.message["type"], "")

    def _routine_of_link(self, instance: int | None) -> str:
        return RENEWAL if instance in self.renewals else ""

    def _turn_to(self, place: int, instance: int, routine: str) -> Iterator[Banner]:
        if self.link is None or instance > self.link:
            self.link = instance
            placed = self._placed(place, instance, routine)
            yield Banner(**placed, words=f"link {instance}", kind=BannerKind.LINK)

    def _message_words(self, sent: Transmission) -> str:
        words = brief_label(sent.message)
        if "proposal_id" not in sent.message:
            named = sent.message["type"] in ("Sync", "CatchUp")
            return f"{words} at link {sent.instance}" if named else words
        return words if sent.instance == self.link else f"#{sent.instance} {words}"

    def _tip(self, sent: Transmission, *, leaves: bool) -> Tip:
        if not leaves:
            return Tip.ARRIVES if sent.fate is Fate.DELIVERED else Tip.LOST
        if sent.fate is not Fate.UNKNOWN:
            return Tip.LEAVES
        return Tip.UNDER_WAY if self.index.sees_all else Tip.UNSEEN

    def _tag(self, sent: Transmission) -> int | None:
        if sent.ended is None or not self.index.is_late(sent):
            return None
        return self._tags.setdefault(sent.ended, len(self._tags) + 1)

    # -- clients -----------------------------------------------------------------------------------

    def _call(self, place: int, event: TraceEvent) -> Arrow:
        fields = event.fields
        client, server, is_call = str(fields["client"]), event.server, event.kind == "called"
        words = call(fields, length_max=BRIEF_VALUE_MAX) if is_call else outcome(fields)
        return Arrow(
            **self._placed(place, None if is_call else fields.get("link")),
            start=client if is_call else server,
            end=server if is_call else client,
            words=words,
            short=words,
            tip=Tip.ARRIVES,
            proposer=None,
            saved=is_call and self._mark(server),
            by_client=True,
        )

    # -- notes and banners -------------------------------------------------------------------------

    def _chosen(self, place: int, event: TraceEvent) -> Iterator[Banner]:
        instance = event.fields["instance"]
        routine = self._routine_of_link(instance)
        yield from self._turn_to(place, instance, routine)
        placed = self._placed(place, instance, routine)
        first = self._chosen_values.setdefault(instance, event.fields["value"])
        again = first != event.fields["value"]
        kind = BannerKind.CHOSEN_AGAIN if again else BannerKind.CHOSEN
        yield Banner(**placed, words=choice(event.fields, brief, again=again), kind=kind)

    def _members(self, place: int, event: TraceEvent) -> Iterator[Banner]:
        charter = event.fields["charter"]
        if self._changed_in is not None and charter["since"] <= self._changed_in:
            return
        is_first, self._changed_in = self._changed_in is None, charter["since"]
        outside = self.servers_in[Life.OUTSIDE] = {*self.index.servers} - {*voters_in(charter)}
        self.lives = self._lives()
        # Skip the first banner if all servers are members.
        if outside or not is_first:
            since = "" if is_first else f"from link {charter['since'] + 1} on "
            words = f"{since}{text(event.fields['text'])}"
            yield Banner(**self._placed(place), words=words, kind=BannerKind.MEMBERS)

    def _note(self, place: int, event: TraceEvent) -> Iterator[DiagramStep]:
        fields = event.fields
        if "until" in fields:
            fields = {**fields, "until": fields["until"] - self.index.origin}
        words = NOTES[event.kind](fields) if event.kind in NOTES else None
        if event.kind == "timer fired" and fields["timer"] == "retransmit":
            words = self._retransmission(place)
        routine = self._routine_of_note(event)
        is_first_start = event.kind == "started" and event.server not in self._met
        self._met.add(event.server)
        self._live(event)
        if words is None or (is_first_start and fields["memory"]):
            return
        if event.kind == "saved" and self._is_untold_proposal(place, event):
            words = f"has accepted {fields['accepted']} {brief(fields['value'])}"
            yield from self._turn_to(place, fields["instance"], routine)
        elif event.kind == "saved" and not self._must_be_shown(event):
            return
        if event.kind in ("promised", "accepted"):
            if fields["proposal_id"].partition(".")[2] != event.server:
                return  # Only a vote on the server's own proposal has no arrow.
            yield from self._turn_to(place, fields["instance"], routine)
        yield Note(
            **self._placed(place, fields.get("instance"), routine),
            server=event.server,
            words=words,
            kind=event.kind,
            saved=event.kind not in TRIGGERS and self._mark(event.server),
        )

    def _retransmission(self, place: int) -> str:
        """Return what a proposer does when the timer at *place* tells it to repeat its request."""
        effects = [self.events[effect] for effect in self.index.causes.effects(place)]
        sent = [each.fields["message"]["type"] for each in effects if each.kind == "sent"]
        return f"sends {sent[0]} again" if sent else "times out"

    def _is_untold_proposal(self, place: int, save: TraceEvent) -> bool:
        """Tell whether a server has saved its own proposal, and crashed before it could say so."""
        following = [(each.server, each.kind) for each in self.events[place + 1 : place + 2]]
        proposer = str(save.fields["accepted"]).partition(".")[2]
        return proposer == save.server and following == [(save.server, "crashed")]

    def _must_be_shown(self, event: TraceEvent) -> bool:
        # A save is a mark on another row of the same event, if there is one.
        trigger = self._unmarked.get(event.server)
        if trigger is None:
            return False
        return not self.index.causes.kinds(trigger) & NOTED_LATER

    def _routine_of_note(self, event: TraceEvent) -> str:
        fields = event.fields
        match event.kind:
            case "lease began":
                return RENEWAL if event.server in self.servers_in[Life.TRUSTING] else ""
            case "foreign lease":
                before = self._respected.get(event.server)
                self._respected[event.server] = fields["master"]
                return RENEWAL if before == fields["master"] else ""
            case "promised" | "accepted" | "resolved" | "learned":
                return self._routine_of_link(fields["instance"])
            case "saved" if fields["decided"]:
                # This save holds no vote, only decided links that no other save included.
                numbers = {decided["number"] for decided in fields["decided"]}
                return RENEWAL if numbers <= self.renewals else ""
            case _:
                return ""

    # -- server conditions -------------------------------------------------------------------------

    def _live(self, event: TraceEvent) -> None:
        for life, (beginnings, ends) in CONDITIONS.items():
            if event.kind in beginnings:
                self.servers_in[life].add(event.server)
            elif event.kind in ends:
                self.servers_in[life].discard(event.server)
            else:
                continue
            self.lives = self._lives()
        if event.kind == "started":
            self._respected.pop(event.server, None)

    def _lives(self) -> Mapping[str, Life]:
        held = {uid: life for life in reversed(CONDITIONS) for uid in self.servers_in[life]}
        return dict.fromkeys(self.index.servers, Life.UP) | held

    def _mark(self, server: str) -> bool:
        return self._unmarked.pop(server, None) is not None

    def _placed(self, place: int, instance: int | None = None, routine: str = "") -> dict[str, Any]:
        return {
            "seconds": self.events[place].seconds,
            "place": place,
            "instance": instance,
            "routine": routine,
            "lives": self.lives,
        }


def _without_value(words: str, message: Mapping[str, Any]) -> str:
    """Drop the value from the label of an ``Accepted``: its ``Accept`` already showed it."""
    if message["type"] != "Accepted" or message["value"] is None:
        return words
    return words.removesuffix(f" {brief(message['value'])}")
