"""Converts the plain (JSON) values in a trace of protocol events back to the protocol's types."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, is_dataclass
from functools import cache, partial
from types import NoneType, UnionType
from typing import Any, ForwardRef, TypeAlias, Union, get_args, get_origin, get_type_hints

from composable_paxos import Message, ProposalID
from multipaxos.chain.links import DecidedLink, Link, Outcome, RequestID, Snapshot, Update
from multipaxos.chain.messages import ChainMessage
from multipaxos.machines.json_values import freeze
from multipaxos.machines.state_machine import Result
from multipaxos.trace.plain import names_of_fields

_Reader: TypeAlias = Callable[[Any], Any]

TRACED_VALUE: Any = Link | str | None
"""A proposal's value in a trace: a link, or a string in runs of single-decree Paxos."""


def unplain(value: object, hint: Any) -> Any:
    """
    Convert *value* back to the type *hint*; the inverse of :func:`~multipaxos.trace.plain.plain`.

    *hint* may be a protocol class, a union of them, ``str``, ``tuple[int, ...]`` and so on. Raises
    ValueError if *value* does not match it.
    """
    try:
        return _reader(hint)(value)
    except (TypeError, KeyError, AttributeError) as error:
        raise ValueError(f"{_short_repr(value)} is not a valid {_type_name(hint)}") from error


@dataclass(frozen=True, slots=True)
class UsersMessage:
    """A message of a user-defined strategy, whose class is not available here."""

    name: str
    fields: Mapping[str, object]


def parse_message(message: object) -> Message | ChainMessage:
    """Parse the plain *message*. Raises ValueError."""
    # MESSAGES has the message classes of all built-in strategies, by name. It is imported late,
    # because commands that only print should not load all strategies.
    from multipaxos.composition import MESSAGES  # noqa: PLC0415

    match message:
        case {"type": str(name)} if name in MESSAGES:
            return unplain(message, MESSAGES[name])  # type: ignore[no-any-return]
        case {"type": str(name), **fields} if name.isidentifier():
            _check_records(fields.values())
            return UsersMessage(name, {str(key): item for key, item in fields.items()})
        case _:
            raise ValueError(f"{_short_repr(message)} is not a message")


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
    """Parse a proposal id such as ``2.A`` (round 2 of server A). Raises ValueError."""
    if isinstance(text, str):
        number, dot, uid = text.partition(".")
        if dot and number.isascii() and number.isdigit():
            return ProposalID(int(number), uid)
    raise ValueError(f"{_short_repr(text)} is not a proposal id such as 2.A")


def parse_request(text: object) -> RequestID:
    """Parse a request id such as ``client/7``. Raises ValueError."""
    if isinstance(text, str):
        client, slash, sequence = text.rpartition("/")
        if slash and sequence.isascii() and sequence.isdigit():
            return RequestID(client, int(sequence))
    raise ValueError(f"{_short_repr(text)} is not a request id such as client/7")


# ------------------------------------------------------------------------------------------ readers


@cache
def _reader(hint: Any) -> _Reader:
    """Return the parser for the type *hint*."""
    if hint in _LEAF_READERS:
        return _LEAF_READERS[hint]
    origin = get_origin(hint)
    arguments = get_args(hint)
    if origin in (Union, UnionType):
        return _read_union(arguments)
    if origin is tuple:
        return _read_tuple(arguments)
    if isinstance(hint, str | ForwardRef):  # Result is the only recursive type.
        return partial(unplain, hint=Result)
    if origin is Mapping:
        read = _reader(arguments[1])
        return lambda value: {name: read(item) for name, item in value.items()}
    assert is_dataclass(hint), f"cannot convert back to {hint}"
    return _read_class(hint)


def _read_union(hints: Sequence[Any]) -> _Reader:
    records = {hint.__name__: _reader(hint) for hint in hints if names_of_fields(hint) is not None}
    others = [hint for hint in hints if hint in _LEAF_READERS or get_origin(hint) is tuple]
    readers = [_reader(hint) for hint in others]

    def read(value: Any) -> Any:
        if isinstance(value, dict):
            return records[value["type"]](value)
        if value is None and NoneType in hints:
            return None
        for read_item in readers:
            with suppress(TypeError):
                return read_item(value)
        raise TypeError

    return read


def _read_tuple(hints: Sequence[Any]) -> _Reader:
    if hints[-1] is Ellipsis:
        read_item = _reader(hints[0])
        return lambda value: tuple(read_item(item) for item in _as_list(value))
    readers = [_reader(hint) for hint in hints]

    def read(value: Any) -> Any:
        if len(_as_list(value)) != len(readers):
            raise TypeError
        return tuple(read_item(item) for read_item, item in zip(readers, value, strict=True))

    return read


def _read_class(cls: Any) -> _Reader:
    hints = get_type_hints(cls)
    readers: dict[str, _Reader] = {}
    for name in names_of_fields(cls) or ():
        if cls is Snapshot and name == "value":
            readers[name] = freeze  # The shape of a state depends on the state machine.
        else:
            readers[name] = _reader(hints[name])
    optional = _FIELDS_ADDED_LATER.get(cls.__name__, set())

    def read(value: Any) -> Any:
        expected_fields: Collection[str] = readers
        if not optional <= value.keys():
            omitted_fields = optional - value.keys()
            expected_fields = readers.keys() - omitted_fields
        if value["type"] != cls.__name__ or len(value) != len(expected_fields) + 1:
            raise TypeError
        return cls(**{name: readers[name](value[name]) for name in expected_fields})

    return read


def _as_list(value: Any) -> Any:
    if not isinstance(value, list | tuple):
        raise TypeError
    return value


def _read_scalar(*types: type) -> _Reader:
    def read(value: Any) -> Any:
        if not isinstance(value, types) or (isinstance(value, bool) and bool not in types):
            raise TypeError
        return value

    return read


def _short_repr(value: object) -> str:
    text = repr(value)
    return text if len(text) <= _REPR_LENGTH_MAX else f"{text[:_REPR_LENGTH_MAX]}..."


def _type_name(hint: Any) -> str:
    names = [getattr(part, "__name__", str(part)) for part in get_args(hint) or (hint,)]
    return " or ".join(names)


_REPR_LENGTH_MAX = 80

_FIELDS_ADDED_LATER = {
    "Snapshot": {"charter", "digest", "time", "tag", "proxies"},
    "Updates": {"passed", "tag"},
    "Founding": {"rules", "succeeds"},
    "Charter": {"users"},
    "Rules": {"quota_mib"},
    "WhereAreYou": {"release"},
    "IAmAt": {"release", "heard", "has_backup", "clock", "voters", "stamps"},
    "Sync": {"digest"},
}
"""The fields, by protocol class, that older traces lack. Only their names matter here."""

_LEAF_READERS: dict[Any, _Reader] = {
    ProposalID: parse_proposal,
    RequestID: parse_request,
    str: _read_scalar(str),
    int: _read_scalar(int),
    float: _read_scalar(int, float),
    bool: _read_scalar(bool),
}
_LEAF_READERS[Any] = _reader(TRACED_VALUE)
