"""A whole trace explained: its events, messages, decisions and violations."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TypedDict

from multipaxos.instruments.diagram.index import Causes
from multipaxos.instruments.diagram.matching import Fate, Transmission, match_messages
from multipaxos.instruments.invariants.names import HARMS
from multipaxos.instruments.lab.explain.ballots import Ballot
from multipaxos.instruments.lab.explain.bug_rules import rule_of_bug
from multipaxos.instruments.lab.explain.context import EventContext, Why
from multipaxos.instruments.lab.explain.folding import take
from multipaxos.instruments.lab.explain.lens import Record, decision_of, proposal_of
from multipaxos.instruments.lab.explain.rules import Rule
from multipaxos.instruments.lab.explain.state import ClusterState
from multipaxos.instruments.lab.explain.why import RULES, why
from multipaxos.trace import TraceEvent
from multipaxos.trace.words.events import sentence, why_refused
from multipaxos.trace.words.messages import label
from multipaxos.trace.words.values import SENTENCE_LENGTH_MAX, clipped, text

VIOLATIONS_MAX = 1000
"""Maximum violations listed. Each is reported only once per link anyway."""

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


class PlainExplanation(TypedDict):
    """An explanation as JSON data."""

    said: list[str]
    why: list[list[str] | None]
    rules: dict[str, dict[str, object]]
    messages: list[Record]
    decisions: list[Record]
    proposals: list[Record]
    violations: list[Record]


@dataclass(frozen=True, slots=True, kw_only=True)
class Explanation:
    """
    The explanation of a trace.

    For each event, a sentence (*said*) and the rule that decided it, if any (*why*); the *rules*
    cited; and all *messages*, *decisions*, *proposals* and *violations*, as JSON data.
    """

    said: tuple[str, ...]
    why: tuple[Why | None, ...]
    rules: tuple[Rule, ...]
    messages: tuple[Record, ...]
    decisions: tuple[Record, ...]
    proposals: tuple[Record, ...]
    violations: tuple[Record, ...]

    def plain(self) -> PlainExplanation:
        """Return the explanation as JSON data."""
        return {
            "said": list(self.said),
            "why": [None if one is None else list(one) for one in self.why],
            "rules": {rule.id: rule.plain() for rule in self.rules},
            "messages": list(self.messages),
            "decisions": list(self.decisions),
            "proposals": list(self.proposals),
            "violations": list(self.violations),
        }


def explain(events: Sequence[TraceEvent]) -> Explanation:
    """
    Explain *events*, those of one trace, in their order.

    They were checked against the schema: :func:`multipaxos.trace.check_event`.
    """
    causes, past = Causes(events), ClusterState(events)
    reasons: list[Why | None] = []
    proposals: list[Record] = []
    for place, event in enumerate(events):
        reasons.append(why(EventContext(event, place, past, causes)))
        ballot = _ballot_of(past, event)
        is_new = ballot is not None and ballot.asked is None
        take(past, event, place)
        if ballot is not None and is_new and ballot.asked == place:
            proposals.append(proposal_of(past, ballot))
    for place, event in enumerate(events):
        if event.kind == "delivered" and (result := _result(causes, place)) is not None:
            reasons[place] = reasons[result]
    used = dict.fromkeys(reason[0] for reason in reasons if reason is not None)
    copies = sorted(match_messages(events), key=lambda copy: (_began(copy), copy.again))
    return Explanation(
        said=tuple(_sentence(event, past.uids) for event in events),
        why=tuple(reasons),
        rules=_rules(past, used),
        messages=tuple(_message(events, causes, copy) for copy in copies),
        decisions=tuple(decision_of(past, choice) for choice in past.choices),
        proposals=tuple(proposals),
        violations=tuple(_violations(past, events)),
    )


def _sentence(event: TraceEvent, servers: Sequence[str]) -> str:
    """Describe *event*. A violation begins with what goes wrong, not with an invariant's name."""
    said = sentence(event, servers)
    name = str(event.fields["name"]) if event.kind == "violated" else ""
    if name not in HARMS or not said.startswith(name):
        return said
    return clipped(HARMS[name].capitalize() + said.removeprefix(name), SENTENCE_LENGTH_MAX)


def _began(copy: Transmission) -> int:
    place = copy.ended if copy.sent is None else copy.sent
    assert place is not None, "a message was seen to leave or to end"
    return place


def _message(events: Sequence[TraceEvent], causes: Causes, copy: Transmission) -> Record:
    """Describe one *copy* of a message: its way, and why it was lost or refused, if it was."""
    refusal, reason, kind = None, "", copy.message["type"]
    if copy.ended is not None and copy.fate is Fate.DROPPED:
        reason = events[copy.ended].fields["reason"]
    elif copy.ended is not None and (refusal := causes.refusal(copy.ended)) is not None:
        reason = why_refused(events[refusal].fields)
    return {
        "id": events[_began(copy)].fields.get("id"),
        "sender": copy.sender,
        "receiver": copy.receiver,
        "kind": kind,
        "proposal": copy.message.get("proposal_id"),
        "link": copy.instance,
        "text": f"Sync, at link {copy.instance}" if kind == "Sync" else label(copy.message),
        "sent": copy.sent,
        "ended": copy.ended,
        "fate": copy.fate.value,
        "refused": refusal is not None,
        "reason": text(reason, 200),
        "again": copy.again,
    }


def _violations(past: ClusterState, events: Sequence[TraceEvent]) -> Iterator[Record]:
    """Yield each violation, with the servers and the proposals that its text mentions."""
    broken = [(place, each.fields) for place, each in enumerate(events) if each.kind == "violated"]
    for place, fields in broken[:VIOLATIONS_MAX]:
        explanation = fields["explanation"][:TEXT_LENGTH_MAX]
        words = set(_WORD.findall(explanation))
        yield {
            "event": place,
            "name": text(fields["name"], 60),
            "link": fields["link"],
            "text": text(fields.get("text") or explanation, TEXT_LENGTH_MAX),
            "servers": [uid for uid in past.uids if uid in words],
            "proposals": sorted(words.intersection(past.ballots.numbers(fields["link"]))),
        }


def _rules(past: ClusterState, used: Iterable[str]) -> tuple[Rule, ...]:
    rules = dict(RULES)
    if past.bug is not None:
        of_bug = rule_of_bug(past.bug)
        rules[of_bug.id] = of_bug
    return tuple(rules[rule] for rule in used)


def _ballot_of(past: ClusterState, event: TraceEvent) -> Ballot | None:
    """Return the proposal that *event* may be the first Accept of."""
    fields = event.fields
    if event.kind == "accepted":
        return past.ballots.of(fields["instance"], fields["proposal_id"])
    if event.kind in ("sent", "delivered", "dropped"):
        message = fields["message"]
        if isinstance(message, dict) and message["type"] == "Accept":
            return past.ballots.of(fields["instance"], message["proposal_id"])
    return None


def _result(causes: Causes, place: int) -> int | None:
    """Return the place of the visible result of the message that arrived at *place*."""
    message = causes.events[place].fields["message"]
    for effect in causes.effects(place):
        event = causes.events[effect]
        is_about_it = event.fields.get("proposal_id") in (None, message.get("proposal_id"))
        if is_about_it and event.kind in RESULTS.get(message["type"], ()):
            return effect
    return causes.refusal(place)
