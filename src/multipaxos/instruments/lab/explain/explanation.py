"""Explains a whole trace for the browser UI: its events, messages, decisions and violations."""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import TypedDict

from multipaxos.instruments.diagram.index import CausalIndex
from multipaxos.instruments.diagram.matching import Fate, Transmission, match_messages
from multipaxos.instruments.invariants.names import AGREEMENT, CONSEQUENCES, ONE_READER
from multipaxos.instruments.lab.explain.bug_rules import bug_as_rule
from multipaxos.instruments.lab.explain.context import EventContext, RuleExplanation
from multipaxos.instruments.lab.explain.dispatch import RULES, explain_event
from multipaxos.instruments.lab.explain.quorum_overlap import (
    Decision,
    Proposal,
    explain_proposal,
    fields_to_json,
)
from multipaxos.instruments.lab.explain.rules import Rule
from multipaxos.instruments.lab.explain.state import ClusterState
from multipaxos.instruments.lab.explain.state_updates import apply_event
from multipaxos.trace import TraceEvent
from multipaxos.trace.descriptions.events import event_sentence, why_refused
from multipaxos.trace.descriptions.messages import message_label
from multipaxos.trace.descriptions.values import SENTENCE_LENGTH_MAX, safe_text, truncate


@dataclass(frozen=True, slots=True)
class ExplainedMessage:
    """One copy of a message: its *transmission*, its *id*, and whether and why it was refused."""

    transmission: Transmission
    id: int | None
    refused: bool
    reason: str

    def plain(self) -> dict[str, object]:
        """Return the message as JSON data."""
        transmission = self.transmission
        message = transmission.message
        name = message["type"]
        if name == "Sync":  # A server's periodic report of its log position.
            label = f"Sync, at link {transmission.instance}"
        else:
            label = message_label(message)
        return {
            "id": self.id,
            "sender": transmission.sender,
            "receiver": transmission.receiver,
            "kind": name,
            "proposal": message.get("proposal_id"),
            "link": transmission.instance,
            "text": label,
            "sent": transmission.sent,  # The index of the event that sent it.
            "ended": transmission.ended,  # The index of its delivery or loss.
            "fate": transmission.fate.value,
            "refused": self.refused,
            "reason": self.reason,
            "again": transmission.again,  # Whether this copy is a duplicate.
        }


def explain_messages(
    events: Sequence[TraceEvent], causes: CausalIndex
) -> tuple[ExplainedMessage, ...]:
    """Return the messages of *events*, in the order in which they were sent."""
    transmissions = sorted(
        match_messages(events),
        key=lambda transmission: (_first_event_index(transmission), transmission.again),
    )
    return tuple(_explain_message(events, causes, transmission) for transmission in transmissions)


def _first_event_index(transmission: Transmission) -> int:
    event_index = transmission.ended if transmission.sent is None else transmission.sent
    assert event_index is not None, "the trace has the message's sending or its arrival"
    return event_index


def _explain_message(
    events: Sequence[TraceEvent], causes: CausalIndex, transmission: Transmission
) -> ExplainedMessage:
    refusal = None
    reason = ""
    if transmission.ended is not None:
        if transmission.fate is Fate.DROPPED:
            reason = events[transmission.ended].fields["reason"]
        else:
            refusal = causes.refusal_index(transmission.ended)
            if refusal is not None:
                reason = why_refused(events[refusal].fields)
    message_id = events[_first_event_index(transmission)].fields.get("id")
    reason = safe_text(reason, length_max=200)
    return ExplainedMessage(transmission, message_id, refused=refusal is not None, reason=reason)


TEXT_LENGTH_MAX = 2000
_WORD = re.compile(r"[^\s,;:()\"]*[^\s,;:()\".]")
"""A name or a number, without a trailing full stop."""

