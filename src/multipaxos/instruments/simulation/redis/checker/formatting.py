"""Formats simulated Redis clients' requests and replies, for the report of a violated invariant."""

from collections.abc import Iterable
from typing import Any

from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.redis.record import RecordedCall
from multipaxos.instruments.simulation.redis.replies import TypedReply
from multipaxos.instruments.simulation.workloads.redis.command_generator import RawCommand
from multipaxos.instruments.simulation.workloads.redis.scripts import SCRIPTS_BY_SOURCE_OR_DIGEST

ARGUMENT_BYTES_MAX = 24
CHARACTERS_MAX = 400


def format_requests(requests: Iterable[RawCommand]) -> str:
    """Return *requests* as they would be typed. Truncate long arguments, and omit scripts."""
    return ", ".join(" ".join(map(_format_argument, arguments)) for arguments in requests)


def format_call(call: RecordedCall) -> str:
    """Format the requests of *call*. Append the number of its database, unless that is 0."""
    database = call.connection.route.database
    suffix = f" in database {database}" if database else ""
    return _truncate(format_requests(call.requests)) + suffix


def format_last_reply(replies: list[Any]) -> str:
    """Format the last of a call's *replies*. Any others only acknowledge queued commands."""
    return _truncate(_format_reply(replies[-1]))


def describe_outcome(call: RecordedCall) -> str:
    """Return a sentence that names the client, the reply and the requests of *call*."""
    reply = format_last_reply(call.replies)
    sentence = f"{call.connection.name} gets {reply} for {format_call(call)}"
    return f"{sentence} (sent at {call.called.seconds:.3f})"


def wrong_reply_violation(
    invariant: str, call: RecordedCall, reason: str = "without a reason"
) -> InvariantViolation:
    """Return an exception which reports that the reply to *call* violates *invariant*."""
    message = f"{describe_outcome(call)}, {reason}"
    return InvariantViolation(invariant, None, message, calls=[call.name])


def format_exchange(call: RecordedCall) -> str:
    """Return one line with the start time, the client, the requests and the reply of *call*."""
    sent = f"{call.called.seconds:.3f} {call.connection.name}: {format_call(call)}"
    if call.returned is None:
        return f"{sent} -> no reply"
    return f"{sent} -> {format_last_reply(call.replies)} at {call.returned.seconds:.3f}"


def _format_reply(reply: Any) -> str:
    match reply:
        case None | TypedReply(content=None) | TypedReply(type_byte=b"_"):
            return "nil"
        case list():
            return f"[{', '.join(map(_format_reply, reply))}]"
        case TypedReply():
            return _format_reply(reply.content)
        case bytes():
            return _format_argument(reply)
        case range():  # An expected count, of which only the bounds are known.
            return f"{reply.start} to {reply.stop - 1}"
        case _:
            return str(reply)


def _format_argument(argument: bytes) -> str:
    if argument in SCRIPTS_BY_SOURCE_OR_DIGEST:
        return "script"
    text = repr(argument[:ARGUMENT_BYTES_MAX])[2:-1]  # Strip the b and the quotes.
    if len(argument) > ARGUMENT_BYTES_MAX:
        text += "..."
    if text and " " not in text:
        return text
    return f'"{text}"'


def _truncate(text: str) -> str:
    return text if len(text) <= CHARACTERS_MAX else f"{text[:CHARACTERS_MAX]}..."
