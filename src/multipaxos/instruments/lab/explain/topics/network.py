"""Explain trace events about network faults, forwarded requests, and catching up."""

from collections.abc import Sequence

from multipaxos.instruments.lab.explain.context import EventContext, RuleExplanation
from multipaxos.trace.descriptions.events import PAIRS_MAX
from multipaxos.trace.descriptions.messages import is_admission_request, message_label
from multipaxos.trace.descriptions.values import format_name, format_proposal, join_names, safe_text


def why_dropped(context: EventContext) -> RuleExplanation:
    """Explain a loss: its cause, and why nothing depends on the message."""
    message = context.fields["message"]
    sender, receiver = context.sender_and_receiver
    match context.fields["reason"]:
        case "partition":
            cause = f"Nothing passes from {sender} to {receiver} now: there is a partition"
        case "receiver is down":
            cause = f"{receiver} is down when it arrives"
        case "lost":
            cause = "The network loses it"
        case reason:
            cause = f"The reason: {safe_text(reason, 100)}"
    return "network", (
        f"{message_label(message)} of {sender} never reaches {receiver}. {cause}. "
        f"{_explain_loss_is_harmless(context)}"
    )


def _explain_loss_is_harmless(context: EventContext) -> str:
    message = context.fields["message"]
    sender, receiver = context.sender_and_receiver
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
                f"{sender} has accepted {format_proposal(message['proposal_id'])} anyway, and that "
                f"counts: what is chosen depends on the disks. {receiver} just does not know it "
                "yet."
            )
        case "Nack":
            return (
                f"Refusals only save time: {receiver} notices anyway when its round gets no quorum."
            )
        case _:
            return "It is sent again, or its content is learned another way."


def why_duplicated(context: EventContext) -> RuleExplanation:
    """Explain why a second copy does no harm."""
    receiver = format_name(context.fields["receiver"])
    return "network", (
        f"The network makes a second copy of {message_label(context.fields['message'])} for "
        f"{receiver}. A repeated request gets the same answer, and a repeated answer counts once: "
        "servers are counted, not messages."
    )


def why_datagram_refused(context: EventContext) -> RuleExplanation:
    """Explain why an invalid message does no harm."""
    return "network", (
        f"{context.server_name} got an invalid message and ignores it: "
        f"{safe_text(context.fields['reason'], 200)}."
    )


def why_wires(context: EventContext) -> RuleExplanation:
    """Explain a ``wires`` event: a partition begins, changes or heals."""
    blocked = {
        (sender, receiver)
        for sender, receiver in context.fields["blocked"][:PAIRS_MAX]
        if sender != receiver
    }
    if not blocked:
        return "network", (
            "All servers can reach each other again. Lost requests are repeated, and lagging "
            "servers catch up."
        )
    quorums = context.cluster.quorums.for_link(context.cluster.newest_link)
    voters = sorted(quorums.acceptors)
    quorum_connected = [
        uid for uid in voters if _count_reachable(voters, uid, blocked) >= quorums.size
    ]
    if not quorum_connected:
        progress = "No server has two-way contact with a quorum: no new round can finish"
    elif len(quorum_connected) < len(voters):
        verb = "is" if len(quorum_connected) == 1 else "are"
        progress = (
            f"{join_names(quorum_connected)} {verb} in two-way contact with a quorum, and can "
            "finish rounds; nobody else can"
        )
    else:
        progress = "All still have two-way contact with a quorum"
    return "network", (
        f"Some messages are blocked from now on. {progress}. Two quorums always share a server, so "
        "no two sides can decide differently."
    )


def _count_reachable(voters: Sequence[str], uid: str, blocked: set[tuple[str, str]]) -> int:
    return sum((uid, other) not in blocked and (other, uid) not in blocked for other in voters)


def why_sync_sent(context: EventContext) -> RuleExplanation:
    """Explain a Sync message, in which a server reports its current link."""
    receiver = format_name(context.fields["receiver"])
    link = context.fields["instance"]
    if context.fields["message"]["votes_from"] > link:  # The sender may not vote yet.
        return "rejoined", (
            f"{context.server_name} must sit out the links below "
            f"{context.fields['message']['votes_from']} and tells {receiver} so: an idle server "
            "closes them, with no-ops if necessary."
        )
    if context.fields["message"].get("digest"):
        return "differs", (
            f"{context.server_name} sends {receiver} a digest of its state, which {receiver} "
            "compares with its own for the same link: equal links must give equal states."
        )
    cause = context.trigger
    # The timer "tell" announces a decision. Under the rule "brevity", only one server counts the
    # acceptances (the distinguished learner).
    if cause is not None and cause.kind == "timer fired" and cause.fields["timer"] == "tell":
        return "brevity", (
            f"{context.server_name} tells {receiver} that it is at link {link}, and under which "
            f"number link {link - 1} was decided. If {receiver} has accepted that one, it knows "
            "the link now, without being sent the value again."
        )
    return "sync", (
        f"{context.server_name} says where it is: at link {link}. If it is behind, {receiver} "
        f"helps; if it is ahead, {receiver} asks for help. So nobody stays behind for long, "
        "whatever was lost."
    )


