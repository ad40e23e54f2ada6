"""Converts plain trace values back to the protocol's types, for checkers."""

import types
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, fields, is_dataclass
from functools import cache
from typing import Any, TypeAlias, Union, get_args, get_origin, get_type_hints

from composable_paxos import Message, ProposalID
from multipaxos.chain.fields import without_none
from multipaxos.chain.links import DecidedLink, Link, Outcome, RequestID, Snapshot, Update
from multipaxos.chain.messages import ChainMessage
from multipaxos.machines.state_machine import Failure, Result
from multipaxos.machines.values import freeze

_Reader: TypeAlias = Callable[[Any], Any]

TRACED_VALUE: Any = Link | str | None
"""A proposal's value in a trace: a link, or a string when bare Paxos roles are explored."""


def unplain(value: object, hint: Any) -> Any:
    """
    Convert *value* back to the type *hint*; the inverse of :func:`~multipaxos.trace.plain.plain`.

    *hint* may be a protocol class, a union of them, ``str``, ``tuple[int, ...]`` and so on. Raises
    ValueError if *value* does not match it.
    """
    try:
        return _reader(hint)(value)
    except (TypeError, KeyError, AttributeError) as error:
        raise ValueError(f"{_shown(value)} is not a valid {_named(hint)}") from error


@dataclass(frozen=True, slots=True)
class UsersMessage:
    """A message of a user's strategy, whose class is not at hand: its *name* and plain *fields*."""

    name: str
    fields: Mapping[str, object]


def parse_message(message: object) -> Message | ChainMessage:
    """Parse the plain *message*. Raises ValueError."""
    # Imported late, because commands that only print should not load all strategies.
    from multipaxos.composition import MESSAGES  # noqa: PLC0415

    match message:
        case {"type": str(name)} if name in MESSAGES:
            return unplain(message, MESSAGES[name])  # type: ignore[no-any-return]
        case {"type": str(name), **named} if name.isidentifier():
            _check_records(named.values())
            return UsersMessage(name, {str(key): item for key, item in named.items()})
        case _:
            raise ValueError(f"{_shown(message)} is not a message")


def _check_records(values: Iterable[object]) -> None:
    """Raise ValueError unless every object in *values* is one that a message may hold."""
    for value in values:
        if isinstance(value, dict):
            unplain(value, Link | Update | DecidedLink | Snapshot)
        elif isinstance(value, list):
            _check_records(value)


def parse_link(link: object) -> Link:
    """Parse the plain *link*. Raises ValueError."""
    return unplain(link, Link)  # type: ignore[no-any-return]


def parse_outcome(outcome: object) -> Outcome:
    """Parse the plain *outcome*. Raises ValueError."""
    return unplain(outcome, Outcome)  # type: ignore[no-any-return]


def parse_proposal(text: object) -> ProposalID:
    """Parse a proposal id such as ``2.A``. Raises ValueError."""
    if isinstance(text, str):
        number, dot, uid = text.partition(".")
        if dot and number.isascii() and number.isdigit():
            return ProposalID(int(number), uid)
    raise ValueError(f"{_shown(text)} is not a proposal id such as 2.A")


def parse_request(text: object) -> RequestID:
    """Parse a request id such as ``client/7``. Raises ValueError."""
    if isinstance(text, str):
        client, slash, sequence = text.rpartition("/")
        if slash and sequence.isascii() and sequence.isdigit():
            return RequestID(client, int(sequence))
    raise ValueError(f"{_shown(text)} is not a request id such as client/7")


# ------------------------------------------------------------------------------------------ readers


@cache
def _reader(hint: Any) -> _Reader:
    """Return the parser for the type *hint*."""
    special = _SPECIAL.get(hint)
    if special is not None:
        return special
    origin, arguments = get_origin(hint), get_args(hint)
    if without_none(hint) in (ProposalID, RequestID):
        read = _reader(without_none(hint))
        return lambda value: None if value is None else read(value)
    if origin in (Union, types.UnionType):
        return _read_union(arguments)
    if origin is tuple:
        return _read_tuple(arguments)
    if origin is Mapping:
        return _read_mapping(arguments[1])
    assert is_dataclass(hint), f"no way back to {hint}"
    return _read_class(hint)


