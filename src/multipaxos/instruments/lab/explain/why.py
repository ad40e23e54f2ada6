"""Explain each event: the rule that decided it, and how it applies."""

from collections.abc import Callable, Mapping
from functools import partial
from inspect import getdoc
from typing import TypeAlias

from multipaxos.composition import MESSAGES
from multipaxos.instruments.invariants.names import (
    ACCEPTED_WITHIN_PROMISE,
    AGREEMENT,
    APPLIED_ONCE,
    LINEARIZABLE,
    NOTHING_ENDS_EARLY,
    ONE_READER,
    ONE_VALUE_PER_NUMBER,
    PROGRESS,
    PROMISE_KEPT,
    QUORUMS_INTERSECT,
    RESOLVED_MEANS_CHOSEN,
    SAVED_BEFORE_SENT,
    VALUE_IS_SAFE,
)
from multipaxos.instruments.lab.explain.bug_rules import say_what_breaks
from multipaxos.instruments.lab.explain.context import EventContext, Why
from multipaxos.instruments.lab.explain.rules import by_id
from multipaxos.instruments.lab.explain.topics import (
    learning,
    leases,
    members,
    network,
    pipelining,
    processes,
    rounds,
    saving,
    timers,
    votes,
)
from multipaxos.trace.words.values import PARAGRAPH_LENGTH_MAX, clipped, name, text

RULES = by_id(
    votes.RULES,
    rounds.RULES,
    learning.RULES,
    leases.RULES,
    members.RULES,
    processes.RULES,
    pipelining.RULES,
)
"""Every rule that can explain an event, by id."""

Explainer: TypeAlias = Callable[[EventContext], Why | None]


def why(now: EventContext) -> Why | None:
    """Return the rule and the paragraph for one event; None where no rule decides anything."""
    explain = _BY_KIND.get(now.event.kind)
    found = None if explain is None else explain(now)
    if found is None:
        return None
    rule, paragraph = say_what_breaks(now.past.bug, *found)
    return rule, clipped(paragraph, PARAGRAPH_LENGTH_MAX)


def _why_message(explainers: Mapping[str, Explainer], now: EventContext) -> Why | None:
    """Explain a message; if it is not among the *explainers*, by its docstring."""
    kind = now.fields["message"]["type"]
    if kind in explainers:
        return explainers[kind](now)
    purpose = getdoc(MESSAGES[kind]) if kind in MESSAGES else "It comes from a user's strategy."
    first_line = (purpose or "").partition("\n")[0].replace("*", "")
    said = f"{text(kind, 60)} is not a message of Paxos itself. {text(first_line, 400)}"
    return "refuse-no-strategy", said


def _why_other_chain(now: EventContext) -> Why:
    return "refuse-other-chain", (
        f"{now.who} got a message about another chain and says which one it keeps. If a majority "
        f"says so, {name(now.fields['receiver'])} stops: it has the wrong chain."
    )


def _why_datagram(now: EventContext) -> Why:
    return "network", (
        f"{now.who} got an invalid message and ignores it: {text(now.fields['reason'], 200)}."
    )


def _why_violated(now: EventContext) -> Why:
    at = "" if now.fields["link"] is None else f" in link {now.fields['link']}"
    return _RULES_OF_INVARIANTS.get(now.fields["name"], "chosen"), (
        f"{text(now.fields['name'], 60)} does not hold{at}: "
        f"{text(now.fields['explanation'], 1000)}. This cannot happen if every rule is kept: look "
        "for the earlier event that broke one."
    )


_RULES_OF_INVARIANTS: Mapping[str, str] = {
    AGREEMENT: "chosen",
    ONE_VALUE_PER_NUMBER: "prepare",
    PROMISE_KEPT: "refuse-promised",
    VALUE_IS_SAFE: "bound-choice",
    ACCEPTED_WITHIN_PROMISE: "accept",
    QUORUMS_INTERSECT: "count-promise",
    RESOLVED_MEANS_CHOSEN: "resolved-by-counting",
    SAVED_BEFORE_SENT: "save-before-send",
    APPLIED_ONCE: "answer",
    ONE_READER: "lease-began",
    LINEARIZABLE: "local-read",
    PROGRESS: "retransmission",
    NOTHING_ENDS_EARLY: "chains-time",
}
"""The rule that should have kept each invariant."""

