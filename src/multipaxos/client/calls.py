"""
The methods of a replicated value as pure data: the command to send, and how to read its result.

Blocking and asyncio values share them. If a method has a form with a key and one without, the
number of arguments decides.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from math import ceil, inf
from typing import Any, AnyStr, Generic, TypeAlias, TypeVar

from multipaxos.chain.links import Chosen, Outcome, Refused
from multipaxos.client.errors import (
    AuthenticationError,
    CommandError,
    OutcomeError,
    ProtocolError,
    RefusedError,
    UnknownOutcomeError,
)
from multipaxos.client.servers import shown
from multipaxos.client.steps import Endpoint
from multipaxos.client.wire import outcome_of, text_or_none
from multipaxos.machines.expiry import NO_END, NO_KEY
from multipaxos.machines.pipelines import pack_transaction
from multipaxos.machines.sizes import RESULT_LOST, TOO_LARGE
from multipaxos.machines.state_machine import Command, Failure, Result

A = TypeVar("A")

Text: TypeAlias = str | bytes
"""An argument or result. A call with any bytes argument returns bytes."""

Argument: TypeAlias = Text | int | float
"""An argument. A number is sent as its digits, so it comes back as a text."""

SCAN_COUNT = 100
"""The approximate number of keys to fetch at a time."""
SCAN_END = "0"


@dataclass(frozen=True, slots=True, kw_only=True)
class StaleValue:
    """The value that *server* had after *link*; other servers may already have had a newer one."""

    value: Any
    link: int
    server: str


class Snapshot(dict[AnyStr, AnyStr]):
    """Keys with their values at one moment. *link* is the link in which they were read."""

    link: int


@dataclass(frozen=True, slots=True)
class Call(Generic[A]):
    """A *command*, and how to *read* its result."""

    command: tuple[Any, ...]
    read: Callable[[Result], A]

    def answer(self, outcome: Outcome) -> A:
        """Return the result in *outcome*, or raise an OutcomeError if it has none."""
        return self.read(result_of(outcome))


def as_texts(command: Sequence[Argument]) -> Command:
    """Return *command* as strings; an undecodable byte is a lone surrogate (PEP 383)."""
    return tuple(one if isinstance(one, str) else _as_text(one) for one in command)


def _as_text(argument: object) -> Any:
    match argument:
        case bytes():
            return argument.decode(errors="surrogateescape")
        case float():
            return float.__repr__(argument)
        case int() if not isinstance(argument, bool):
            return int.__repr__(argument)
        case _:
            return argument  # Sending refuses it. Nobody could guess how True or None is stored.


def told(outcome: Outcome, command: Sequence[Argument]) -> Outcome:
    """Return *outcome* with bytes instead of strings if *command* has any bytes."""
    if isinstance(outcome, Chosen) and any(isinstance(one, bytes) for one in command):
        return Chosen(link=outcome.link, result=in_bytes(outcome.result))
    return outcome


def in_bytes(value: Any) -> Any:
    """Return *value* with each string in it converted to bytes."""
    if isinstance(value, str):
        return value.encode(errors="surrogateescape")
    return tuple(map(in_bytes, value)) if isinstance(value, tuple) else value


def result_of(outcome: Outcome) -> Result:
    """Return the result of a Chosen; raise the matching error for any other outcome."""
    match outcome:
        case Chosen(result=result) if result == TOO_LARGE:
            raise UnknownOutcomeError(RESULT_LOST)
        case Chosen(result=Failure(text=text)):
            raise CommandError(text.removeprefix("ERR "))
        case Chosen(result=result):
            return result
        case Refused(reason=reason):
            raise _refusal(reason)
        case _:
            raise UnknownOutcomeError(outcome.reason)


def set_value(
    *arguments: Argument, nx: bool, xx: bool, expires_seconds: float | None = None
) -> Call[bool]:
    """Return the call that sets a key, or the value without one."""
    end = () if expires_seconds is None else ("PX", _milliseconds(expires_seconds))
    options = (*(["NX"] * nx), *(["XX"] * xx), *end)
    if len(arguments) != 2 and (len(arguments) != 1 or options):  # noqa: PLR2004 - key and value
        raise TypeError(
            "set takes a value, or a key and a value; nx, xx and expires_seconds need a key"
        )
    return Call(("SET", *arguments, *options), _done)


def expire(key: Text, seconds: float | None) -> Call[bool]:
    """Return the call that expires a key in *seconds*, or never if that is None."""
    if seconds is None:
        return Call(("PERSIST", key), _some)
    return Call(("PEXPIRE", key, _milliseconds(seconds)), _some)


def seconds_left(key: Text) -> Call[float | None]:
    """Return the call that reads a key's time to live."""
    return Call(("PTTL", key), _seconds_left)


def _milliseconds(seconds: float) -> str:
    if not 0 < seconds < inf:
        raise ValueError(f"a time to live must be above 0 seconds, not {seconds!r}")
    # Round up, so that a key never expires early.
    return str(ceil(seconds * 1000))


def get(*key: Text) -> Call[Any]:
    """Return the call that reads a key, or the value without one."""
    _check_at_most_one("get", key)
    return Call(("GET", *key), _text)


