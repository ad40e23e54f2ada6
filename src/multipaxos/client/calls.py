"""Converts the arguments of a client's methods into commands, and checks the results."""

import secrets
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import ceil, inf
from types import NoneType
from typing import Any, AnyStr, TypeAlias

from multipaxos.chain.outcomes import Chosen, Outcome, Refused
from multipaxos.client.errors import (
    CREDENTIALS_REVOKED_MESSAGE,
    AuthenticationError,
    CommandError,
    OutcomeError,
    ProtocolError,
    RefusedError,
    TransactionError,
    UnknownOutcomeError,
)
from multipaxos.client.servers import check_timeout
from multipaxos.client.wire import RawCommand, has_bytes, strings_to_bytes
from multipaxos.machines.pipelines import expect_result, expect_value
from multipaxos.machines.state_machine import Command, Failure, Result
from multipaxos.machines.texts.sizes import RESULT_LOST, RESULT_TOO_LARGE
from multipaxos.system.clock import boot_seconds

StrOrBytes: TypeAlias = str | bytes
"""
A string in a command's arguments or result. If any argument of a call is bytes, the strings in its
result are bytes too.
"""

Argument: TypeAlias = StrOrBytes | int | float
"""A command's argument. A number is sent as decimal text, so reading it back gives a string."""

Timeout: TypeAlias = float | None
"""The seconds that one call may take; None for the client's default timeout."""

