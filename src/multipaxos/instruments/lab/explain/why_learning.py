"""Explain how a link is chosen, how servers learn it, and what clients are told."""

from typing import Any

from multipaxos.instruments.lab.explain.broken import BROKEN
from multipaxos.instruments.lab.explain.choice import requests_in
from multipaxos.instruments.lab.explain.moment import Moment, Why
from multipaxos.instruments.lab.explain.past import Past
from multipaxos.instruments.words.values import (
    call,
    counted,
    joined,
    name,
    number,
    request_name,
    state,
    text,
    value,
)
from multipaxos.trace import TraceEvent


def why_chosen(now: Moment) -> Why:
    """Explain the instant of choice; a second one that differs is a disaster."""
    link, proposal_id = now.fields["instance"], now.fields["proposal_id"]
    acceptors, n = now.fields["acceptors"], number(proposal_id)
    said = (
        f"{joined(acceptors)} have {n} on their disks now: {len(acceptors)} of "
        f"{now.voters} servers. "
    )
    others = [c for c in now.past.chosen.get(link, ()) if c.value != now.fields["value"]]
    if others:
        before = others[0]
        return "chosen", (
            f"{said}But {value(before.value)} was chosen for link {link} before, under "
            f"{number(before.proposal_id)} by {joined(before.acceptors)}: two values are chosen, "
            "and that must never happen."
        )
    if not now.quorums.have_accepted(acceptors):
        return "chosen", (
            f"{said}The servers count that as a quorum, but a quorum is {now.accepting_quorum()}: "
            f"{value(now.fields['value'])} passes for chosen, and another value may still be. "
            f"{BROKEN}"
        )
    other = "No other value can be chosen for it any more"
    if now.past.bug is not None:
        other = "If all rules were kept, no other value could be chosen for it any more"
    return "chosen", (
        f"{said}That is a quorum ({now.accepting_quorum()}), so {value(now.fields['value'])} is "
        f"chosen for link {link}: {_when(now)}, whether anybody knows it or not. {other}: every "
        "later round asks a quorum, which includes one of these servers, and that one reports what "
        "it accepted."
    )


def _when(now: Moment) -> str:
    # With real servers, the votes may be older than their first mention in a trace.
    return "at this instant" if now.past.sees_all else "at this instant at the latest"


def why_resolved(now: Moment) -> Why:
    """Explain how a learner came to know a link."""
    link, n = now.fields["instance"], number(now.fields["proposal_id"])
    acceptors = now.fields["acceptors"]
    what = value(now.fields["link"])
    chosen = now.past.chosen.get(link, [])
    if chosen and all(choice.value != now.fields["link"] for choice in chosen):
        return "resolved-by-being-told", (
            f"{now.who} believes that link {link} decided {what}. But the chosen value is "
            f"{value(chosen[0].value)}, under {number(chosen[0].proposal_id)}. {BROKEN}"
        )
    if not acceptors:
        return "resolved-by-being-told", (
            f"{now.who} has accepted {n} itself and hears now that {n} decided link {link}. A "
            f"number stands for one value, so the link is what {now.who} accepted: {what}. It need "
            "not count votes, and nobody had to resend the value."
        )
    if not now.quorums.have_accepted(acceptors):
        return "resolved-by-counting", (
            f"{now.who} considers {what} chosen, because {joined(acceptors)} accepted {n}: a "
            f"quorum is {now.accepting_quorum()}. {BROKEN}"
        )
    return "resolved-by-counting", (
        f"{now.who} has the acceptances of {n} from {joined(acceptors)}: that is "
        f"{counted(len(acceptors), 'server')} of {now.voters}, a quorum. So {what} is "
        f"chosen for link {link}; {now.who} applies it and moves on to link "
        f"{link + 1}.{_was_chosen(now, link)}"
    )


def _was_chosen(now: Moment, link: int) -> str:
    chosen = now.past.chosen.get(link)
    if not chosen:
        return ""
    other = next((choice for choice in chosen if choice.value != now.fields["link"]), None)
    if other is not None:
        return f" But {value(other.value)} is chosen for it, too: two servers may disagree now."
    if not now.past.is_timed:
        return " It was chosen before."
    since = now.event.seconds - now.causes.events[chosen[0].place].seconds
    return f" It was chosen {since * 1000:.1f} ms earlier." if since > 0 else ""


