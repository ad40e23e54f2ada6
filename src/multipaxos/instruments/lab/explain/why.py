"""
Explain each event: the rule that decided it, and how it applies.

The function for an event is found among the topics by its name: ``why_round_lost`` for the kind
``round lost``, and ``why_catch_up_sent`` or ``why_catch_up_arrived`` for the message CatchUp. A
timer or a reason for refusal may have its own: ``why_backoff_set``, ``why_refused_too_far``.
"""

from collections.abc import Callable, Mapping
from inspect import getdoc

from multipaxos.chain.messages import snake_name
from multipaxos.composition import MESSAGES
from multipaxos.instruments.lab.explain.bug_rules import rule_of_bug, say_what_breaks
from multipaxos.instruments.lab.explain.context import EventContext, Why
from multipaxos.instruments.lab.explain.rules import Rule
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
from multipaxos.trace import KINDS
from multipaxos.trace.words.values import PARAGRAPH_LENGTH_MAX, clipped, text

TOPICS = (votes, rounds, learning, leases, members, processes, pipelining, network, saving, timers)

_LISTED: list[Rule] = [rule for topic in TOPICS for rule in getattr(topic, "RULES", ())]
RULES: Mapping[str, Rule] = {rule.id: rule for rule in _LISTED}
"""Every rule that can explain an event, by id."""
assert len(RULES) == len(_LISTED), "two rules have one id"

EXPLAINERS: Mapping[str, Callable[[EventContext], Why | None]] = {
    name.removeprefix("why_"): explainer
    for topic in TOPICS
    for name, explainer in vars(topic).items()
    if name.startswith("why_")
}


def why(now: EventContext) -> Why | None:
    """Return the rule and the paragraph for one event; None where no rule decides anything."""
    found = _why(now)
    if found is None:
        return None
    rule, paragraph = say_what_breaks(now.past.bug, *found)
    return rule, clipped(paragraph, PARAGRAPH_LENGTH_MAX)


def _why(now: EventContext) -> Why | None:
    match now.event.kind:
        case "sent":
            return _why_message(now, "sent")
        case "delivered":
            # An arrival with a visible effect is explained by that instead.
            return _why_message(now, "arrived", "sent")
        case "violated":
            return _why_violated(now)
        case "refused":
            names = [f"refused {now.fields['reason']}"]
        case "timer set" | "timer fired" as kind:
            names = [kind.replace("timer", now.fields["timer"]), kind]
        case kind:
            names = [kind] if kind in KINDS else []
    explainers = (EXPLAINERS.get(name.replace(" ", "_")) for name in names)
    return next((explain(now) for explain in explainers if explain), None)


def _why_message(now: EventContext, *stages: str) -> Why | None:
    """Explain a message at the first of *stages* that has an explainer, else by its docstring."""
    kind = now.fields["message"]["type"]
    known = MESSAGES.get(kind)
    for stage in stages:
        if known and (explain := EXPLAINERS.get(f"{snake_name(known)}_{stage}")):
            return explain(now)
    purpose = getdoc(known) if known else "It comes from a user's strategy."
    first_line = (purpose or "").partition("\n")[0].replace("*", "")
    said = f"{text(kind, 60)} is not a message of Paxos itself. {text(first_line, 400)}"
    return "refuse-no-strategy", said


def _why_violated(now: EventContext) -> Why:
    """Cite the bug that is switched on, or else the first rule that protects the invariant."""
    guards = (rule for rule in RULES.values() if rule.invariant == now.fields["name"])
    rule = rule_of_bug(now.past.bug) if now.past.bug else next(guards, RULES["chosen"])
    at = "" if now.fields["link"] is None else f" in link {now.fields['link']}"
    return rule.id, (
        f"{text(now.fields['name'], 60)} does not hold{at}: "
        f"{text(now.fields['explanation'], 1000)}. This cannot happen if every rule is kept: look "
        "for the earlier event that broke one."
    )
