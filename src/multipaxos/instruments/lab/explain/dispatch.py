"""
Finds the function that explains a trace event: which protocol rule decided it, and how.

The function is looked up by name in the modules of ``topics``: ``why_round_lost`` for the kind
``round lost``, and ``why_catch_up_sent`` or ``why_catch_up_arrived`` for the message CatchUp. A
timer or a reason for refusal may have its own: ``why_backoff_set``, ``why_refused_too_far``. The
browser UI (the ``lab`` package) shows the explanations.
"""

from collections.abc import Callable, Mapping
from inspect import getdoc

from multipaxos.chain.messages import snake_name
from multipaxos.composition import MESSAGES
from multipaxos.instruments.lab.explain.bug_rules import add_bug_notice, bug_as_rule
from multipaxos.instruments.lab.explain.context import EventContext, RuleExplanation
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
from multipaxos.trace.descriptions.values import PARAGRAPH_LENGTH_MAX, safe_text, truncate

TOPICS = (votes, rounds, learning, leases, members, processes, pipelining, network, saving, timers)

_ALL_RULES: list[Rule] = [rule for topic in TOPICS for rule in getattr(topic, "RULES", ())]
RULES: Mapping[str, Rule] = {rule.id: rule for rule in _ALL_RULES}
"""Every rule that can explain an event, by id."""
assert len(RULES) == len(_ALL_RULES), "two rules have one id"

EXPLAINERS: Mapping[str, Callable[[EventContext], RuleExplanation | None]] = {
    name.removeprefix("why_"): explainer
    for topic in TOPICS
    for name, explainer in vars(topic).items()
    if name.startswith("why_")
}


def explain_event(context: EventContext) -> RuleExplanation | None:
    """Return the rule and the paragraph for one event; None where no rule decides anything."""
    explanation = _dispatch(context)
    if explanation is None:
        return None
    injected_bug = context.cluster.bug
    rule, paragraph = add_bug_notice(injected_bug, *explanation)
    return rule, truncate(paragraph, PARAGRAPH_LENGTH_MAX)


def _dispatch(context: EventContext) -> RuleExplanation | None:
    match context.event.kind:
        case "sent":
            return _explain_message(context, "sent")
        case "delivered":
            # If the delivery has a visible effect, the effect's explanation replaces this later.
            return _explain_message(context, "arrived", "sent")
        case "violated":
            return _explain_violation(context)
        case "refused":
            names = [f"refused {context.fields['reason']}"]
        case "timer set" | "timer fired" as kind:
            names = [kind.replace("timer", context.fields["timer"]), kind]
        case kind:
            names = [kind] if kind in KINDS else []
    explainers = (EXPLAINERS.get(name.replace(" ", "_")) for name in names)
    return next((explain(context) for explain in explainers if explain), None)


def _explain_message(context: EventContext, *suffixes: str) -> RuleExplanation | None:
    """Explain a message by the first of *suffixes* that has an explainer, else by its docstring."""
    kind = context.fields["message"]["type"]
    # MESSAGES has the built-in types. Others come from a user's strategy (protocol mixin).
    message_class = MESSAGES.get(kind)
    purpose: str | None = "It comes from a user's strategy."
    if message_class:
        for suffix in suffixes:
            explain = EXPLAINERS.get(f"{snake_name(message_class)}_{suffix}")
            if explain:
                return explain(context)
        purpose = getdoc(message_class)
    first_line = (purpose or "").partition("\n")[0].replace("*", "")
    name = safe_text(kind, length_max=60)
    summary = safe_text(first_line, length_max=400)
    paragraph = f"{name} is not a message of Paxos itself. {summary}"
    return "refuse-no-strategy", paragraph  # The rule that a mixin may define its own messages.


def _explain_violation(context: EventContext) -> RuleExplanation:
    """Cite the injected bug, or else the first rule that protects the invariant."""
    fields = context.fields
    if context.cluster.bug:
        rule = bug_as_rule(context.cluster.bug)
    else:
        protecting_rules = (rule for rule in RULES.values() if rule.invariant == fields["name"])
        rule = next(protecting_rules, RULES["chosen"])
    link_clause = "" if fields["link"] is None else f" in link {fields['link']}"
    invariant = safe_text(fields["name"], length_max=60)
    explanation = safe_text(fields["explanation"], length_max=1000)
    return rule.id, (
        f"{invariant} does not hold{link_clause}: "
        f"{explanation}. This cannot happen if every rule is kept: look "
        "for the earlier event that broke one."
    )