def why_learned(now: Moment) -> Why:
    """Explain a link learned from another server."""
    link, told_by = now.fields["instance"], name(now.fields["told_by"])
    return "learned", (
        f"{told_by} has learned link {link} and tells {now.who}, which had not. What one server "
        f"has learned is decided, so {now.who} applies {value(now.fields['link'])} without "
        "counting votes itself."
    )


def why_caught_up(now: Moment) -> Why:
    """Explain a jump to a later link."""
    link, at = now.fields["instance"], now.server.link
    skipped = "" if at is None else f" from link {at}"
    return "caught-up", (
        f"{now.who} jumps{skipped} to link {link}: it missed the earlier ones. All of them are "
        f"decided, and their result is {state(now.fields['value'])}; what {now.who} promised or "
        "accepted in them no longer matters."
    )


# ----------------------------------------------------------------------------------------- clients


def why_called(now: Moment) -> Why:
    """Explain what becomes of a client's request."""
    request, asked = str(now.fields["request"]), call(now.fields)
    effects = [now.causes.events[place] for place in now.causes.effects(now.place)]
    kinds = {event.kind for event in effects}
    sent = {_type_of(event) for event in effects if event.kind == "sent"}
    queued = f"{now.who} queues it until it is in a link of the chain. "
    if "forwarded" in kinds:
        goes = "It must not propose now, so it forwards the request to the leader"
    elif "answered" in kinds:
        queued, goes = "", f"{now.who} can answer at once"
    elif "Prepare" in sent:
        goes = "Nothing else is in flight here, so it begins a round for it"
    elif "Accept" in sent:
        goes = "It is the master, so it asks for acceptance at once"
    else:
        goes = "It waits until this server may propose it"
    again = " This is a retry with the same id." if request in now.server.requests else ""
    return "request", (
        f"{name(now.fields['client'])} asks {now.who} for {asked}, under the id "
        f"{request_name(request)}.{again} {queued}{goes}."
    )


def _type_of(sent: TraceEvent) -> str:
    message: Any = sent.fields["message"]
    return str(message["type"])


def why_answered(now: Moment) -> Why:
    """Explain an answer that a server has for its client."""
    outcome, request = now.fields["outcome"], request_name(now.fields["request"])
    match outcome["type"]:
        case "Chosen":
            return "answer", (
                f"Link {outcome['link']} holds request {request}, or the read is as of that link. "
                f"{now.who} has applied it, so it can answer its client: nothing can undo it."
            )
        case "Refused":
            return "refused-request", (
                f"{now.who} has not proposed request {request} and will not: "
                f"{text(outcome['reason'])}."
            )
        case _:
            return "unknown", (
                f"{now.who} cannot know whether request {request} is, or will be, in the chain: "
                f"{text(outcome['reason'])}. Yes or no would be a guess."
            )


def _done(now: Moment, client: str, request: str) -> str:
    link, past = now.fields["link"], now.past
    said = f"{client} is told that request {request} is done"
    if past.sees_all and link > 0 and not past.is_decided(link):
        return f"{said}, in link {link}. But no quorum has accepted that link yet. {BROKEN}"
    told = past.called.get(str(now.fields["request"]), 0)
    if past.sees_all and link < told and not _holds(past, link, str(now.fields["request"])):
        return (
            f"{said}, as of link {link}. But a client had already seen link {told} before {client} "
            f"asked: this answer is out of date. {BROKEN}"
        )
    return f"{said}: link {link} is decided and applied. No crash and no later round can undo it."


def _holds(past: Past, link: int, request: str) -> bool:
    """Return whether *link* contains *request*, in which case the answer is not stale."""
    return any(request in requests_in(choice.value) for choice in past.chosen.get(link, ()))


def why_returned(now: Moment) -> Why:
    """Explain what a client is told."""
    client, request = name(now.fields["client"]), request_name(now.fields["request"])
    match now.fields["status"]:
        case "ok":
            return "answer", _done(now, client, request)
        case "refused":
            return "refused-request", (
                f"{client} is told that {now.who} has not proposed request {request}: "
                f"{text(now.fields['reason'])}. It may ask again, here or elsewhere."
            )
        case _:
            return "unknown", (
                f"{client} does not learn the outcome of request {request}: "
                f"{text(now.fields['reason'])}. It may be chosen already or be chosen later; "
                "unknown is not the same as failed."
            )