def compare_and_set(*arguments: Argument | None) -> Call[bool]:
    """Return the call that sets a key, or the value without one, if it is as expected."""
    texts: tuple[Argument | None, ...]
    match arguments:
        case (None, new):
            texts = ("CAS", new)
        case (expected, new):
            texts = ("CAS", expected, new)
        case (key, None, new):
            texts = ("SET", key, new, "NX")
        case (key, expected, new):
            texts = ("CAS", key, expected, new)
        case _:
            raise TypeError(
                "compare_and_set takes the expected and the new value, with or without a key "
                "before them"
            )
    # Only the expected value may be None; sending refuses any other None.
    return Call(texts, _done)


def delete(*keys: Text) -> Call[int]:
    """Return the call that deletes keys."""
    return Call(("DEL", *keys), _count)


def exists(*keys: Text) -> Call[int]:
    """Return the call that counts which keys exist."""
    return Call(("EXISTS", *keys), _count)


def increment(key: Text, amount: int) -> Call[int]:
    """Return the call that adds to a key."""
    if type(amount) is not int:
        raise TypeError(f"amount must be a whole number, not {amount!r}")
    return Call(("INCRBY", key, str(amount)), _count)


def append(key: Text, text: Text) -> Call[int]:
    """Return the call that appends to a key."""
    return Call(("APPEND", key, text), _count)


def set_many(texts: Mapping[Any, Argument]) -> Call[bool]:
    """Return the call that sets many keys at once."""
    return Call(("MSET", *(part for item in texts.items() for part in item)), _done)


def get_many(*keys: Text) -> Call[list[Any]]:
    """Return the call that reads many keys at once."""
    return Call(("MGET", *keys), lambda result: [_text(item) for item in _items(result)])


def snapshot_of(outcome: Outcome) -> Snapshot[Any]:
    """Return the keys and values in the *outcome* of a GETPREFIX, or raise an OutcomeError."""
    texts = _texts(result_of(outcome))
    assert isinstance(outcome, Chosen), "only a chosen update has a result"
    snapshot = Snapshot(zip(texts[::2], texts[1::2], strict=True))
    snapshot.link = outcome.link
    return snapshot


def transaction(
    watched: Mapping[Any, Any], commands: Sequence[Sequence[Any]]
) -> Call[list[Any] | None]:
    """Return the call that runs *commands* if the *watched* keys have these values."""
    return Call(pack_transaction(watched, [tuple(one) for one in commands]), _items_or_none)


def keys(pattern: Text) -> Call[list[Any]]:
    """Return the call that finds keys."""
    return Call(("KEYS", pattern), _texts)


def scan(cursor: str, pattern: Text) -> Call[tuple[str, list[Any]]]:
    """Return the call that finds some keys after *cursor*, and the next cursor."""
    command = ("SCAN", cursor, "MATCH", pattern, "COUNT", str(SCAN_COUNT))
    return Call(command, _cursor_and_texts)


def size() -> Call[int]:
    """Return the call that counts the keys."""
    return Call(("DBSIZE",), _count)


def stale_command(*key: Text) -> tuple[Any, ...]:
    """Return the read that any server answers from its own state."""
    _check_at_most_one("stale_get", key)
    return ("GET", *key)


def stale_value(server: Endpoint, reply: Any, key: Sequence[Text]) -> StaleValue:
    """Return the value in the *reply* of *server* to a stale read."""
    outcome = told(outcome_of(reply), key)
    value = _text(result_of(outcome))
    assert isinstance(outcome, Chosen), "only a chosen update has a result"
    return StaleValue(value=value, link=outcome.link, server=shown(server))


def text_of(reply: Any) -> str:
    """Return *reply* as a text."""
    text = text_or_none(reply)
    if text is None:
        raise ProtocolError("the server's answer is empty")
    return text


# -- results ---------------------------------------------------------------------------------------


def _done(result: Result) -> bool:
    if isinstance(result, bool):
        return result
    raise _unexpected(result)


def _count(result: Result) -> int:
    if isinstance(result, int) and not isinstance(result, bool):
        return result
    raise _unexpected(result)


def _some(result: Result) -> bool:
    return _count(result) > 0


def _seconds_left(result: Result) -> float | None:
    milliseconds = _count(result)
    if milliseconds == NO_KEY:
        return None
    return inf if milliseconds == NO_END else milliseconds / 1000


def _text(result: object) -> Any:
    if result is None or isinstance(result, str | bytes):
        return result
    raise _unexpected(result)


def _texts(result: object) -> list[Any]:
    return [item for item in _items(result) if isinstance(item, str | bytes)]


def _items(result: object) -> Sequence[Result]:
    if isinstance(result, tuple):
        return result
    raise _unexpected(result)


def _items_or_none(result: object) -> list[Any] | None:
    return None if result is None else list(_items(result))


def _cursor_and_texts(result: object) -> tuple[str, list[Any]]:
    match result:
        case (str() | bytes() | int() as cursor, tuple() as found):
            return cursor.decode() if isinstance(cursor, bytes) else str(cursor), _texts(found)
        case _:
            raise _unexpected(result)


def _unexpected(result: object) -> ProtocolError:
    return ProtocolError(
        f"the server answered {result!r}, which is not a valid result of this command"
    )


def _refusal(reason: str) -> OutcomeError | AuthenticationError:
    if reason.startswith("ERR "):
        return CommandError(reason.removeprefix("ERR "))
    if reason.startswith("NOAUTH "):
        return AuthenticationError("the server requires a password")
    return RefusedError(reason)


def _check_at_most_one(method: str, arguments: tuple[Text, ...]) -> None:
    if len(arguments) > 1:
        raise TypeError(f"{method} takes a key, or nothing, not {len(arguments)} arguments")
