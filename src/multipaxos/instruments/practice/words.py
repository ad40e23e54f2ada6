"""Formats Paxos values and messages, to show a student the expected and the actual result."""

from composable_paxos import LOWEST, AcceptorState, Message, ProposalID
from multipaxos.trace import plain, printable
from multipaxos.trace.descriptions.messages import describe_message

LENGTH_MAX = 300


def in_words(value: object) -> str:
    """Format *value* for a student. In ``Promise 2.A``, 2.A is server A's proposal number 2."""
    return printable(_describe(value), length_max=LENGTH_MAX)


def _describe(value: object) -> str:
    match value:
        case ProposalID():
            return "no number" if value == LOWEST else str(value)
        case AcceptorState():
            parts = [f"promised {value.promised_id}"] if value.promised_id > LOWEST else []
            if value.accepted_id > LOWEST:
                parts.append(f"accepted {value.accepted_id} {_describe(value.accepted_value)}")
            return f"remembers: {', '.join(parts) or 'nothing'}"
        case tuple():
            return "; ".join(map(_describe, value))
        case str():
            return value or '""'
        case _ if isinstance(value, Message):
            json_data = plain(value)
            words = describe_message(json_data).split()
            text = " ".join("nothing" if word == str(LOWEST) else word for word in words)
            return f"{value.acceptor} says {text}" if hasattr(value, "acceptor") else text
        case _:
            return repr(value)
