"""Describes messages: as a brief label, a full label or a sentence."""

from collections.abc import Callable, Mapping
from typing import Any

from multipaxos.trace.words.values import (
    ARGUMENTS_MAX,
    BRIEF_VALUE_MAX,
    NOTHING,
    VALUE_LENGTH_MAX,
    acceptance,
    brief,
    clipped,
    counted,
    describe_link,
    describe_result,
    describe_state,
    links_in_words,
    name,
    number,
    printable,
    quoted,
    request_name,
    value,
)

LABEL_LENGTH_MAX = 120
_IN_THE_NAME = ("type", "proposal_id")


def describe_message(message: Mapping[str, Any]) -> str:
    """Return the plain *message* in the words of the paper: ``Accept 2.A  "hello"``."""
    return "  ".join(filter(None, (message_name(message), message_content(message))))


def message_name(message: Mapping[str, Any]) -> str:
    """Return the name of the plain *message*: ``Accept 2.A``."""
    name = printable(str(message["type"]))
    return f"{name} {_number(message['proposal_id'])}" if "proposal_id" in message else name


def _number(proposal_id: Any) -> str:
    return printable(str(proposal_id), length_max=VALUE_LENGTH_MAX)


def message_content(  # noqa: C901, PLR0911, PLR0912 - one case per message
    message: Mapping[str, Any], say: Callable[[Any], str] = describe_link
) -> str:
    """Describe the content of the plain *message*, using *say* for links."""
    match message["type"]:
        case "Promise" if message["accepted_id"] == NOTHING:
            return "nothing accepted"
        case "Promise":
            return f"accepted {_number(message['accepted_id'])} {say(message['accepted_value'])}"
        case "Accept" | "Accepted" if message["value"] is not None:
            return say(message["value"])
        case "AcceptEarly":
            return f"{say(message['value'])} in link {message['link']}"
        case "AcceptedEarly":
            return f"link {message['link']}"
        case "Nack":
            return f"promised {_number(message['promised_id'])}"
        case "CatchUp":
            return f"value {describe_state(message['snapshot']['value'])}"
        case "Decided":
            return links_in_words([link["number"] for link in message["links"]])
        case "SnapshotPart":
            return f"{message['number']} of the state at link {message['at']}"
        case "Forward":
            return say({"type": "Updates", "updates": message["updates"]})
        case "Answered":
            return f"{_describe_read(message['result'])} as of link {message['link']}"
        case "IAmAt":
            return describe_place(message)
        case "Prepare" | "Accept" | "Accepted" | "Sync" | "WhereAreYou" | "Probe" | "Probed":
            return ""
        case _:
            named = ((name, value) for name, value in message.items() if name not in _IN_THE_NAME)
            return ", ".join(f"{printable(name)} {_field(value, say)}" for name, value in named)


def _field(value: Any, say: Callable[[Any], str]) -> str:
    """Describe the plain *value* of a field in a message that has no wording of its own."""
    match value:
        case {"type": "Updates" | "NewMaster" | "Founding" | "Nothing"}:
            return say(value)
        case {"type": "Update"}:
            return say({"type": "Updates", "updates": [value]})
        case {"type": "DecidedLink"}:
            return links_in_words([value["number"]])
        case {"type": "Snapshot"}:
            return describe_state(value["value"])
        case list():
            shown = [_field(item, say) for item in value[:ARGUMENTS_MAX]]
            return f"[{', '.join(shown + ['...'] * (len(shown) < len(value)))}]"
        case _:
            return printable(str(value), length_max=VALUE_LENGTH_MAX)


def _describe_read(result: Any) -> str:
    # For a read, None is a real result and must be shown.
    return quoted(result) if result is None or isinstance(result, str) else describe_result(result)


def describe_place(message: Mapping[str, Any]) -> str:
    """Describe the sender's position in an ``IAmAt``, and what it has heard of the receiver."""
    if message["newborn"]:
        return "new too"
    if not message.get("release"):
        return f"may have voted on link {message['may_have_voted_on']}"
    return f"at link {message['may_have_voted_on']}{_heard(message, 'your')}"


def _heard(message: Mapping[str, Any], whose: str) -> str:
    """Return what the sender of an ``IAmAt`` has heard of the one who asked, if anything."""
    if heard := message.get("heard"):
        return f", heard of {whose} vote {_number(heard[1])} on link {heard[0]}"
    saves = [count[2] for count in message.get("stamps", ())]
    return f", heard of {whose} save {max(saves)}" if saves else ""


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
        case "SnapshotPart":
            said += f" {message['number']}"
        case "Answered":
            said += f" {quoted(message['result'], length_max=BRIEF_VALUE_MAX)}"
        case "LeaseRenewed" if not message["is_granted"]:
            said += ": refused"
        case "LeaseRenewed" if not message["count"]:
            said += ": an offer"
        case "IAmAt" | "RenewLease" | "LeaseRenewed":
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
        case "AcceptEarly":
            return f"asks {to} to vote early for {message_content(message, value)}"
        case "AcceptedEarly":
            return f"tells {to} that it has voted early in link {message['link']}"
        case "Nack":
            promised = number(message["promised_id"])
            return f"tells {to} that it refuses {proposal} {for_link}: it has promised {promised}"
        case "Sync":
            return f"tells {to} that it is at link {link}{_sync_extras(message, link)}"
        case "CatchUp":
            return f"tells {to} the state after all links below {link}"
        case "Decided":
            return f"tells {to} what was decided: {message_content(message)}"
        case "SnapshotPart":
            return f"sends {to} part {message['number']} of the state before link {message['at']}"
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
    return f"is at link {at}" + _heard(message, f"{receiver}'s")
