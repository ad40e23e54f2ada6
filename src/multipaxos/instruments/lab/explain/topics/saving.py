"""
Explain trace events about saves to disk, and the messages that must wait for them.

Here, a "life" lasts from a server's start to its crash.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from multipaxos.chain.replicated_value import MASTERS_NUMBER
from multipaxos.instruments.lab.explain.ballots import parse_proposal_id
from multipaxos.instruments.lab.explain.bug_rules import RULE_BROKEN_MARKER
from multipaxos.instruments.lab.explain.context import EventContext, RuleExplanation
from multipaxos.trace import TraceEvent
from multipaxos.trace.descriptions.values import (
    NO_PROPOSAL,
    describe_acceptance,
    describe_link_range,
    format_name,
    format_proposal,
    join_names,
)

TYPES_NEEDING_SAVE = ("Prepare", "Promise", "Accept", "Accepted")
"""Messages that reveal the sender's state, and so must wait for the save."""


def why_saved(context: EventContext) -> RuleExplanation:
    """Explain a save: what is new in it, what waits for it, what did not wait."""
    changes = _describe_changes(context)
    # The messages that the server sent while it handled the same input.
    sent_before, sent_after = map(_message_types, context.sibling_events("sent"))
    waiting = [kind for kind in sent_after if kind in TYPES_NEEDING_SAVE]
    paragraph = (
        f"{context.server_name} saves what this event changed: "
        f"{changes}.{_describe_lowered_promise(context)}"
    )
    if waiting:
        paragraph += (
            f" Only then may its {join_names(waiting)} leave: after a crash it must still know "
            "what it told the others."
        )
    if "Accept" not in sent_before:
        return "save-before-send", paragraph
    return "early-send", (
        f"{paragraph} Its Accept was sent first: it says what {context.server_name} wants, not "
        "what it has accepted, and its number can stand for no other value in a later life."
    )


def _message_types(sent: Sequence[TraceEvent]) -> list[str]:
    return list(dict.fromkeys(event.fields["message"]["type"] for event in sent))


def _describe_changes(context: EventContext) -> str:
    fields = context.fields
    last_save = context.server.last_save
    link = fields["instance"]
    is_new_link = last_save is None or last_save["instance"] != link
    changes = []
    decided = [entry["number"] for entry in fields["decided"]]
    if decided:
        changes.append(f"the decided {describe_link_range(decided)}")
    elif is_new_link and last_save is not None:
        changes.append(f"that it is at link {link}")
    if last_save is None or is_new_link:
        had_accepted = NO_PROPOSAL
        had_promised = NO_PROPOSAL
    else:
        had_accepted = last_save["accepted"]
        had_promised = last_save["promised"]
    if fields["accepted"] == NO_PROPOSAL and had_accepted != NO_PROPOSAL:
        changes.append(f"that it has forgotten its acceptance of {format_proposal(had_accepted)}")
    elif fields["accepted"] != had_accepted:
        changes.append(
            f"its acceptance of {describe_acceptance(fields['accepted'], fields['value'])}"
        )
    elif fields["promised"] != had_promised:
        changes.append(f"its promise of {format_proposal(fields['promised'])}")
    if fields["votes_from"] > link:
        changes.append(f"that it votes from link {fields['votes_from']} on")
    return " and ".join(changes) or "its place in the chain"


def _describe_lowered_promise(context: EventContext) -> str:
    last_save = context.server.last_save
    fields = context.fields
    if last_save is None or last_save["instance"] != fields["instance"]:
        return ""
    if parse_proposal_id(fields["promised"]) >= parse_proposal_id(last_save["promised"]):
        return ""
    return (
        f" Its disk had {format_proposal(last_save['promised'])} promised before, and a promise is "
        f"never taken back. {RULE_BROKEN_MARKER}"
    )


def explain_vote_sent(context: EventContext) -> RuleExplanation:
    """Explain why an acceptor may send its vote."""
    message = context.fields["message"]
    receiver = format_name(context.fields["receiver"])
    proposal = format_proposal(message["proposal_id"])
    durability_note = _describe_durability(context, message)
    # With a distinguished learner (the rule "brevity"), an acceptance omits its value.
    if message["type"] == "Accepted" and message["value"] is None:
        if parse_proposal_id(message["proposal_id"]).uid == context.fields["sender"]:
            return "brevity", (
                f"{context.server_name} sends {receiver} its own vote for {proposal}, because a "
                f"client waits there. {receiver} adds its own, and need not wait to be told the "
                f"decision. {durability_note}"
            )
        return "brevity", (
            f"{context.server_name} tells {receiver}, which proposed {proposal}, and nobody else, "
            f"that it has accepted it. It leaves the value out: {receiver} knows what {proposal} "
            f"stands for. {durability_note}"
        )
    vote_kind = "promise" if message["type"] == "Promise" else "acceptance"
    paragraph = f"{context.server_name} tells {receiver} of its {vote_kind} of {proposal}"
    if vote_kind == "acceptance":
        paragraph += ": every server counts for itself what is chosen"
    return "save-before-send", f"{paragraph}. {durability_note}"


why_promise_sent = why_accepted_sent = explain_vote_sent


def describe_unsaved_promise(context: EventContext) -> str:
    """Return a warning if a request uses a proposal number that its sender has not saved."""
    message = context.fields["message"]
    number = parse_proposal_id(message["proposal_id"]).number
    if number == MASTERS_NUMBER and context.cluster.reserves_master_number:
        return ""  # The leader's reserved proposal number needs no promise.
    paragraph = _describe_durability(context, message)
    return f" {paragraph}" if RULE_BROKEN_MARKER in paragraph else ""


def _describe_durability(context: EventContext, message: Mapping[str, Any]) -> str:
    last_save = context.server.last_save
    link = context.fields["instance"]
    vote_kind = "accepted" if message["type"] == "Accepted" else "promised"
    proposal = format_proposal(message["proposal_id"])
    if last_save is None and not context.server.is_fully_traced:
        return "This trace does not show what is on its disk."
    if last_save is None or last_save["instance"] < link:
        on_disk = "nothing of this link"
    elif last_save["instance"] > link or (
        parse_proposal_id(last_save[vote_kind]) >= parse_proposal_id(message["proposal_id"])
    ):
        return (
            f"Its disk already records {proposal} as {vote_kind}, so a crash cannot take it back."
        )
    else:
        on_disk = f"only that it {vote_kind} {format_proposal(last_save[vote_kind])}"
    return (
        f"Its disk records {on_disk}: after a crash it would have forgotten what it says here. "
        f"{RULE_BROKEN_MARKER}"
    )


def why_nack_sent(context: EventContext) -> RuleExplanation:
    """Explain a Nack."""
    message = context.fields["message"]
    receiver = format_name(context.fields["receiver"])
    return "nack", (
        f"{context.server_name} tells {receiver} that it refuses "
        f"{format_proposal(message['proposal_id'])}, and why: it has promised "
        f"{format_proposal(message['promised_id'])}. Silence would be as safe; the answer spares "
        f"{receiver} a wait, and tells it which number to go above."
    )
