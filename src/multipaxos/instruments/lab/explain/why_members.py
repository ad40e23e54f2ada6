"""Explain membership, the founding of a chain, and the detection of lost votes."""

from collections.abc import Mapping
from typing import Any

from multipaxos.instruments.lab.explain.moment import Moment, Why
from multipaxos.instruments.words.values import (
    founders_in_words,
    joined,
    name,
    number,
    text,
)

ONCE = "That is how programs did it before the chain named its members."


def why_members(now: Moment) -> Why:
    """Explain who votes from now on, and why."""
    charter: Any = now.fields["charter"]
    voters = sorted(member["uid"] for member in charter["members"] if member["birth"])
    expected = [member["uid"] for member in charter["members"] if not member["birth"]]
    first, size = charter["since"] + 1, now.quorums.size
    if now.server.members is None and now.fields["instance"] > first:
        said = f"{now.who} finds the members in the state so far."
    elif charter["since"] == 0:
        said = f"Link 0 names them: they founded the chain. {now.who} knows it now."
    else:
        said = (
            f"Link {charter['since']} has changed the members, and {now.who} has learned it. That "
            f"counts from link {first} on."
        )
    wait = (
        f" {joined(expected)} will vote after catching up, when a link names it."
        if expected
        else ""
    )
    return "members", (
        f"{said} Voting there: {joined(voters)}. A quorum is {size} of {len(voters)}.{wait} "
        "Nobody can vote on a link without having learned those before, so "
        "all its voters know the same members."
    )


def why_waiting(now: Moment) -> Why:
    """Explain for whom, or for what, a server waits."""
    waits_for = now.fields["waits_for"]
    if not now.past.quorums.tells_members:
        return "waiting", (
            f"{now.who} has no memory, so it asks the others where they are, and waits for "
            f"{joined(waits_for)}. With the word of a quorum, itself not counted, it knows how far "
            f"it can have voted before; until then it votes on nothing. {ONCE}"
        )
    if waits_for:
        return "waiting", (
            f"{now.who} knows no chain, so it asks the others, and waits for {joined(waits_for)}. "
            "If one knows a chain, that is the one to join. If all have answered and nobody does, "
            "there is none, and they found it. Until then it votes on nothing."
        )
    if now.server.members is not None:
        return "members", (
            f"{now.who} {text(now.fields['text'])}. Who votes, the chain decides, and no server by "
            f"itself: {joined(now.server.members)} do. {now.who} has no vote, and learns what they "
            "decide."
        )
    return "founded", (
        f"{now.who} {text(now.fields['text'])}. There must be one chain only, so it votes on "
        "nothing before that is clear."
    )


def why_founded(now: Moment) -> Why:
    """Explain why servers may begin a chain."""
    founders = founders_in_words(now.fields)
    if not now.past.quorums.tells_members:
        return "founded", (
            f"{founders} have no memory, that is a quorum, and nobody who answered has any: no "
            "chain can have been decided that all of them forgot. They found a new one; its link 0 "
            f"gives it a name and says who may vote from the beginning. {ONCE}"
        )
    return "founded", (
        f"{founders} are all servers that are configured, and none of them knows a chain: so there "
        "is none. They found one. Its link 0 names them, and needs the votes of all: if one of "
        "them loses its memory now, the others still know what they voted for, and it cannot begin "
        "another chain with them."
    )


def why_rejoined(now: Moment) -> Why:
    """Explain from which link on a server votes."""
    first = now.fields["votes_from"]
    if now.past.quorums.tells_members:
        return "rejoined", (
            f"Link {first - 1} names {now.who} as it is now, in this life. Had an earlier life "
            f"voted on a link beyond, it would have known link {first - 1} before, which names "
            f"this one. So {now.who} has forgotten no vote from link {first} on, and votes there."
        )
    highest = max(0, first - 2)
    return "rejoined", (
        f"A quorum has answered; none of them can have voted beyond link {highest}. Had "
        f"{now.who} voted on a link, the one before was decided by a quorum, which shares a server "
        f"with those that answered: so it voted on link {highest + 1} at most. It votes from link "
        f"{first} on, and helps to decide nothing below. {ONCE}"
    )


