"""Converts a state machine's results and states to and from JSON, and compares and hashes them."""

from collections.abc import Callable, Iterable
from hashlib import sha256
from types import NoneType
from typing import Any

from multipaxos.machines.maps import Map
from multipaxos.machines.packed_text import PackedText, unpack
from multipaxos.machines.state_machine import RESULT_DEPTH_MAX, Failure, Result, State

FINGERPRINT_DIGITS = 32
"""How many hexadecimal digits of SHA-256 make up a result's fingerprint: 128 bits."""

_SCALAR_TYPES = frozenset({bool, int, str, NoneType})
"""The types of result that need no conversion to or from JSON."""


def result_to_json(result: Result) -> Any:
    """Return *result* as a JSON value. A Failure (error reply) becomes ``{"error": text}``."""
    match result:
        case Failure(text=text):
            return {"error": text}
        case tuple():
            if _SCALAR_TYPES.issuperset(map(type, result)):
                return list(result)
            return [result_to_json(item) for item in result]
        case _:
            return result


def result_from_json(value: Any, *, depth: int = RESULT_DEPTH_MAX + 1) -> Result:
    """
    Convert the JSON *value* to a command's result; raise ValueError if it is not a valid result.

    Lists become tuples, and ``{"error": text}`` becomes a Failure. This is the inverse of
    :func:`result_to_json`.

    Lists may nest at most *depth* levels, because the input is untrusted. The default is one more
    than the limit for a command's result, because a pipeline wraps its commands' results in a list.
    """
    match value:
        case {"error": str(text)} if len(value) == 1:
            return Failure(text)
        case list() if depth > 0:
            if _SCALAR_TYPES.issuperset(map(type, value)):
                return tuple(value)
            return tuple(result_from_json(item, depth=depth - 1) for item in value)
        case bool() | int() | str() | None:
            return value
        case _:
            raise ValueError(
                f"at this depth, the type {type(value).__name__} is not a valid result"
            )


def freeze(value: Any) -> State:
    """Convert the JSON *value* to a state: lists become tuples, and objects become Maps."""
    if isinstance(value, list | tuple):
        return tuple(freeze(item) for item in value)
    if isinstance(value, dict):
        return Map(map_values(freeze, value))
    return value


def to_json_value(state: State) -> Any:
    """
    Convert *state* to a JSON value; the inverse of :func:`freeze`.

    Strings that are not ASCII are copied. When msgspec encodes such a string, it leaves the UTF-8
    form attached, and the state would keep that second form for good.
    """
    if isinstance(state, str):
        return state if state.isascii() else "".join((state, ""))  # noqa: FLY002 - it copies
    if isinstance(state, tuple):
        return [to_json_value(item) for item in state]
    if isinstance(state, Map):
        return map_values(to_json_value, dict(state.items()))
    return unpack(state)


def map_values(convert: Callable[[Any], Any], entries: dict[str, Any]) -> dict[str, Any]:
    """
    Return *entries* with *convert* applied to each value.

    If all values are ASCII strings, *entries* is returned without calling *convert*. So *convert*
    must be a function that leaves such strings unchanged.
    """
    if are_ascii_strings(entries.values()):
        return entries
    return {key: convert(value) for key, value in entries.items()}


def are_ascii_strings(values: Iterable[Any]) -> bool:
    """Return whether all *values* are ASCII strings. They are iterated twice."""
    return {*map(type, values)} == {str} and all(map(str.isascii, values))


def is_same(before: State, after: State) -> bool:
    """
    Return whether two states are identical.

    Equality is not enough: 1, 1.0 and True are equal, but are serialized differently.
    """
    if before is after:
        return True
    # Only a string equals a packed text.
    are_comparable = type(before) is type(after) or PackedText in (type(before), type(after))
    if not are_comparable or before != after:
        return False
    match before:
        case tuple():
            return all(map(is_same, before, after))
        case Map():
            return all(is_same(item, after[key]) for key, item in before.items())
        case float():
            return before.hex() == float(after).hex()  # This distinguishes 0.0 from -0.0.
        case _:
            return True


def fingerprint(result: Result) -> str:
    """
    Return a digest of *result* that is the same on all servers and in all versions of Python.

    >>> fingerprint("1")
    'c1b43b36df09f0bf0e0612b54e90e47d'
    >>> fingerprint("1") == fingerprint(1)
    False
    """
    match result:
        case str():
            data = b"$" + result.encode(errors="surrogatepass")
        case tuple():
            data = b"*" + "".join(map(fingerprint, result)).encode()
        case Failure(text=text):
            data = b"-" + fingerprint(text).encode()
        case _:
            data = f":{result}".encode()
    return sha256(data).hexdigest()[:FINGERPRINT_DIGITS]