def why_sync_arrived(context: EventContext) -> RuleExplanation:
    """Explain what the receiver learns from a Sync message."""
    sender = format_name(context.fields["sender"])
    sender_link = context.fields["instance"]
    receiver_link = context.server.link
    if receiver_link is None:
        comparison = f"{sender} is at link {sender_link}"
    elif sender_link < receiver_link:
        comparison = (
            f"{sender} is at link {sender_link} and so behind {context.server_name}, at link "
            f"{receiver_link}: it is helped"
        )
    elif sender_link > receiver_link:
        comparison = (
            f"{sender} is at link {sender_link}, ahead of {context.server_name}, at link "
            f"{receiver_link}, which asks for help"
        )
    else:
        comparison = (
            f"{sender} and {context.server_name} are both at link {receiver_link}: nobody needs "
            "help"
        )
    return "sync", f"{comparison}."


def explain_catch_up_sent(context: EventContext) -> RuleExplanation:
    """Explain the links or snapshot sent to a lagging server."""
    receiver = format_name(context.fields["receiver"])
    cause = context.trigger_message
    if cause is None:
        evidence = "shown that it is behind"
    else:
        evidence = f"sent {message_label(cause)}, and so is behind"
    return "help", (
        f"{receiver} has {evidence}. {context.server_name} tells it what was decided: one round "
        "trip, and it takes part again."
    )


def why_forward_sent(context: EventContext) -> RuleExplanation:
    """Explain a request forwarded to the master, or a new incarnation's request for admission."""
    sender, receiver = context.sender_and_receiver
    if is_admission_request(context.fields["message"]):
        return "rejoined", (
            f"The chain expects {sender}, or knows an earlier life of it. {sender} asks {receiver} "
            "and the other members for a link to name its current life. They propose that once it "
            "has caught up, and it is done only once. From the next link on it votes."
        )
    if context.cluster.has_leases:
        condition = f"the lease of {receiver} runs"
    else:
        condition = f"it is {receiver}'s turn"
    return "forward", (
        f"{sender} may not propose while {condition}, and forwards its clients' requests. "
        f"{receiver} queues them as if they were its own, and adds none twice. {sender} sends them "
        "again until they are in the chain, and then answers its clients itself."
    )


def why_answered_sent(context: EventContext) -> RuleExplanation:
    """Explain the result of a read that another server's client asked for."""
    message = context.fields["message"]
    sender, receiver = context.sender_and_receiver
    return "local-read", (
        f"{sender} is master. A quorum's vouches or its lease have ruled out a rival, and no link "
        f"in flight changes the value: so the result, as of link {message['link']}, is the newest "
        f"there was. {receiver} hands it to its client."
    )


def explain_no_effect(context: EventContext) -> RuleExplanation:
    """Explain a request that has no visible effect."""
    kind = format_name(context.fields["message"]["type"])
    return "network", (
        f"{context.server_name} received the {kind}, but this trace shows no effect: the server "
        "stopped first, or its next events are not in the trace."
    )


def explain_redundant_catch_up(context: EventContext) -> RuleExplanation:
    """Explain a message whose content the receiver already knows."""
    return "help", (
        f"{context.server_name} already knows the links that "
        f"{format_name(context.fields['sender'])} sent: it asked twice, or found out in between. A "
        "link is applied once."
    )


def why_snapshot_part_arrived(_context: EventContext) -> RuleExplanation:
    """Explain a snapshot chunk."""
    return "help", (
        "A state too large for one message is sent in parts, which the lagging server requests one "
        "by one. It installs the state only when it has them all."
    )


why_catch_up_sent = why_decided_sent = why_snapshot_part_sent = explain_catch_up_sent
why_catch_up_arrived = why_decided_arrived = explain_redundant_catch_up
why_prepare_arrived = why_accept_arrived = explain_no_effect
