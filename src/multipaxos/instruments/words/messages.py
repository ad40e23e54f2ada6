"""Describes messages: as a brief label, a full label or a sentence."""

from collections.abc import Mapping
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
from multipaxos.trace.text import NOTHING, message_content, message_name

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
    said = _predicate(fields["message"], name(fields["receiver"]), fields["instance"])
    return f"{name(fields['sender'])} {said}."


def is_to_be_named(message: Mapping[str, Any]) -> bool:
    """Return whether the ``Forward`` *message* asks to make its sender a member."""
    return any(update["command"][:2] == ["MULTIPAXOS", "NAME"] for update in message["updates"])


def _predicate(message: Mapping[str, Any], to: str, link: int) -> str:  # noqa: C901, PLR0911, PLR0912 - one case per message
    """Say what the sender of *message* does."""
    proposal, for_link = number(message.get("proposal_id")), f"for link {link}"
    match message["type"]:
        case "Prepare":
            return f"asks {to} to promise {proposal} {for_link}"
        case "Promise":
            had = acceptance(message["accepted_id"], message["accepted_value"])
            promises = f"it promises {proposal} {for_link}"
            return f"tells {to} that {promises}, and that it has accepted {had}"
        case "Accept":
            return f"asks {to} to accept {value(message['value'])} under {proposal} {for_link}"
        case "Accepted":
            what = "" if message["value"] is None else f" with {value(message['value'])}"
            return f"tells {to} that it has accepted {proposal}{what} {for_link}"
        case "Nack":
            promised = number(message["promised_id"])
            return f"tells {to} that it refuses {proposal} {for_link}: it has promised {promised}"
        case "Sync":
            return f"tells {to} that it is at link {link}{_sync_extras(message, link)}"
        case "CatchUp":
            return f"tells {to} the state after all links below {link}"
        case "Decided":
            return f"tells {to} what was decided: {message_content(message)}"
        case "SnapshotPart" | "FetchPart":
            verb = f"asks {to} for" if message["type"] == "FetchPart" else f"sends {to}"
            return f"{verb} part {message['number']} of the state before link {message['at']}"
        case "OtherChain":
            return f"tells {to} that it keeps another chain"
        case "Forward" if is_to_be_named(message):
            return f"asks {to} for a link that names it a member"
        case "Forward":
            return f"hands {counted(len(message['updates']), 'request')} of its clients on to {to}"
        case "Answered":
            read = request_name(message["request_id"])
            return f"tells {to} the result of its read {read}, as of link {message['link']}"
        case "WhereAreYou":
            return f"asks {to} at which link it is"
        case "IAmAt":
            return f"tells {to} that it {_position(message, to)}"
        case _:
            return f"sends {label(message)} to {to}"


def _sync_extras(message: Mapping[str, Any], link: int) -> str:
    waits, digest = message["votes_from"], message.get("digest")
    sits_out = f", and votes on no link below {waits}" if waits > link else ""
    return sits_out + (f", and a digest of its state before link {digest[0]}" if digest else "")


def _position(message: Mapping[str, Any], receiver: str) -> str:
    if message["newborn"]:
        return "is new, too"
    at = message["may_have_voted_on"]
    if not message.get("release"):
        return f"may have voted on links up to {at}"
    heard = message["heard"]
    if heard is None:
        return f"is at link {at}, and has heard no vote of it"
    return (
        f"is at link {at}, and that the newest vote that it has heard of {receiver} is "
        f"{number(heard[1])} on link {heard[0]}"
    )
