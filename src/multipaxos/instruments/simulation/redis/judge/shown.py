"""Formats clients' requests and replies as text, for the report of a violated invariant."""

from collections.abc import Iterable
from typing import Any

from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.redis.record import RecordedCall
from multipaxos.instruments.simulation.redis.replies import Typed
from multipaxos.instruments.simulation.workloads.redis.declared import Words
from multipaxos.instruments.simulation.workloads.redis.scripts import BY_FIRST_ARGUMENT

WORD_BYTES_MAX = 24
CHARACTERS_MAX = 400


def shown_requests(requests: Iterable[Words]) -> str:
    """Return *requests* as they would be typed, with long words cut and scripts left out."""
    return ", ".join(" ".join(map(_shown_word, words)) for words in requests)


def shown_call(call: RecordedCall) -> str:
    """Format the requests of *call*. Append the number of its database, unless that is 0."""
    database = call.connection.route.database
    return _cut(shown_requests(call.requests)) + (f" in database {database}" if database else "")


def shown_replies(replies: list[Any]) -> str:
    """Format the last of a call's *replies*. Any others only acknowledge queued commands."""
    return _cut(_shown_reply(replies[-1]))


def shown_result(call: RecordedCall) -> str:
    """Return a sentence that says which client has got which reply to *call*."""
    got = f"{call.connection.name} gets {shown_replies(call.replies)} for {shown_call(call)}"
    return f"{got} (sent at {call.called.seconds:.3f})"


def wrong_reply(name: str, call: RecordedCall, why: str = "without a reason") -> InvariantViolation:
    """Return the violation of the invariant *name* by the reply to *call*."""
    return InvariantViolation(name, None, f"{shown_result(call)}, {why}", calls=[call.name])


def shown_exchange(call: RecordedCall) -> str:
    """Return one line with the start time, the client, the requests and the reply of *call*."""
    sent = f"{call.called.seconds:.3f} {call.connection.name}: {shown_call(call)}"
    if call.returned is None:
        return f"{sent} -> no reply"
    return f"{sent} -> {shown_replies(call.replies)} at {call.returned.seconds:.3f}"


def _shown_reply(reply: Any) -> str:
    match reply:
        case None | Typed(content=None) | Typed(sign=b"_"):
            return "nil"
        case list():
            return f"[{', '.join(map(_shown_reply, reply))}]"
        case Typed():
            return _shown_reply(reply.content)
        case bytes():
            return _shown_word(reply)
        case range():
            return f"{reply.start} to {reply.stop - 1}"
        case _:
            return str(reply)


def _shown_word(word: bytes) -> str:
    if word in BY_FIRST_ARGUMENT:
        return "script"
    text = repr(word[:WORD_BYTES_MAX])[2:-1] + "..." * (len(word) > WORD_BYTES_MAX)
    return text if text and " " not in text else f'"{text}"'


def _cut(text: str) -> str:
    return text if len(text) <= CHARACTERS_MAX else f"{text[:CHARACTERS_MAX]}..."
