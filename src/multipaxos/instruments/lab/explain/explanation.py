"""A whole trace explained: its events, messages, decisions and violations."""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import TypedDict

from multipaxos.instruments.diagram.index import Causes
from multipaxos.instruments.diagram.matching import Fate, Transmission, match_messages
from multipaxos.instruments.invariants.names import HARMS
from multipaxos.instruments.lab.explain.bug_rules import rule_of_bug
from multipaxos.instruments.lab.explain.context import EventContext, Why
from multipaxos.instruments.lab.explain.folding import take
from multipaxos.instruments.lab.explain.lens import Decision, Proposal, plain_fields, proposal_of
from multipaxos.instruments.lab.explain.rules import Rule
from multipaxos.instruments.lab.explain.state import ClusterState
from multipaxos.instruments.lab.explain.why import RULES, why
from multipaxos.trace import TraceEvent
from multipaxos.trace.words.events import sentence, why_refused
from multipaxos.trace.words.messages import label
from multipaxos.trace.words.values import SENTENCE_LENGTH_MAX, clipped, text


@dataclass(frozen=True, slots=True)
class Message:
    """One copy of a message: its *transmission*, its *id*, and whether and why it was refused."""

    transmission: Transmission
    id: int | None
    refused: bool
    reason: str

    def plain(self) -> dict[str, object]:
        """Return the message as JSON data."""
        copy = self.transmission
        message, name = copy.message, copy.message["type"]
        return {
            "id": self.id,
            "sender": copy.sender,
            "receiver": copy.receiver,
            "kind": name,
            "proposal": message.get("proposal_id"),
            "link": copy.instance,
            "text": f"Sync, at link {copy.instance}" if name == "Sync" else label(message),
            "sent": copy.sent,
            "ended": copy.ended,
            "fate": copy.fate.value,
            "refused": self.refused,
            "reason": self.reason,
            "again": copy.again,
        }


def messages_of(events: Sequence[TraceEvent], causes: Causes) -> tuple[Message, ...]:
    """Return the messages of *events*, in the order in which they left."""
    copies = sorted(match_messages(events), key=lambda copy: (_began(copy), copy.again))
    return tuple(_message(events, causes, copy) for copy in copies)


def _began(copy: Transmission) -> int:
    place = copy.ended if copy.sent is None else copy.sent
    assert place is not None, "a message was seen to leave or to end"
    return place


def _message(events: Sequence[TraceEvent], causes: Causes, copy: Transmission) -> Message:
    refusal, reason = None, ""
    if copy.ended is not None and copy.fate is Fate.DROPPED:
        reason = events[copy.ended].fields["reason"]
    elif copy.ended is not None and (refusal := causes.refusal(copy.ended)) is not None:
        reason = why_refused(events[refusal].fields)
    identity = events[_began(copy)].fields.get("id")
    return Message(copy, identity, refused=refusal is not None, reason=text(reason, 200))


TEXT_LENGTH_MAX = 2000
_WORD = re.compile(r"[^\s,;:()\"]*[^\s,;:()\".]")
"""A name or a number, without a trailing full stop."""

