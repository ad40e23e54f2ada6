"""
What real servers hold, told apart by its content.

A server's state has some fifty parts, most of which an event leaves alone. What cannot change is
looked at once, however many states hold it.
"""

from collections import deque
from collections.abc import Callable, Hashable, Iterable, Mapping
from dataclasses import fields
from enum import Enum
from functools import cache
from typing import Any

from typing_extensions import override

from composable_paxos import PaxosInstance
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.errors import MultipaxosError

SHARED = frozenset({"membership", "settings", "machine", "newest_machine", "quorums", "rng"})
"""Attributes that are given to every object of a server and never changed, or set anew by us."""

IRRELEVANT = SHARED | {
    "_durable",  # a copy of what stands in other attributes, kept to compare faster
    "saved",  # what is on the disk
    "outbox",  # empty between two events
    "backoff_seconds",  # how long a timer runs: here each may fire at any moment
    "asked",  # whether a Sync is on its way: see NEEDLESS
    "rivals",  # questions to take later: the network keeps each message, and may bring it again
}
"""Attributes that make no difference to what a server does next in this model."""

ATOMS = (str, int, float, bytes, bool, type(None), Enum)

COPIED = "servers may keep text, numbers, lists, tuples, sets, dictionaries and frozen dataclasses"


class UncopiableError(MultipaxosError, TypeError):
    """A server keeps something that cannot be copied here; the message says what, and where."""

    def __init__(self, text: str, attribute: str = "") -> None:
        """Say *text*, and in which *attribute* of the server it is, once that is known."""
        super().__init__(f"{text} (attribute {attribute!r})" if attribute else text)
        self.attribute = attribute


class UnexploredChanceError(MultipaxosError, NotImplementedError):
    """A strategy draws what the explorer cannot follow; the message says what to do instead."""

    def __init__(self) -> None:
        """Say what may be drawn."""
        super().__init__(
            "the explorer follows no chance but that of a timer's time: let a strategy decide by "
            "the link or the proposal's number"
        )


class Contents:
    """
    Tells the contents of objects apart, and looks at each frozen object only once.

    State: a token for each content of a frozen object that was met; and the objects that were met,
    by identity, each with its token. They are kept, so that no other object takes their identity.
    """

    def __init__(self) -> None:
        """Begin with nothing met."""
        self._tokens: dict[Hashable, object] = {}
        self._met: dict[int, tuple[object, object]] = {}

    def of(self, value: Any) -> Hashable:
        """
        Return what is equal for equal contents, hashable, and not changed with *value*.

        The order of a dictionary is part of it: the queue's is that of the proposals to come.
        """
        return _WAYS[type(value)](value, self)

    def of_frozen(self, value: Any) -> Hashable:
        """Return the token of a frozen dataclass: compare it with those of this object only."""
        met = self._met.get(id(value))
        if met is None:
            token = self._tokens.setdefault(self.of_fields(value), object())
            met = self._met[id(value)] = (value, token)
        return met[1]

    def of_fields(self, value: Any) -> Hashable:
        """Return what the fields of a dataclass hold."""
        kind: type = type(value)
        return kind, *self.of_each([getattr(value, name) for name in _field_names(kind)])

    def of_each(self, values: Iterable[Any]) -> list[Hashable]:
        """Return the content of each of *values*."""
        ways = _WAYS
        # Most values are text, numbers and the like, which need no call.
        return [v if (way := ways[type(v)]) is _itself else way(v, self) for v in values]


class WholeContents(Contents):
    """Looks at frozen objects each time: what it returns can be compared with anything."""

    @override
    def of_frozen(self, value: Any) -> Hashable:
        """Return all that *value* holds."""
        return self.of_fields(value)


WHOLE = WholeContents()


def is_frozen(kind: type) -> bool:
    """Tell whether *kind* is a frozen dataclass."""
    parameters = getattr(kind, "__dataclass_params__", None)
    return parameters is not None and bool(parameters.frozen)


class _Ways(dict[type, Callable[[Any, Contents], Hashable]]):
    """How objects of a kind are told apart: found out once for each kind."""

    def __missing__(self, kind: type) -> Callable[[Any, Contents], Hashable]:
        way = self[kind] = _how_to_tell(kind)
        return way


_WAYS = _Ways()


def _how_to_tell(kind: type) -> Callable[[Any, Contents], Hashable]:
    if issubclass(kind, BaseReplicatedValue | PaxosInstance):
        return _of_attributes
    if issubclass(kind, Mapping):
        return lambda value, contents: (
            tuple([(k, contents.of(v)) for k, v in value.items()]) if value else ()
        )
    if kind in (tuple, list, deque):
        return lambda value, contents: tuple(contents.of_each(value)) if value else ()
    if kind in (set, frozenset):
        return lambda value, contents: frozenset(map(contents.of, value))
    if is_frozen(kind):
        return lambda value, contents: contents.of_frozen(value)
    if issubclass(kind, ATOMS) or kind.__hash__ not in (None, object.__hash__):
        # Text, numbers and the like, but also a date in a message, tell themselves apart.
        return _itself
    raise UncopiableError(f"the explorer cannot tell a {kind.__name__} from others: {COPIED}")


def _itself(value: Any, _contents: Contents) -> Hashable:
    content: Hashable = value
    return content


def _of_attributes(value: Any, contents: Contents) -> Hashable:
    attributes = vars(value)
    names = _relevant(tuple(attributes))
    try:
        return names, *contents.of_each(map(attributes.__getitem__, names))
    except UncopiableError as error:
        if error.attribute:
            raise
        raise UncopiableError(str(error), _first_uncopiable(attributes, contents)) from error


def _first_uncopiable(attributes: Mapping[str, Any], contents: Contents) -> str:
    for name in _relevant(tuple(attributes)):
        try:
            contents.of(attributes[name])
        except UncopiableError:
            return name
    raise AssertionError("one of them could not be told from others")


@cache
def _field_names(kind: type) -> tuple[str, ...]:
    return tuple(field.name for field in fields(kind))


@cache
def _relevant(names: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(sorted(set(names) - IRRELEVANT))