RESULT_KINDS_BY_MESSAGE: Mapping[str, tuple[str, ...]] = {
    "Prepare": ("promised",),
    "Accept": ("accepted",),
    "Decided": ("learned",),
    "CatchUp": ("caught up",),
    "SnapshotPart": ("caught up",),
    # From its peers' log positions, a starting server may bootstrap the cluster ("founded"), or
    # detect that its own disk was rolled back ("forgot").
    "IAmAt": ("founded", "forgot", "rejoined", "waiting"),
}
"""The immediate effects of a message that explain its arrival."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ExplainedViolation:
    """A violation at the event index *place*, with the servers and proposals in its *text*."""

    place: int
    name: str
    link: int | None
    text: str
    servers: tuple[str, ...]
    proposals: tuple[str, ...]

    def plain(self) -> dict[str, object]:
        """Return the violation as JSON data."""
        return fields_to_json(self)


def parse_violation(
    event_index: int, event: TraceEvent, cluster: ClusterState
) -> ExplainedViolation:
    """Parse the ``violated`` *event* at *event_index*."""
    fields = event.fields
    explanation = str(fields["explanation"])[:TEXT_LENGTH_MAX]
    description = fields.get("text") or explanation
    words = set(_WORD.findall(explanation))
    return ExplainedViolation(
        place=event_index,
        name=safe_text(fields["name"], length_max=60),
        link=fields["link"],
        text=safe_text(description, TEXT_LENGTH_MAX),
        servers=tuple(uid for uid in cluster.uids if uid in words),
        proposals=tuple(sorted(words.intersection(cluster.ballots.proposal_ids(fields["link"])))),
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

    For each event, a sentence (*said*) and the protocol rule that caused it, if any (*why*); the
    *rules* cited; and all *messages*, *decisions*, *proposals* and *violations*.
    """

    said: tuple[str, ...]
    why: tuple[RuleExplanation | None, ...]
    rules: tuple[Rule, ...]
    messages: tuple[ExplainedMessage, ...]
    decisions: tuple[Decision, ...]
    proposals: tuple[Proposal, ...]
    violations: tuple[ExplainedViolation, ...]

    def plain(self) -> PlainExplanation:
        """Return the explanation as JSON data."""
        return {
            "said": list(self.said),
            "why": [None if reason is None else list(reason) for reason in self.why],
            "rules": {rule.id: rule.plain() for rule in self.rules},
            "messages": [message.plain() for message in self.messages],
            "decisions": [decision.plain() for decision in self.decisions],
            "proposals": [proposal.plain() for proposal in self.proposals],
            "violations": [violation.plain() for violation in self.violations],
        }


def explain(events: Sequence[TraceEvent]) -> Explanation:
    """
    Explain the *events* of one trace, in their order.

    The caller must have validated them with :func:`multipaxos.trace.check_event`.
    """
    causes = CausalIndex(events)
    cluster = ClusterState(events)
    reasons: list[RuleExplanation | None] = []
    proposals: list[Proposal] = []
    for event_index, event in enumerate(events):
        reasons.append(explain_event(EventContext(event, event_index, cluster, causes)))
        apply_event(cluster, event, event_index)
        ballot = cluster.last_proposed_ballot
        if ballot is not None and ballot.first_accept_index == event_index:
            proposals.append(explain_proposal(cluster, ballot))
    # A delivery with a visible result shares the explanation of that result.
    for event_index, event in enumerate(events):
        if event.kind == "delivered":
            result_index = _result_event_index(causes, event_index)
            if result_index is not None:
                reasons[event_index] = reasons[result_index]
    cited_rule_ids = dict.fromkeys(rule_id for rule_id, _ in filter(None, reasons))
    violation_indexes = [index for index, event in enumerate(events) if event.kind == "violated"]
    return Explanation(
        said=tuple(_event_sentence(event, cluster.uids) for event in events),
        why=tuple(reasons),
        rules=_cited_rules(cluster, cited_rule_ids),
        messages=explain_messages(events, causes),
        decisions=tuple(
            Decision(choice, cluster.voters(choice.link)) for choice in cluster.choices
        ),
        proposals=tuple(proposals),
        violations=tuple(
            parse_violation(index, events[index], cluster)
            for index in violation_indexes[:VIOLATIONS_MAX]
        ),
    )


def _event_sentence(event: TraceEvent, servers: Sequence[str]) -> str:
    """Describe *event*. A violation begins with what goes wrong, not with an invariant's name."""
    description = event_sentence(event, servers)
    name = str(event.fields["name"]) if event.kind == "violated" else ""
    if name not in CONSEQUENCES or not description.startswith(name):
        return description
    details = description.removeprefix(name)
    return truncate(_consequence(name, details).capitalize() + details, SENTENCE_LENGTH_MAX)


def _consequence(invariant: str, details: str) -> str:
    """Say what has gone wrong. Two invariants also break in a way other than their usual one."""
    if invariant == AGREEMENT and " resolved " in details:
        return "a server learns another value than the chosen one"
    if invariant == ONE_READER and "outlived" in details:
        return "a server loses track of its lease"
    return CONSEQUENCES[invariant]


def _cited_rules(cluster: ClusterState, cited_rule_ids: Iterable[str]) -> tuple[Rule, ...]:
    rules = dict(RULES)
    if cluster.bug is not None:  # A deliberately injected bug.
        bug_rule = bug_as_rule(cluster.bug)
        rules[bug_rule.id] = bug_rule
    return tuple(rules[rule] for rule in cited_rule_ids)


def _result_event_index(causes: CausalIndex, event_index: int) -> int | None:
    """Return the index of the visible result of the message that arrived at *event_index*."""
    message = causes.events[event_index].fields["message"]
    for effect in causes.effects(event_index):
        event = causes.events[effect]
        is_same_proposal = event.fields.get("proposal_id") in (None, message.get("proposal_id"))
        if is_same_proposal and event.kind in RESULT_KINDS_BY_MESSAGE.get(message["type"], ()):
            return effect
    return causes.refusal_index(event_index)
