"""
Describes the protocol messages in a trace: as a brief label, a full label or a sentence.

Messages come in their plain (JSON) form: a dict of their fields, with the class name as ``type``.
"""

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
    """Describe *message* by its name and content: ``Accept 2.A  "hello"``."""
    return "  ".join(filter(None, (message_name(message), message_content(message))))


def message_name(message: Mapping[str, Any]) -> str:
    """Return the name of the plain *message*: ``Accept 2.A``."""
    name = printable(str(message["type"]))
    if "proposal_id" not in message:
        return name
    return f"{name} {_format_proposal_id(message['proposal_id'])}"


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
            accepted_id = _format_proposal_id(message["accepted_id"])
            return f"accepted {accepted_id} {format_value(message['accepted_value'])}"
        case "Accept" | "Accepted" if message["value"] is not None:
            return format_value(message["value"])
        case "AcceptEarly":  # Pipelining: sent before the previous link is decided.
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
        case "Vouch":
            return _describe_vouch(message, format_value)
        case "Answered":
            return f"{_describe_read(message['result'])} as of link {message['link']}"
        case "IAmAt":
            return describe_position(message)
        case "Prepare" | "Accept" | "Accepted" | "Sync" | "WhereAreYou" | "Probe" | "Probed":
            return ""
        case "AskVouch":
            return ""
        case _:
            return ", ".join(
                f"{printable(name)} {_describe_field(value, format_value)}"
                for name, value in message.items()
                if name not in _FIELDS_IN_NAME
            )


def _describe_vouch(message: Mapping[str, Any], format_value: Callable[[Any], str]) -> str:
    vouch = f"no promise from link {message['no_promise_since']} on"
    if not message["reads"]:
        return vouch
    reads = format_value({"type": "Updates", "updates": message["reads"]})
    return f"{reads}, {vouch}"


def _describe_field(value: Any, format_value: Callable[[Any], str]) -> str:
    """Describe the plain *value* of a field in a message that has no wording of its own."""
    match value:
        case {"type": "Updates" | "NewMaster" | "Founding" | "Nothing"}:
            # The kinds of link: client requests, an election, the bootstrap, and a no-op.
            return format_value(value)
        case {"type": "Update"}:
            return format_value({"type": "Updates", "updates": [value]})
        case {"type": "DecidedLink"}:
            return describe_link_range([value["number"]])
        case {"type": "Snapshot"}:
            return describe_state(value["value"])
        case list():
            items = [_describe_field(item, format_value) for item in value[:ARGUMENTS_MAX]]
            if len(items) < len(value):
                items.append("...")
            return f"[{', '.join(items)}]"
        case _:
            return printable(str(value), length_max=VALUE_LENGTH_MAX)


def _describe_read(result: Any) -> str:
    # For a read, None is a real result and must be shown.
    if result is None or isinstance(result, str):
        return quoted(result)
    return describe_result(result)


def describe_position(message: Mapping[str, Any]) -> str:
    """Describe an ``IAmAt``, the reply in which a server reports its position in the chain."""
    if message["newborn"]:  # The sender has no state yet.
        return "new too"
    if not message.get("release"):  # Old protocol releases do not report their number.
        return f"may have voted on link {message['may_have_voted_on']}"
    return f"at link {message['may_have_voted_on']}{_last_seen_clause(message, 'your')}"


def _last_seen_clause(message: Mapping[str, Any], possessive: str) -> str:
    """Describe the receiver's latest vote or disk save that the sender of an ``IAmAt`` knows of."""
    if last_vote := message.get("heard"):
        link, proposal_id = last_vote
        return f", heard of {possessive} vote {_format_proposal_id(proposal_id)} on link {link}"
    save_counts = [save_count for _, _, save_count in message.get("stamps", ())]
    if not save_counts:
        return ""
    return f", heard of {possessive} save {max(save_counts)}"


def message_label(message: Mapping[str, Any]) -> str:
    """Return the full label for *message*: ``Accept 2.A "x"``."""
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
            accepted_id = format_proposal(message["accepted_id"])
            description += f" has {accepted_id} {brief_link(message['accepted_value'])}"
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
            # Count 0 answers no request: the sender offers to grant the next renewal.
            description += ": an offer"
        case "IAmAt" | "RenewLease" | "LeaseRenewed":
            pass
        case _:
            description += f" {message_content(message, brief_link)}"
    return description.rstrip()


