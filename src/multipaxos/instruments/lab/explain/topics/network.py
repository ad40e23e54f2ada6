"""What the network did, and why that does no harm; how servers keep each other up to date."""

from collections.abc import Sequence

from multipaxos.instruments.lab.explain.context import EventContext, Why
from multipaxos.trace.words.events import PAIRS_MAX
from multipaxos.trace.words.messages import is_to_be_named, label
from multipaxos.trace.words.values import joined, name, number, text


def why_dropped(now: EventContext) -> Why:
    """Explain a loss: its cause, and why nothing depends on the message."""
    message = now.fields["message"]
    sender, receiver = now.ends
    match now.fields["reason"]:
        case "partition":
            cause = f"Nothing passes from {sender} to {receiver} now: there is a partition"
        case "receiver is down":
            cause = f"{receiver} is down when it arrives"
        case "lost":
            cause = "The network loses it"
        case reason:
            cause = f"The reason: {text(reason, 100)}"
    return "network", f"{label(message)} of {sender} never reaches {receiver}. {cause}. {_so(now)}"


def _so(now: EventContext) -> str:
    message, (sender, receiver) = now.fields["message"], now.ends
    match message["type"]:
        case "Prepare" | "Accept":
            return (
                f"{sender} needs a quorum, not {receiver}: if enough others answer, nothing is "
                "missing; if not, it asks again."
            )
        case "Promise":
            return (
                f"{sender} still keeps its promise. {receiver} needs a quorum of promises, from "
                "any servers, and asks again if it gets none."
            )
        case "Accepted":
            return (
                f"{sender} has accepted {number(message['proposal_id'])} anyway, and that "
                f"counts: what is chosen depends on the disks. {receiver} just does not know it "
                "yet."
            )
        case "Nack":
            return (
                f"Refusals only save time: {receiver} notices anyway when its round gets no quorum."
            )
        case _:
            return "It is sent again, or its content is learned another way."


def why_duplicated(now: EventContext) -> Why:
    """Explain why a second copy does no harm."""
    receiver = name(now.fields["receiver"])
    return "network", (
        f"The network makes a second copy of {label(now.fields['message'])} for {receiver}. A "
        "repeated request gets the same answer, and a repeated answer counts once: servers "
        "are counted, not messages."
    )


def why_datagram_refused(now: EventContext) -> Why:
    """Explain why an invalid message does no harm."""
    return "network", (
        f"{now.who} got an invalid message and ignores it: {text(now.fields['reason'], 200)}."
    )


def why_wires(now: EventContext) -> Why:
    """Explain what a partition allows, and what it does not."""
    blocked = {(one, other) for one, other in now.fields["blocked"][:PAIRS_MAX] if one != other}
    if not blocked:
        return "network", (
            "All servers can reach each other again. Lost requests are repeated, and lagging "
            "servers catch up."
        )
    quorums = now.past.quorums.of(now.past.newest_link)
    voters = sorted(quorums.acceptors)
    able = [uid for uid in voters if _reached(voters, uid, blocked) >= quorums.size]
    if not able:
        progress = "No server has two-way contact with a quorum: no new round can finish"
    else:
        verb = "is" if len(able) == 1 else "are"
        progress = (
            f"{joined(able)} {verb} in two-way contact with a quorum, and can finish rounds; "
            "nobody else can"
            if len(able) < len(voters)
            else "All still have two-way contact with a quorum"
        )
    return "network", (
        f"Some messages are blocked from now on. {progress}. Two quorums always share a server, so "
        "no two sides can decide differently."
    )


def _reached(voters: Sequence[str], uid: str, blocked: set[tuple[str, str]]) -> int:
    return sum(not {(uid, other), (other, uid)} & blocked for other in voters)