TIMEOUT_SECONDS = 5.0
"""How long a call waits by default."""
TIMEOUT_SECONDS_MIN = 0.001
"""The shortest timeout for a request, in seconds. It is used when a call has no time left."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StaleValue:
    """
    A value read from a single server. Other servers may have had a newer value.

    *server* is that server's address, and *link* is the number of the last log entry that it had
    applied.
    """

    value: Any
    link: int
    server: str


@dataclass(frozen=True, slots=True)
class Version:
    """
    A key's *value*, with a *stamp*: an id that differs after each write, even of the same value.

    Stamps are random, so they have no order. The value and the stamp are None if the key does not
    exist.
    """

    value: Any
    stamp: str | None


class Snapshot(dict[AnyStr, AnyStr]):
    """
    Keys and their values, all read at the same moment.

    The attribute *link* is the number of the log entry at which they were read.
    """

    link: int


def to_strings(command: Sequence[Argument]) -> Command:
    """
    Return *command* with its bytes and numbers converted to strings.

    Bytes that are not valid UTF-8 are decoded with ``surrogateescape`` (PEP 383).
    """
    return tuple([item if isinstance(item, str) else _to_string(item) for item in command])


def normalize_command(command: Sequence[Argument]) -> RawCommand:
    """Prepare *command* for sending: convert its name and any numeric arguments to strings."""
    arguments = [item if isinstance(item, (str, bytes)) else _to_string(item) for item in command]
    if arguments and type(arguments[0]) is not str:
        arguments[0] = _to_string(arguments[0])
    return tuple(arguments)


def _to_string(argument: object) -> Any:
    match argument:
        case bytes():
            return argument.decode(errors="surrogateescape")
        case float():
            return float.__repr__(argument)
        case int() if not isinstance(argument, bool):
            return int.__repr__(argument)
        case _:
            # There is no obvious way to store a value such as True or None. Return the argument
            # unchanged, so that the check in ``wire.refusal_if_invalid`` rejects it later.
            return argument


def match_result_type(outcome: Outcome, command: Sequence[Argument]) -> Outcome:
    """Return *outcome*. If *command* has a bytes argument, first convert the result to bytes."""
    if isinstance(outcome, Chosen) and has_bytes(command):
        return Chosen(link=outcome.link, result=strings_to_bytes(outcome.result))
    return outcome


def chosen_or_raise(outcome: Outcome) -> Chosen:
    """Return *outcome* if its command was committed (Chosen) and succeeded; otherwise raise."""
    match outcome:
        case Chosen() if not isinstance(outcome.result, Failure):
            return outcome
        case Chosen(result=Failure(text=text)) if text != RESULT_TOO_LARGE.text:
            raise CommandError(text.removeprefix("ERR "))
        case Chosen():
            raise UnknownOutcomeError(RESULT_LOST)
        case Refused():
            raise refusal_to_error(outcome)
        case _:
            raise UnknownOutcomeError(outcome.reason)


def result_or_raise(outcome: Outcome) -> Result:
    """
    Return the result in *outcome* if the command succeeded; otherwise raise the matching error.

    :func:`chosen_or_raise` chooses the error.
    """
    return chosen_or_raise(outcome).result


def check_transaction_results(results: Sequence[Any]) -> None:
    """Raise if any of the *results* of a transaction that was applied is a failure, or was lost."""
    for number, result in enumerate(results, start=1):
        if isinstance(result, Failure) and result != RESULT_TOO_LARGE:
            raise TransactionError(
                f"command {number} of the transaction has failed: "
                f"{result.text.removeprefix('ERR ')}. The other commands have taken effect, unless "
                "they failed too: see this error's attribute 'results'",
                results=results,
            )
    if RESULT_TOO_LARGE in results:
        raise UnknownOutcomeError(RESULT_LOST)


def get_command(method: str, key: Sequence[StrOrBytes]) -> tuple[StrOrBytes, ...]:
    """
    Return a GET command for *key*, a sequence that holds one key or none.

    Besides its keys, a cluster can store one value that has no key, and a bare GET reads that
    value. *method* is the name of the calling method, for the error message.
    """
    if len(key) > 1:
        raise TypeError(f"{method} takes a key, or nothing, not {len(key)} arguments")
    return ("GET", *key)


def compare_and_set_command(*arguments: Argument | None) -> tuple[Any, ...]:
    """Return the command for the *arguments* ``(expected, new)`` or ``(key, expected, new)``."""
    # Only the expected value may be None. A None in any other position is passed through here, and
    # is rejected later, before the command is sent.
    match arguments:
        case (None, new):
            return ("CAS", new)
        case (key, None, new):
            return ("SET", key, new, "NX")
        case (_, _) | (_, _, _):
            return ("CAS", *arguments)
    raise TypeError(
        "compare_and_set takes the expected and the new value, with or without a key before them"
    )


def version_stamp_command(key: Any) -> Command:
    """
    Return the command that reads the *stamp* of *key*: a random id for the key's current version.

    The command also carries a new stamp, which is assigned to the key if it has none.
    """
    return ("STAMP", key, secrets.token_hex(12))


def transaction_condition(key: Any, expected: Any) -> Command:
    """Return a condition for a transaction: *key* must have the *expected* value or version."""
    if not isinstance(expected, Version):
        return expect_value(key, expected)
    if expected.stamp is None:
        return expect_value(key, None)
    return expect_result(("GETSTAMP", key), expected.stamp)


def countdown(timeout: Timeout) -> Callable[[], Timeout]:
    """
    Start a countdown of *timeout* seconds, and return a function that gives the time left.

    This lets several requests share one timeout.
    """
    if timeout is None:
        return lambda: None
    deadline = boot_seconds() + check_timeout(timeout)
    return lambda: max(deadline - boot_seconds(), TIMEOUT_SECONDS_MIN)


def to_ttl_ms(seconds: float) -> str:
    """Convert a time to live to milliseconds, rounded up so that a key never expires early."""
    if not 0 < seconds < inf:
        raise ValueError(f"a time to live must be above 0 seconds, not {seconds!r}")
    return str(ceil(seconds * 1000))


def expect_type(result: object, *types: type) -> Any:
    """Return *result*; raise ProtocolError unless it has one of these *types*."""
    if type(result) not in types:
        raise _unexpected_result_error(result)
    return result


def expect_string(result: object) -> Any:
    """Return *result*; raise ProtocolError unless it is a string, bytes or None."""
    return expect_type(result, str, bytes, NoneType)


def expect_strings(result: object) -> list[Any]:
    """Return the strings and bytes in *result*; raise ProtocolError unless it is a tuple."""
    return [item for item in expect_type(result, tuple) if isinstance(item, str | bytes)]


def parse_scan_result(result: object) -> tuple[str, list[Any]]:
    """Return the next cursor and the keys in the *result* of a SCAN."""
    match result:
        case (str() | bytes() | int() as cursor, keys):
            return to_strings([cursor])[0], expect_strings(keys)
    raise _unexpected_result_error(result)


def _unexpected_result_error(result: object) -> ProtocolError:
    return ProtocolError(
        f"the server answered {result!r}, which is not a valid result of this command"
    )


def refusal_to_error(refusal: Refused) -> OutcomeError | AuthenticationError:
    """Return the exception that stands for *refusal*."""
    match refusal.reason.partition(" "):
        case "ERR", _, reason:
            return CommandError(reason)
        case "NOAUTH", _, _:
            return AuthenticationError(CREDENTIALS_REVOKED_MESSAGE)
    return RefusedError(refusal.reason, code=refusal.code)
