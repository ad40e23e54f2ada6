"""Describes messages: as a brief label, a full label or a sentence."""

from collections.abc import Callable, Mapping
from typing import Any

from multipaxos.trace.descriptions.values import (
    ARGUMENTS_MAX,
    BRIEF_VALUE_MAX,
    NO_PROPOSAL,
    VALUE_LENGTH_MAX,
    brief_link,
    describe_acceptance,
    describe_link,
    describe_link_range,
    describe_result,
    describe_state,
    describe_value,
    format_name,
    format_proposal,
    pluralize,
    printable,
    quoted,
    request_name,
    truncate,
)

LABEL_LENGTH_MAX = 120
_FIELDS_IN_NAME = ("type", "proposal_id")


def describe_message(message: Mapping[str, Any]) -> str:
    """Return the plain *message* in the words of the paper: ``Accept 2.A  "hello"``."""
    return "  ".join(filter(None, (message_name(message), message_content(message))))


def message_name(message: Mapping[str, Any]) -> str:
    """Return the name of the plain *message*: ``Accept 2.A``."""
    name = printable(str(message["type"]))
    return (
        f"{name} {_format_proposal_id(message['proposal_id'])}"
        if "proposal_id" in message
        else name
    )


def _format_proposal_id(proposal_id: Any) -> str:
    return printable(str(proposal_id), length_max=VALUE_LENGTH_MAX)


def message_content(  # noqa: C901, PLR0911, PLR0912 - one case per message
    message: Mapping[str, Any], format_value: Callable[[Any], str] = describe_link
) -> str:
    """Describe the content of the plain *message*, using *format_value* for links."""
    match message["type"]:
        case "Promise" if message["accepted_id"] == NO_PROPOSAL:
            return "nothing accepted"
        case "Promise":
            return f"accepted {_format_proposal_id(message['accepted_id'])} {format_value(message['accepted_value'])}"
        case "Accept" | "Accepted" if message["value"] is not None:
            return format_value(message["value"])
        case "AcceptEarly":
            return f"{format_value(message['value'])} in link {message['link']}"
        case "AcceptedEarly":
            return f"link {message['link']}"
        case "Nack":
            return f"promised {_format_proposal_id(message['promised_id'])}"
        case "CatchUp":
            return f"value {describe_state(message['snapshot']['value'])}"
        case "Decided":
            return describe_link_range([link["number"] for link in message["links"]])
        case "SnapshotPart":
            return f"{message['number']} of the state at link {message['at']}"
        case "Forward":
            return format_value({"type": "Updates", "updates": message["updates"]})
        case "Answered":
            return f"{_describe_read(message['result'])} as of link {message['link']}"
        case "IAmAt":
            return describe_position(message)
        case "Prepare" | "Accept" | "Accepted" | "Sync" | "WhereAreYou" | "Probe" | "Probed":
            return ""
        case _:
            fields = (
                (name, value) for name, value in message.items() if name not in _FIELDS_IN_NAME
            )
            return ", ".join(
                f"{printable(name)} {_describe_field(value, format_value)}"
                for name, value in fields
            )


def _describe_field(value: Any, format_value: Callable[[Any], str]) -> str:
    """Describe the plain *value* of a field in a message that has no wording of its own."""
    match value:
        case {"type": "Updates" | "NewMaster" | "Founding" | "Nothing"}:
            return format_value(value)
        case {"type": "Update"}:
            return format_value({"type": "Updates", "updates": [value]})
        case {"type": "DecidedLink"}:
            return describe_link_range([value["number"]])
        case {"type": "Snapshot"}:
            return describe_state(value["value"])
        case list():
            items = [_describe_field(item, format_value) for item in value[:ARGUMENTS_MAX]]
            return f"[{', '.join(items + ['...'] * (len(items) < len(value)))}]"
        case _:
            return printable(str(value), length_max=VALUE_LENGTH_MAX)


def _describe_read(result: Any) -> str:
    # For a read, None is a real result and must be shown.
    return quoted(result) if result is None or isinstance(result, str) else describe_result(result)


def describe_position(message: Mapping[str, Any]) -> str:
    """Describe the sender's position in an ``IAmAt``, and what it has heard of the receiver."""
    if message["newborn"]:
        return "new too"
    if not message.get("release"):
        return f"may have voted on link {message['may_have_voted_on']}"
    return f"at link {message['may_have_voted_on']}{_last_seen_clause(message, 'your')}"


def _last_seen_clause(message: Mapping[str, Any], possessive: str) -> str:
    """Return what the sender of an ``IAmAt`` has heard of the one who asked, if anything."""
    if heard := message.get("heard"):
        return f", heard of {possessive} vote {_format_proposal_id(heard[1])} on link {heard[0]}"
    saves = [count[2] for count in message.get("stamps", ())]
    return f", heard of {possessive} save {max(saves)}" if saves else ""