def why_sync_sent(now: EventContext) -> Why:
    """Explain a greeting that is sent."""
    receiver, link = name(now.fields["receiver"]), now.fields["instance"]
    if now.fields["message"]["votes_from"] > link:
        return "rejoined", (
            f"{now.who} must sit out the links below {now.fields['message']['votes_from']} and "
            f"tells {receiver} so: an idle server closes them, with no-ops if necessary."
        )
    if now.fields["message"].get("digest"):
        return "differs", (
            f"{now.who} sends {receiver} a digest of its state, which {receiver} compares with its "
            "own for the same link: equal links must give equal states."
        )
    cause = now.cause
    if cause is not None and cause.kind == "timer fired" and cause.fields["timer"] == "tell":
        return "brevity", (
            f"{now.who} tells {receiver} that it is at link {link}, and under which number link "
            f"{link - 1} was decided. If {receiver} has accepted that one, it knows the link now, "
            "without being sent the value again."
        )
    return "sync", (
        f"{now.who} says where it is: at link {link}. If it is behind, {receiver} helps; if it is "
        f"ahead, {receiver} asks for help. So nobody stays behind for long, whatever was lost."
    )


def why_sync_arrived(now: EventContext) -> Why:
    """Explain what the receiver learns from a greeting."""
    sender, theirs, ours = name(now.fields["sender"]), now.fields["instance"], now.server.link
    if ours is None:
        where = f"{sender} is at link {theirs}"
    elif theirs < ours:
        where = (
            f"{sender} is at link {theirs} and so behind {now.who}, at link {ours}: it is helped"
        )
    elif theirs > ours:
        where = (
            f"{sender} is at link {theirs}, ahead of {now.who}, at link {ours}, which asks for help"
        )
    else:
        where = f"{sender} and {now.who} are both at link {ours}: nobody needs help"
    return "sync", f"{where}."


def why_help(now: EventContext) -> Why:
    """Explain help that is sent to a server that is behind."""
    receiver = name(now.fields["receiver"])
    cause = now.cause_message
    shown = "shown that it is behind" if cause is None else f"sent {label(cause)}, and so is behind"
    return "help", (
        f"{receiver} has {shown}. {now.who} tells it what was decided: one round trip, and it "
        "takes part again."
    )


def why_forward_sent(now: EventContext) -> Why:
    """Explain a request on its way to the master, or of a newcomer to the members."""
    sender, receiver = now.ends
    if is_to_be_named(now.fields["message"]):
        return "rejoined", (
            f"The chain expects {sender}, or knows an earlier life of it. {sender} asks {receiver} "
            "and the other members for a link to name its current life. They propose that once it "
            "has caught up, and it is done only once. From the next link on it votes."
        )
    lasts = f"the lease of {receiver} runs" if now.past.has_leases else f"it is {receiver}'s turn"
    return "forward", (
        f"{sender} may not propose while {lasts}, and forwards its clients' requests. {receiver} "
        f"queues them as if they were its own, and adds none twice. {sender} sends them again "
        "until they are in the chain, and then answers its clients itself."
    )


def why_answered_sent(now: EventContext) -> Why:
    """Explain the result of a read that another server's client asked for."""
    message, (sender, receiver) = now.fields["message"], now.ends
    return "local-read", (
        f"{sender} is master. Its lease still ran after it had read the value, and no link was in "
        f"flight: so the result, as of link {message['link']}, is the newest there was. {receiver} "
        "hands it to its client."
    )


def why_nothing_came(now: EventContext) -> Why:
    """Explain a request that has no visible effect."""
    kind = name(now.fields["message"]["type"])
    return "network", (
        f"{now.who} received the {kind}, but this trace shows no effect: the server stopped first, "
        "or its next events are not in the trace."
    )


def why_known_already(now: EventContext) -> Why:
    """Explain a message whose content the receiver already knows."""
    return "help", (
        f"{now.who} already knows the links that {name(now.fields['sender'])} sent: it "
        "asked twice, or found out in between. A link is applied once."
    )


def why_snapshot_part_arrived(_now: EventContext) -> Why:
    """Explain a part of a snapshot."""
    return "help", (
        "A state too large for one message is sent in parts, which the lagging server requests one "
        "by one. It installs the state only when it has them all."
    )


why_catch_up_sent = why_decided_sent = why_snapshot_part_sent = why_help
why_catch_up_arrived = why_decided_arrived = why_known_already
why_prepare_arrived = why_accept_arrived = why_nothing_came