def why_forgot(now: Moment) -> Why:
    """Explain how an older copy of a disk was noticed."""
    witness, voted = name(now.fields["witness"]), now.fields["voted"]
    return "forgot", (
        f"{witness} has heard a vote of {now.who} on link {voted}, and there is none on its disk: "
        f"that is an older copy. {now.who} could take that vote back without knowing. So it counts "
        "as a server that lost its memory: it begins a new life, and asks for a link that names it."
    )


def why_differs(now: Moment) -> Why:
    """Explain what it means that states differ."""
    others = joined(now.fields["others"])
    return "differs", (
        f"{now.who} and {others} have applied the same links and have different states. That "
        "cannot be, if they run the same program on sound machines. Whoever differs from a quorum "
        "stops."
    )


# --------------------------------------------------------------------------- questions and answers


def why_asked_where(now: Moment) -> Why:
    """Explain a position request or its reply."""
    message, receiver = now.fields["message"], name(now.fields["receiver"])
    if message["type"] == "IAmAt":
        return _why_told_where(now, message, receiver)
    if now.server.members is not None:
        return "forgot", (
            f"{now.who} asks {receiver} where it is, and what it has heard of {now.who}: after a "
            "start it must know whether a vote is missing on its disk; otherwise, that others "
            "still answer."
        )
    return "waiting", (
        f"{now.who} asks {receiver} where it is. Without memory of its votes, or without a "
        "chain, it must know first whether there is one."
    )


def _why_told_where(now: Moment, message: Mapping[str, Any], receiver: str) -> Why:
    at = message["may_have_voted_on"]
    if message["newborn"]:
        return "waiting", (
            f"{now.who} knows no chain either and says so: if nobody does, they may found one."
        )
    if not message.get("release"):
        return "waiting", (
            f"{now.who} says how far it may have voted: to link {at}. The answer names the life of "
            f"{receiver} that asked, so an old one cannot mislead it."
        )
    heard = message["heard"]
    lacks = (
        f"It has heard no vote of {receiver}, so it misses none on that disk."
        if heard is None
        else f"The newest vote of {receiver} that it has heard is {number(heard[1])} on link "
        f"{heard[0]}: if the disk of {receiver} ends before that, it is an older copy."
    )
    return "forgot", (
        f"{now.who} says that it is at link {at}. {lacks} The answer names the life of {receiver} "
        "that asked, so an old one cannot mislead it."
    )


def why_question_arrived(now: Moment) -> Why:
    """Explain the arrival of a position request."""
    sender = name(now.fields["sender"])
    return "waiting", (
        f"{sender} asks where {now.who} is: it has just started, knows no chain yet, or has heard "
        "of too few for a while. Anybody answers, at once and as it is: no vote depends on it."
    )


def why_answer_arrived(now: Moment) -> Why:
    """Explain an answer that decides nothing."""
    return "waiting", (
        f"{name(now.fields['sender'])} says where it is. That alone does not tell {now.who} what "
        "to do: it needs the word of others, too, given to its present life, or has decided "
        "already."
    )


# --------------------------------------------------------------------------------- being named


def why_asks_to_be_named(now: Moment) -> Why:
    """Explain a newcomer's request, which goes to all members."""
    return "rejoined", (
        f"The chain expects {now.who}, or knows an earlier life of it. {now.who} has caught up, "
        f"and asks {name(now.fields['receiver'])}, as all members, for a link that names it as it "
        "is now. From the next link on it votes."
    )


def why_naming_arrived(now: Moment) -> Why:
    """Explain what a member does with that request."""
    sender = name(now.fields["sender"])
    return "rejoined", (
        f"{sender} wants to be named. {now.who} proposes that like a client's request, unless "
        f"{sender} is still far behind: then it is helped first. However many members propose it, "
        "it is done once."
    )