_SENT: Mapping[str, Explainer] = {
    "Prepare": rounds.why_prepare,
    "Accept": rounds.why_accept,
    "Promise": saving.why_vote_sent,
    "Accepted": saving.why_vote_sent,
    "Nack": saving.why_nack_sent,
    "AcceptEarly": pipelining.why_proposed_early,
    "AcceptedEarly": pipelining.why_early_vote_sent,
    "Probe": pipelining.why_probe,
    "Probed": pipelining.why_probe,
    "Sync": network.why_greeting,
    "CatchUp": network.why_help,
    "Decided": network.why_help,
    "SnapshotPart": network.why_help,
    "OtherChain": _why_other_chain,
    "Forward": network.why_forward,
    "Answered": network.why_read_answered,
    "WhereAreYou": members.why_asked_where,
    "IAmAt": members.why_asked_where,
}

_DELIVERED: Mapping[str, Explainer] = {
    "Prepare": network.why_nothing_came,
    "Accept": network.why_nothing_came,
    "Decided": network.why_known_already,
    "CatchUp": network.why_known_already,
    "SnapshotPart": network.why_part_arrived,
    "Forward": network.why_forward_arrived,
    "Answered": network.why_read_result_arrived,
    "WhereAreYou": members.why_question_arrived,
    "IAmAt": members.why_answer_arrived,
    "OtherChain": processes.why_other_chain_arrived,
    "Promise": rounds.why_promise_arrived,
    "Accepted": rounds.why_acceptance_arrived,
    "Nack": rounds.why_nack_arrived,
    "AcceptEarly": pipelining.why_proposed_early,
    "AcceptedEarly": pipelining.why_early_vote_sent,
    "Probe": pipelining.why_probe,
    "Probed": pipelining.why_probe,
    "Sync": network.why_greeting_arrived,
}
"""Default explanations of arrivals that have no visible effect; see Causes."""

_BY_KIND: Mapping[str, Explainer] = {
    "sent": partial(_why_message, _SENT),
    "delivered": partial(_why_message, _DELIVERED),
    "dropped": network.why_dropped,
    "duplicated": network.why_duplicated,
    "wires": network.why_wires,
    "datagram refused": _why_datagram,
    "promised": votes.why_promised,
    "accepted": votes.why_accepted,
    "accepted early": pipelining.why_accepted_early,
    "refused": votes.why_refused,
    "saved": saving.why_saved,
    "chosen": learning.why_chosen,
    "resolved": learning.why_resolved,
    "learned": learning.why_learned,
    "caught up": learning.why_caught_up,
    "called": learning.why_called,
    "answered": learning.why_answered,
    "returned": learning.why_returned,
    "round lost": rounds.why_round_lost,
    "takeover": rounds.why_takeover,
    "forwarded": leases.why_forwarded,
    "lease began": leases.why_lease_began,
    "lease ended": leases.why_lease_ended,
    "foreign lease": leases.why_foreign_lease,
    "timer set": timers.why_timer_set,
    "timer cancelled": timers.why_timer_cancelled,
    "timer fired": timers.why_timer_fired,
    "waiting": members.why_waiting,
    "founded": members.why_founded,
    "rejoined": members.why_rejoined,
    "members": members.why_members,
    "forgot": members.why_forgot,
    "differs": members.why_differs,
    "started": processes.why_started,
    "stopped": processes.why_stopped,
    "halted": processes.why_halted,
    "crashed": processes.why_crashed,
    "wiped": processes.why_wiped,
    "paused": processes.why_paused,
    "resumed": processes.why_resumed,
    "clock rate": processes.why_clock,
    "disk": processes.why_disk,
    "violated": _why_violated,
}