def _read_union(hints: Sequence[Any]) -> _Reader:
    records = [hint for hint in hints if is_dataclass(hint)]
    classes = {hint.__name__: _reader(hint) for hint in hints if hint in records}
    lists = [_reader(hint) for hint in hints if get_origin(hint) is tuple]
    scalars = tuple(hint for hint in hints if isinstance(hint, type) and hint not in records)

    def read(value: Any) -> Any:
        if isinstance(value, dict):
            return classes[value["type"]](value)
        if lists and isinstance(value, list | tuple):
            return lists[0](value)
        if not isinstance(value, scalars):
            raise TypeError
        return value

    return read


def _read_tuple(hints: Sequence[Any]) -> _Reader:
    if hints[-1] is Ellipsis:
        read_one = _reader(hints[0])
        return lambda value: tuple(read_one(item) for item in _as_list(value))
    readers = [_reader(hint) for hint in hints]

    def read(value: Any) -> Any:
        if len(_as_list(value)) != len(readers):
            raise TypeError
        return tuple(read_one(item) for read_one, item in zip(readers, value, strict=True))

    return read


def _read_mapping(hint: Any) -> _Reader:
    read = _reader(hint)
    return lambda value: {name: read(item) for name, item in value.items()}


def _read_class(named: Any) -> _Reader:
    hints = get_type_hints(named)
    readers = {
        field.name: _OPAQUE.get((named.__name__, field.name)) or _reader(hints[field.name])
        for field in fields(named)
        if "derived" not in field.metadata
    }
    later = {name for name in readers if (named.__name__, name) in _LATER}

    def read(value: Any) -> Any:
        told = readers if later <= value.keys() else readers.keys() - (later - value.keys())
        if value["type"] != named.__name__ or len(value) != len(told) + 1:
            raise TypeError
        return named(**{name: readers[name](value[name]) for name in told})

    return read


def _read_result(value: Any) -> Result:
    match value:
        case {"type": "Failure", "text": str(text)}:
            return Failure(text)
        case list():
            return tuple(map(_read_result, value))
        case bool() | int() | str() | None:
            return value
        case _:
            raise TypeError


def _as_list(value: Any) -> Any:
    if not isinstance(value, list | tuple):
        raise TypeError
    return value


def _read_scalar(*wanted: type) -> _Reader:
    def read(value: Any) -> Any:
        if not isinstance(value, wanted) or (isinstance(value, bool) and bool not in wanted):
            raise TypeError
        return value

    return read


def _shown(value: object) -> str:
    shown = repr(value)
    return shown if len(shown) <= _SHOWN_MAX else f"{shown[:_SHOWN_MAX]}..."


def _named(hint: Any) -> str:
    names = [getattr(part, "__name__", str(part)) for part in get_args(hint) or (hint,)]
    return " or ".join(names)


_SHOWN_MAX = 80

_OPAQUE: dict[tuple[str, str], _Reader] = {
    ("Snapshot", "value"): freeze,
    ("Session", "result"): _read_result,
    ("Answered", "result"): _read_result,
    ("Chosen", "result"): _read_result,
}
"""The fields, by class and name, whose content is defined by the state machine."""

_LATER = frozenset(
    {
        ("Snapshot", "charter"),
        ("Snapshot", "digest"),
        ("Snapshot", "time"),
        ("Snapshot", "tag"),
        ("Updates", "passed"),
        ("Updates", "tag"),
        ("Founding", "rules"),
        ("Rules", "quota_mib"),
        ("Founding", "succeeds"),
        ("WhereAreYou", "release"),
        ("IAmAt", "release"),
        ("IAmAt", "heard"),
        ("IAmAt", "has_backup"),
        ("IAmAt", "clock"),
        ("IAmAt", "voters"),
        ("IAmAt", "stamps"),
        ("Sync", "digest"),
    }
)
"""The fields, by class and name, that are missing in traces of older versions."""

_SPECIAL: dict[Any, _Reader] = {
    ProposalID: parse_proposal,
    RequestID: parse_request,
    str: _read_scalar(str),
    int: _read_scalar(int),
    float: _read_scalar(int, float),
    bool: _read_scalar(bool),
}
_SPECIAL[Any] = _reader(TRACED_VALUE)