def message_sentence(fields: Mapping[str, Any]) -> str:
    """Describe the message in a trace event's *fields* in one sentence."""
    receiver = format_name(fields["receiver"])
    description = _verb_phrase(fields["message"], receiver, fields["instance"])
    return f"{format_name(fields['sender'])} {description}."


def is_admission_request(message: Mapping[str, Any]) -> bool:
    """Return whether the ``Forward`` *message* asks to make its sender a member."""
    return any(update["command"][:2] == ["MULTIPAXOS", "NAME"] for update in message["updates"])


def _verb_phrase(message: Mapping[str, Any], receiver: str, link: int) -> str:  # noqa: C901, PLR0911, PLR0912 - one case per message
    """Describe what the sender of *message* does."""
    proposal = format_proposal(message.get("proposal_id"))
    for_link = f"for link {link}"
    match message["type"]:
        case "Prepare":
            return f"asks {receiver} to promise {proposal} {for_link}"
        case "Promise":
            accepted = describe_acceptance(message["accepted_id"], message["accepted_value"])
            promises = f"it promises {proposal} {for_link}"
            return f"tells {receiver} that {promises}, and that it has accepted {accepted}"
        case "Accept":
            value = describe_value(message["value"])
            return f"asks {receiver} to accept {value} under {proposal} {for_link}"
        case "Accepted":
            value_clause = ""
            if message["value"] is not None:
                value_clause = f" with {describe_value(message['value'])}"
            return f"tells {receiver} that it has accepted {proposal}{value_clause} {for_link}"
        case "AcceptEarly":
            return f"asks {receiver} to vote early for {message_content(message, describe_value)}"
        case "AcceptedEarly":
            return f"tells {receiver} that it has voted early in link {message['link']}"
        case "Nack":
            reason = f"it has promised {format_proposal(message['promised_id'])}"
            return f"tells {receiver} that it refuses {proposal} {for_link}: {reason}"
        case "Sync":
            return f"tells {receiver} that it is at link {link}{_sync_extras(message, link)}"
        case "CatchUp":
            return f"tells {receiver} the state after all links below {link}"
        case "Decided":
            return f"tells {receiver} what was decided: {message_content(message)}"
        case "SnapshotPart":
            chunk_number = message["number"]
            return f"sends {receiver} part {chunk_number} of the state before link {message['at']}"
        case "OtherChain":
            return f"tells {receiver} that it is on another chain"
        case "Forward" if is_admission_request(message):
            return f"asks {receiver} for a link that admits it as a member"
        case "Forward":
            requests = pluralize(len(message["updates"]), "request")
            return f"forwards {requests} of its clients to {receiver}"
        case "Answered":
            read = request_name(message["request_id"])
            return f"tells {receiver} the result of its read {read}, as of link {message['link']}"
        case "AskVouch":
            return f"asks {receiver} to vouch that it has promised nothing from link {link} on"
        case "Vouch":
            since = message["no_promise_since"]
            reads = pluralize(len(message["reads"]), "read")
            forwards = f", and forwards {reads}" if message["reads"] else ""
            return f"tells {receiver} that it has promised nothing from link {since} on{forwards}"
        case "WhereAreYou":
            return f"asks {receiver} at which link it is"
        case "IAmAt":
            return f"tells {receiver} that it {_position_phrase(message, receiver)}"
        case _:
            return f"sends {message_label(message)} to {receiver}"


def _sync_extras(message: Mapping[str, Any], link: int) -> str:
    clauses = ""
    if message["votes_from"] > link:
        clauses += f", and votes on no link below {message['votes_from']}"
    if digest := message.get("digest"):
        digest_link = digest[0]
        clauses += f", and a digest of its state before link {digest_link}"
    return clauses


def _position_phrase(message: Mapping[str, Any], receiver: str) -> str:
    if message["newborn"]:
        return "is new, too"
    link = message["may_have_voted_on"]
    if not message.get("release"):
        return f"may have voted on links up to {link}"
    return f"is at link {link}" + _last_seen_clause(message, f"{receiver}'s")