RESULTS: Mapping[str, tuple[str, ...]] = {
    "Prepare": ("promised",),
    "Accept": ("accepted",),
    "Decided": ("learned",),
    "CatchUp": ("caught up",),
    "SnapshotPart": ("caught up",),
    "IAmAt": ("founded", "forgot", "rejoined", "waiting"),
}
"""The immediate effects of a message that explain its arrival."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Violation:
    """A violation at *place*: its *name*, *link* and text, and what the text mentions."""

    place: int
    name: str
    link: int | None
    text: str
    servers: tuple[str, ...]
    proposals: tuple[str, ...]

    def plain(self) -> dict[str, object]:
        """Return it as JSON data."""
        return plain_fields(self)


def violation_at(place: int, event: TraceEvent, past: ClusterState) -> Violation:
    """Parse the ``violated`` *event* at *place*."""
    fields = event.fields
    explanation = str(fields["explanation"])[:TEXT_LENGTH_MAX]
    said = fields.get("text") or explanation
    words = set(_WORD.findall(explanation))
    return Violation(
        place=place,
        name=text(fields["name"], 60),
        link=fields["link"],
        text=text(said, TEXT_LENGTH_MAX),
        servers=tuple(uid for uid in past.uids if uid in words),
        proposals=tuple(sorted(words.intersection(past.ballots.numbers(fields["link"])))),
    )


VIOLATIONS_MAX = 1000
"""Maximum violations listed. Each is reported only once per link anyway."""


class PlainExplanation(TypedDict):
    """An explanation as JSON data."""

    said: list[str]
    why: list[list[str] | None]
    rules: dict[str, dict[str, object]]
    messages: list[dict[str, object]]
    decisions: list[dict[str, object]]
    proposals: list[dict[str, object]]
    violations: list[dict[str, object]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Explanation:
    """
    The explanation of a trace.

    For each event, a sentence (*said*) and the rule that decided it, if any (*why*); the *rules*
    cited; and all *messages*, *decisions*, *proposals* and *violations*.
    """

    said: tuple[str, ...]
    why: tuple[Why | None, ...]
    rules: tuple[Rule, ...]
    messages: tuple[Message, ...]
    decisions: tuple[Decision, ...]
    proposals: tuple[Proposal, ...]
    violations: tuple[Violation, ...]

    def plain(self) -> PlainExplanation:
        """Return the explanation as JSON data."""
        return {
            "said": list(self.said),
            "why": [None if one is None else list(one) for one in self.why],
            "rules": {rule.id: rule.plain() for rule in self.rules},
            "messages": [message.plain() for message in self.messages],
            "decisions": [decision.plain() for decision in self.decisions],
            "proposals": [proposal.plain() for proposal in self.proposals],
            "violations": [violation.plain() for violation in self.violations],
        }


def explain(events: Sequence[TraceEvent]) -> Explanation:
    """
    Explain *events*, those of one trace, in their order.

    They were checked against the schema: :func:`multipaxos.trace.check_event`.
    """
    causes, past = Causes(events), ClusterState(events)
    reasons: list[Why | None] = []
    proposals: list[Proposal] = []
    for place, event in enumerate(events):
        reasons.append(why(EventContext(event, place, past, causes)))
        take(past, event, place)
        if past.last_asked is not None and past.last_asked.asked == place:
            proposals.append(proposal_of(past, past.last_asked))
    for place, event in enumerate(events):
        if event.kind == "delivered" and (result := _result(causes, place)) is not None:
            reasons[place] = reasons[result]
    used = dict.fromkeys(reason[0] for reason in reasons if reason is not None)
    broken = [place for place, event in enumerate(events) if event.kind == "violated"]
    return Explanation(
        said=tuple(_sentence(event, past.uids) for event in events),
        why=tuple(reasons),
        rules=_rules(past, used),
        messages=messages_of(events, causes),
        decisions=tuple(Decision(choice, past.voters(choice.link)) for choice in past.choices),
        proposals=tuple(proposals),
        violations=tuple(violation_at(at, events[at], past) for at in broken[:VIOLATIONS_MAX]),
    )


def _sentence(event: TraceEvent, servers: Sequence[str]) -> str:
    """Describe *event*. A violation begins with what goes wrong, not with an invariant's name."""
    said = sentence(event, servers)
    name = str(event.fields["name"]) if event.kind == "violated" else ""
    if name not in HARMS or not said.startswith(name):
        return said
    return clipped(HARMS[name].capitalize() + said.removeprefix(name), SENTENCE_LENGTH_MAX)


def _rules(past: ClusterState, used: Iterable[str]) -> tuple[Rule, ...]:
    rules = dict(RULES)
    if past.bug is not None:
        of_bug = rule_of_bug(past.bug)
        rules[of_bug.id] = of_bug
    return tuple(rules[rule] for rule in used)


def _result(causes: Causes, place: int) -> int | None:
    """Return the place of the visible result of the message that arrived at *place*."""
    message = causes.events[place].fields["message"]
    for effect in causes.effects(place):
        event = causes.events[effect]
        is_about_it = event.fields.get("proposal_id") in (None, message.get("proposal_id"))
        if is_about_it and event.kind in RESULTS.get(message["type"], ()):
            return effect
    return causes.refusal(place)