def message_label(message: Mapping[str, Any]) -> str:
    """Return *message* in the words of the paper: ``Accept 2.A "x"``."""
    separator = " " if message["type"] in ("Accept", "Accepted") else ", "
    parts = (message_name(message), message_content(message, describe_value))
    return truncate(separator.join(filter(None, parts)), LABEL_LENGTH_MAX)


def brief_label(message: Mapping[str, Any]) -> str:
    """Return a compact label for *message*: ``Promise 3.C has 2.A "x"``."""
    description = message_name(message)
    match message["type"]:
        case "Promise" if message["accepted_id"] == NO_PROPOSAL:
            description += " nothing"
        case "Promise":
            description += f" has {format_proposal(message['accepted_id'])} {brief_link(message['accepted_value'])}"
        case "Nack":
            description += f": {message_content(message)}"
        case "CatchUp":
            description += f" {quoted(message['snapshot']['value'], length_max=BRIEF_VALUE_MAX)}"
        case "SnapshotPart":
            description += f" {message['number']}"
        case "Answered":
            description += f" {quoted(message['result'], length_max=BRIEF_VALUE_MAX)}"
        case "LeaseRenewed" if not message["is_granted"]:
            description += ": refused"
        case "LeaseRenewed" if not message["count"]:
            description += ": an offer"
        case "IAmAt" | "RenewLease" | "LeaseRenewed":
            pass
        case _:
            description += f" {message_content(message, brief_link)}"
    return description.rstrip()


def message_sentence(fields: Mapping[str, Any]) -> str:
    """Describe the message in *fields* in one sentence."""
    description = _verb_phrase(
        fields["message"], format_name(fields["receiver"]), fields["instance"]
    )
    return f"{format_name(fields['sender'])} {description}."


def is_admission_request(message: Mapping[str, Any]) -> bool:
    """Return whether the ``Forward`` *message* asks to make its sender a member."""
    return any(update["command"][:2] == ["MULTIPAXOS", "NAME"] for update in message["updates"])


def _verb_phrase(message: Mapping[str, Any], receiver: str, link: int) -> str:  # noqa: C901, PLR0911, PLR0912 - one case per message
    """Say what the sender of *message* does."""
    proposal, for_link = format_proposal(message.get("proposal_id")), f"for link {link}"
    match message["type"]:
        case "Prepare":
            return f"asks {receiver} to promise {proposal} {for_link}"
        case "Promise":
            accepted = describe_acceptance(message["accepted_id"], message["accepted_value"])
            promises = f"it promises {proposal} {for_link}"
            return f"tells {receiver} that {promises}, and that it has accepted {accepted}"
        case "Accept":
            return f"asks {receiver} to accept {describe_value(message['value'])} under {proposal} {for_link}"
        case "Accepted":
            value_clause = (
                "" if message["value"] is None else f" with {describe_value(message['value'])}"
            )
            return f"tells {receiver} that it has accepted {proposal}{value_clause} {for_link}"
        case "AcceptEarly":
            return f"asks {receiver} to vote early for {message_content(message, describe_value)}"
        case "AcceptedEarly":
            return f"tells {receiver} that it has voted early in link {message['link']}"
        case "Nack":
            promised = format_proposal(message["promised_id"])
            return f"tells {receiver} that it refuses {proposal} {for_link}: it has promised {promised}"
        case "Sync":
            return f"tells {receiver} that it is at link {link}{_sync_extras(message, link)}"
        case "CatchUp":
            return f"tells {receiver} the state after all links below {link}"
        case "Decided":
            return f"tells {receiver} what was decided: {message_content(message)}"
        case "SnapshotPart":
            return f"sends {receiver} part {message['number']} of the state before link {message['at']}"
        case "OtherChain":
            return f"tells {receiver} that it keeps another chain"
        case "Forward" if is_admission_request(message):
            return f"asks {receiver} for a link that names it a member"
        case "Forward":
            return f"hands {pluralize(len(message['updates']), 'request')} of its clients on to {receiver}"
        case "Answered":
            read = request_name(message["request_id"])
            return f"tells {receiver} the result of its read {read}, as of link {message['link']}"
        case "WhereAreYou":
            return f"asks {receiver} at which link it is"
        case "IAmAt":
            return f"tells {receiver} that it {_position_phrase(message, receiver)}"
        case _:
            return f"sends {message_label(message)} to {receiver}"


def _sync_extras(message: Mapping[str, Any], link: int) -> str:
    votes_from, digest = message["votes_from"], message.get("digest")
    abstention = f", and votes on no link below {votes_from}" if votes_from > link else ""
    return abstention + (f", and a digest of its state before link {digest[0]}" if digest else "")


def _position_phrase(message: Mapping[str, Any], receiver: str) -> str:
    if message["newborn"]:
        return "is new, too"
    link = message["may_have_voted_on"]
    if not message.get("release"):
        return f"may have voted on links up to {link}"
    return f"is at link {link}" + _last_seen_clause(message, f"{receiver}'s")
