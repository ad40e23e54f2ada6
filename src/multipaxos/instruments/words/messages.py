"""Describes messages: as a brief label, a full label or a sentence."""

from collections.abc import Callable, Mapping
from typing import Any

from multipaxos.instruments.words.values import (
    BRIEF_VALUE_MAX,
    acceptance,
    brief,
    clipped,
    counted,
    name,
    number,
    request_name,
    value,
)
from multipaxos.trace import quoted
from multipaxos.trace.text import NOTHING, links_in_words, message_content, message_name

LABEL_LENGTH_MAX = 120


def label(message: Mapping[str, Any]) -> str:
    """Return *message* in the words of the paper: ``Accept 2.A "x"``."""
    gap = " " if message["type"] in ("Accept", "Accepted") else ", "
    words = (message_name(message), message_content(message, value))
    return clipped(gap.join(filter(None, words)), LABEL_LENGTH_MAX)


def brief_label(message: Mapping[str, Any]) -> str:
    """Return a compact label for *message*: ``Promise 3.C has 2.A "x"``."""
    said = message_name(message)
    match message["type"]:
        case "Promise" if message["accepted_id"] == NOTHING:
            said += " nothing"
        case "Promise":
            said += f" has {number(message['accepted_id'])} {brief(message['accepted_value'])}"
        case "Nack":
            said += f": {message_content(message)}"
        case "CatchUp":
            said += f" {quoted(message['snapshot']['value'], length_max=BRIEF_VALUE_MAX)}"
        case "SnapshotPart" | "FetchPart":
            said += f" {message['number']}"
        case "Answered":
            said += f" {quoted(message['result'], length_max=BRIEF_VALUE_MAX)}"
        case "IAmAt":
            pass
        case _:
            said += f" {message_content(message, brief)}"
    return said.rstrip()


def told(fields: Mapping[str, Any]) -> str:
    """Describe the message in *fields* in one sentence."""
    message = fields["message"]
    says = _SAYS.get(str(message["type"]))
    sender, receiver, link = name(fields["sender"]), name(fields["receiver"]), fields["instance"]
    if says is None:
        return f"{sender} sends {label(message)} to {receiver}."
    return says(sender, receiver, link, message)


def is_to_be_named(message: Mapping[str, Any]) -> bool:
    """Return whether the ``Forward`` *message* asks to make its sender a member."""
    return any(update["command"][:2] == ["MULTIPAXOS", "NAME"] for update in message["updates"])


def _links(message: Mapping[str, Any]) -> str:
    return links_in_words([decided["number"] for decided in message["links"]])


def _prepare(sender: str, receiver: str, link: int, message: Mapping[str, Any]) -> str:
    return f"{sender} asks {receiver} to promise {number(message['proposal_id'])} for link {link}."


def _promise(sender: str, receiver: str, link: int, message: Mapping[str, Any]) -> str:
    accepted = acceptance(message["accepted_id"], message["accepted_value"])
    return (
        f"{sender} tells {receiver} that it promises {number(message['proposal_id'])} for link "
        f"{link}, and that it has accepted {accepted}."
    )


def _accept(sender: str, receiver: str, link: int, message: Mapping[str, Any]) -> str:
    return (
        f"{sender} asks {receiver} to accept {value(message['value'])} under "
        f"{number(message['proposal_id'])} for link {link}."
    )


def _accepted(sender: str, receiver: str, link: int, message: Mapping[str, Any]) -> str:
    what = "" if message["value"] is None else f" with {value(message['value'])}"
    return (
        f"{sender} tells {receiver} that it has accepted {number(message['proposal_id'])}{what} "
        f"for link {link}."
    )


def _nack(sender: str, receiver: str, link: int, message: Mapping[str, Any]) -> str:
    return (
        f"{sender} tells {receiver} that it refuses {number(message['proposal_id'])} for link "
        f"{link}: it has promised {number(message['promised_id'])}."
    )


def _sync(sender: str, receiver: str, link: int, message: Mapping[str, Any]) -> str:
    waits = message["votes_from"]
    sits_out = f", and votes on no link below {waits}" if waits > link else ""
    digest = message.get("digest")
    sums = f", and a digest of its state before link {digest[0]}" if digest else ""
    return f"{sender} tells {receiver} that it is at link {link}{sits_out}{sums}."


def _catch_up(sender: str, receiver: str, link: int, _message: Mapping[str, Any]) -> str:
    return f"{sender} tells {receiver} the state after all links below {link}."


def _decided(sender: str, receiver: str, _link: int, message: Mapping[str, Any]) -> str:
    return f"{sender} tells {receiver} what was decided: {_links(message)}."


def _part(sender: str, receiver: str, _link: int, message: Mapping[str, Any]) -> str:
    return (
        f"{sender} sends {receiver} part {message['number']} of the state before link "
        f"{message['at']}."
    )


def _fetch(sender: str, receiver: str, _link: int, message: Mapping[str, Any]) -> str:
    return (
        f"{sender} asks {receiver} for part {message['number']} of the state before link "
        f"{message['at']}."
    )


def _other_chain(sender: str, receiver: str, _link: int, _message: Mapping[str, Any]) -> str:
    return f"{sender} tells {receiver} that it keeps another chain."


def _forward(sender: str, receiver: str, _link: int, message: Mapping[str, Any]) -> str:
    if is_to_be_named(message):
        return f"{sender} asks {receiver} for a link that names it a member."
    requests = counted(len(message["updates"]), "request")
    return f"{sender} hands {requests} of its clients on to {receiver}."


def _answered(sender: str, receiver: str, _link: int, message: Mapping[str, Any]) -> str:
    return (
        f"{sender} tells {receiver} the result of its read {request_name(message['request_id'])}, "
        f"as of link {message['link']}."
    )


def _where(sender: str, receiver: str, _link: int, _message: Mapping[str, Any]) -> str:
    return f"{sender} asks {receiver} at which link it is."


def _i_am_at(sender: str, receiver: str, _link: int, message: Mapping[str, Any]) -> str:
    if message["newborn"]:
        return f"{sender} tells {receiver} that it is new, too."
    at = message["may_have_voted_on"]
    if not message.get("release"):
        return f"{sender} tells {receiver} that it may have voted on links up to {at}."
    heard = message["heard"]
    if heard is None:
        return f"{sender} tells {receiver} that it is at link {at}, and has heard no vote of it."
    return (
        f"{sender} tells {receiver} that it is at link {at}, and that the newest vote that it has "
        f"heard of {receiver} is {number(heard[1])} on link {heard[0]}."
    )


_SAYS: Mapping[str, Callable[[str, str, int, Mapping[str, Any]], str]] = {
    "Prepare": _prepare,
    "Promise": _promise,
    "Accept": _accept,
    "Accepted": _accepted,
    "Nack": _nack,
    "Sync": _sync,
    "CatchUp": _catch_up,
    "Decided": _decided,
    "SnapshotPart": _part,
    "FetchPart": _fetch,
    "OtherChain": _other_chain,
    "Forward": _forward,
    "Answered": _answered,
    "WhereAreYou": _where,
    "IAmAt": _i_am_at,
}
