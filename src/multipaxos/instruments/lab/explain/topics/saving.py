"""Explain saves, and the messages that wait for them."""

from collections.abc import Mapping, Sequence
from typing import Any

from multipaxos.chain.replicated_value import MASTERS_NUMBER
from multipaxos.instruments.lab.explain.ballots import rank
from multipaxos.instruments.lab.explain.bug_rules import BROKEN
from multipaxos.instruments.lab.explain.context import EventContext, Why
from multipaxos.trace import TraceEvent
from multipaxos.trace.words.values import NOTHING, acceptance, joined, links_in_words, name, number

REVEALING = ("Prepare", "Promise", "Accept", "Accepted")
"""Messages that reveal the sender's state, and so must wait for the save."""


def why_saved(now: EventContext) -> Why:
    """Explain a save: what is new in it, what waits for it, what did not wait."""
    new = _news(now)
    sent_before, sent_after = map(_types, now.siblings("sent"))
    waiting = [kind for kind in sent_after if kind in REVEALING]
    said = f"{now.who} saves what this event changed: {new}.{_taken_back(now)}"
    if waiting:
        said += (
            f" Only then may its {joined(waiting)} leave: after a crash it must still know what it "
            "told the others."
        )
    if "Accept" not in sent_before:
        return "save-before-send", said
    return "early-send", (
        f"{said} Its Accept was sent first: it says what {now.who} wants, not what it has "
        "accepted, and its number can stand for no other value in a later life."
    )


def _types(sent: Sequence[TraceEvent]) -> list[str]:
    return list(dict.fromkeys(event.fields["message"]["type"] for event in sent))


def _news(now: EventContext) -> str:
    fields, before = now.fields, now.server.disk
    link = fields["instance"]
    is_new_link = before is None or before["instance"] != link
    news = []
    decided = [one["number"] for one in fields["decided"]]
    if decided:
        news.append(f"the decided {links_in_words(decided)}")
    elif is_new_link and before is not None:
        news.append(f"that it is at link {link}")
    had_accepted = NOTHING if before is None or is_new_link else before["accepted"]
    had_promised = NOTHING if before is None or is_new_link else before["promised"]
    if fields["accepted"] != had_accepted:
        news.append(f"its acceptance of {acceptance(fields['accepted'], fields['value'])}")
    elif fields["promised"] != had_promised:
        news.append(f"its promise of {number(fields['promised'])}")
    if fields["votes_from"] > link:
        news.append(f"that it votes from link {fields['votes_from']} on")
    return " and ".join(news) or "its place in the chain"


def _taken_back(now: EventContext) -> str:
    before, fields = now.server.disk, now.fields
    if before is None or before["instance"] != fields["instance"]:
        return ""
    if rank(fields["promised"]) >= rank(before["promised"]):
        return ""
    return (
        f" Its disk had {number(before['promised'])} promised before, and a promise is never taken "
        f"back. {BROKEN}"
    )


def why_vote_leaves(now: EventContext) -> Why:
    """Explain why the answer of an acceptor may leave."""
    message, receiver = now.fields["message"], name(now.fields["receiver"])
    n = number(message["proposal_id"])
    safe = _is_on_disk(now, message)
    if message["type"] == "Accepted" and message["value"] is None:
        if rank(message["proposal_id"]).uid == now.fields["sender"]:
            return "brevity", (
                f"{now.who} sends {receiver} its own vote for {n}, because a client waits there. "
                f"{receiver} adds its own, and need not wait to be told the decision. {safe}"
            )
        return "brevity", (
            f"{now.who} tells {receiver}, which proposed {n}, and nobody else, that it has "
            f"accepted it. It leaves the value out: {receiver} knows what {n} stands for. {safe}"
        )
    what = "promise" if message["type"] == "Promise" else "acceptance"
    tells = (
        f"{now.who} tells {receiver} of its {what} of {n}"
        if what == "promise"
        else f"{now.who} tells {receiver} of its {what} of {n}: every server counts for itself "
        "what is chosen"
    )
    return "save-before-send", f"{tells}. {safe}"


why_promise_sent = why_accepted_sent = why_vote_leaves


def unsaved_promise(now: EventContext) -> str:
    """Return what is wrong if a request reveals a number that its sender may forget."""
    message = now.fields["message"]
    if rank(message["proposal_id"]).number == MASTERS_NUMBER and now.past.has_masters:
        return ""
    said = _is_on_disk(now, message)
    return f" {said}" if BROKEN in said else ""


def _is_on_disk(now: EventContext, message: Mapping[str, Any]) -> str:
    disk, link = now.server.disk, now.fields["instance"]
    what = "accepted" if message["type"] == "Accepted" else "promised"
    n = number(message["proposal_id"])
    if disk is None and not now.server.is_seen_whole:
        return "This trace does not show what is on its disk."
    if disk is None or disk["instance"] < link:
        on_disk = "nothing of this link"
    elif disk["instance"] > link or rank(disk[what]) >= rank(message["proposal_id"]):
        return f"Its disk already records {n} as {what}, so a crash cannot take it back."
    else:
        on_disk = f"only that it {what} {number(disk[what])}"
    return (
        f"Its disk records {on_disk}: after a crash it would have forgotten what it says here. "
        f"{BROKEN}"
    )


def why_nack_sent(now: EventContext) -> Why:
    """Explain a Nack."""
    message, receiver = now.fields["message"], name(now.fields["receiver"])
    return "nack", (
        f"{now.who} tells {receiver} that it refuses {number(message['proposal_id'])}, and why: it "
        f"has promised {number(message['promised_id'])}. Silence would be as safe; the answer "
        f"spares {receiver} a wait, and tells it which number to go above."
    )
