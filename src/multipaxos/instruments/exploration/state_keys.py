"""
Clones servers and Paxos instances for the model checker, and computes hashable keys for them.

The model checker moves between thousands of states of one server, each a real instance of a
``BaseReplicatedValue`` subclass. An event runs on a copy that shares only immutable objects. A
shared mutable object would leak changes from one branch of the search into another, and hide
violations.

A server has some fifty attributes, and an event changes few of them. Each immutable object is
examined once, however many states hold it.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Hashable, Iterable, Mapping
from dataclasses import fields, is_dataclass
from enum import Enum
from functools import cache
from typing import Any, TypeVar

from typing_extensions import override

from composable_paxos import PaxosInstance
from multipaxos.chain.effects import Outbox
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.errors import MultipaxosError

T = TypeVar("T")

SHARED_ATTRIBUTES = frozenset(
    {"membership", "settings", "machine", "newest_machine", "quorums", "rng"}
)
"""Attributes that all copies of a server share: constant, or reset before each event."""

IGNORED_ATTRIBUTES = SHARED_ATTRIBUTES | {
    "_durable",  # a copy of other attributes, kept for faster comparison
    "_fast_path_id",  # whether the fast path is open, which changes no behaviour
    "saved",  # what is on the disk
    "outbox",  # the pending saves and messages: empty between two events
    "backoff_seconds",  # how long a timer runs: here each may fire at any moment
    "is_catch_up_pending",  # a catch-up request is in flight: see chain.process.IGNORED_TIMERS
    "deferred_prepares",  # deferred requests: the network can deliver each of them again
}
"""Attributes that make no difference to what a server does next in this model."""

SCALAR_TYPES = (str, int, float, bytes, bool, type(None), Enum)

SUPPORTED_TYPES_HINT = (
    "servers may keep text, numbers, lists, tuples, sets, dictionaries and dataclasses"
)


class UncopiableError(MultipaxosError, TypeError):
    """A server holds an object that the explorer cannot copy."""

    def __init__(self, text: str, attribute: str = "") -> None:
        if attribute:
            text = f"{text} (attribute {attribute!r})"
        super().__init__(text)
        self.attribute = attribute


class UnsupportedRandomnessError(MultipaxosError, NotImplementedError):
    """A strategy uses randomness that the explorer cannot model."""

    def __init__(self) -> None:
        super().__init__(
            "the explorer supports randomness only in timer delays: let the strategy decide by "
            "the link or the proposal number"
        )


class KeyBuilder:
    """Computes keys for the content of objects, examining each frozen object only once."""

    def __init__(self) -> None:
        self._tokens: dict[Hashable, object] = {}
        """A token for each distinct frozen content."""
        self._tokens_by_object_id: dict[int, tuple[object, object]] = {}
        """
        Each frozen object and its token, by the object's id.

        The objects are kept alive so that their ids are not reused.
        """

    def key(self, value: Any) -> Hashable:
        """
        Return an immutable key that is equal for values with equal content.

        Dictionary order matters, because the request queue's order decides what is proposed next.
        """
        return _KEY_FUNCTIONS[type(value)](value, self)

    def frozen_key(self, value: Any) -> Hashable:
        """Return the token of a frozen dataclass. It is valid only within this instance."""
        cached = self._tokens_by_object_id.get(id(value))
        if cached is None:
            token = self._tokens.setdefault(self.fields_key(value), object())
            cached = self._tokens_by_object_id[id(value)] = (value, token)
        return cached[1]

    def fields_key(self, value: Any) -> Hashable:
        """Return the key of a dataclass, built from its fields."""
        kind: type = type(value)
        return kind, *self.item_keys([getattr(value, name) for name in _field_names(kind)])

    def mapping_key(self, value: Mapping[Any, Any]) -> Hashable:
        """Return the key of a mapping, which depends on the order of its items."""
        return tuple([(key, self.key(item)) for key, item in value.items()])

    def item_keys(self, values: Iterable[Any]) -> list[Hashable]:
        """Return the key of each of *values*."""
        key_functions = _KEY_FUNCTIONS
        # This is an inner loop. Most values are scalars, which need no call.
        return [
            v if (key_function := key_functions[type(v)]) is _identity else key_function(v, self)
            for v in values
        ]


class PortableKeyBuilder(KeyBuilder):
    """Uses no tokens, so its keys can be compared across searches."""

    @override
    def frozen_key(self, value: Any) -> Hashable:
        return self.fields_key(value)


PORTABLE_KEYS = PortableKeyBuilder()


class _UnorderedKeyBuilder(PortableKeyBuilder):
    @override
    def mapping_key(self, value: Mapping[Any, Any]) -> Hashable:
        return frozenset([(key, self.key(item)) for key, item in value.items()])


def paxos_instance_key(roles: PaxosInstance) -> Hashable:
    """Return a key for all attributes of *roles*. No role depends on the order of a dictionary."""
    return _UnorderedKeyBuilder().key(vars(roles))


def is_frozen(kind: type) -> bool:
    """Return whether *kind* is a dataclass that is frozen, or hashable and so treated as frozen."""
    parameters = getattr(kind, "__dataclass_params__", None)
    return parameters is not None and bool(parameters.frozen or parameters.unsafe_hash)


class TypeCache(dict[type, T]):
    """Caches what *find* returns for each type. A lookup is quicker than a cached call."""

    def __init__(self, find: Callable[[type], T]) -> None:
        self._find = find

    def __missing__(self, kind: type) -> T:
        return self.setdefault(kind, self._find(kind))


class Numbering(dict[T, int]):
    """Gives each key the next number when it is first looked up. *by_number* is the inverse."""

    def __init__(self, *first: T) -> None:
        super().__init__({key: number for number, key in enumerate(first)})
        self.by_number = list(first)

    def __missing__(self, key: T) -> int:
        self.by_number.append(key)
        return self.setdefault(key, len(self))


def _find_key_function(kind: type) -> Callable[[Any, KeyBuilder], Hashable]:  # noqa: PLR0911 - one for each kind
    if issubclass(kind, BaseReplicatedValue | PaxosInstance):
        return _attributes_key
    if issubclass(kind, Mapping):
        return lambda value, builder: builder.mapping_key(value) if value else ()
    if kind in (tuple, list, deque):
        return lambda value, builder: tuple(builder.item_keys(value)) if value else ()
    if kind in (set, frozenset):
        return lambda value, builder: frozenset(map(builder.key, value))
    if is_frozen(kind):
        return lambda value, builder: builder.frozen_key(value)
    if is_dataclass(kind):
        return lambda value, builder: builder.fields_key(value)
    if issubclass(kind, SCALAR_TYPES) or kind.__hash__ not in (None, object.__hash__):
        # A hashable value, such as a string or a date, is its own key.
        return _identity
    raise UncopiableError(
        f"the explorer cannot compare objects of type {kind.__name__}: {SUPPORTED_TYPES_HINT}"
    )


_KEY_FUNCTIONS = TypeCache(_find_key_function)


def _identity(value: Any, _builder: KeyBuilder | None = None) -> Any:
    return value


def _attributes_key(value: Any, builder: KeyBuilder) -> Hashable:
    attributes = vars(value)
    names = _relevant_attributes(tuple(attributes))
    parts: list[Hashable] = [names]
    for name in names:
        part = attributes[name]
        try:
            key_function = _KEY_FUNCTIONS[type(part)]
            if key_function is _identity:
                parts.append(part)
            else:
                parts.append(key_function(part, builder))
        except UncopiableError as error:
            if error.attribute:
                raise
            raise UncopiableError(str(error), name) from error
    return tuple(parts)


@cache
def _field_names(kind: type) -> tuple[str, ...]:
    # A "derived" field is never saved or sent.
    return tuple(field.name for field in fields(kind) if "derived" not in field.metadata)


@cache
def _relevant_attributes(names: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(sorted(set(names) - IGNORED_ATTRIBUTES))


def clone(value: T) -> T:
    """
    Return a copy of *value* that shares only immutable objects.

    Raises UncopiableError for an unknown type, rather than share it silently.
    """
    copy: T = _CLONE_FUNCTIONS[type(value)](value)
    return copy


def _find_clone_function(kind: type) -> Callable[[Any], Any]:  # noqa: PLR0911 - one for each kind
    if kind is Outbox:
        return lambda _: Outbox()  # Between two events it is empty.
    if kind in (dict, Counter):
        return lambda value: kind({k: clone(v) for k, v in value.items()}) if value else kind()
    if kind is defaultdict:
        return lambda value: defaultdict(value.default_factory, clone(dict(value)))
    if kind is set:
        return set
    if kind in (list, tuple, deque):
        return lambda value: kind(map(clone, value)) if value else kind()
    if kind is frozenset or issubclass(kind, (*SCALAR_TYPES, tuple)) or is_frozen(kind):
        return _identity
    if issubclass(kind, BaseReplicatedValue | PaxosInstance):
        return _clone_object
    if is_dataclass(kind):
        return _clone_dataclass
    raise UncopiableError(
        f"the explorer cannot copy objects of type {kind.__name__}: {SUPPORTED_TYPES_HINT}"
    )


_CLONE_FUNCTIONS = TypeCache(_find_clone_function)


def _clone_dataclass(value: Any) -> Any:
    duplicate = object.__new__(type(value))
    for field in fields(value):
        setattr(duplicate, field.name, clone(getattr(value, field.name)))
    return duplicate


def _clone_object(value: Any) -> Any:
    duplicate = object.__new__(type(value))
    attributes = duplicate.__dict__ = vars(value).copy()
    for name, item in vars(value).items():
        if name in SHARED_ATTRIBUTES:
            continue
        copy = _CLONE_FUNCTIONS[type(item)]
        # Most attributes are immutable and need no call.
        if copy is not _identity:
            attributes[name] = copy(item)
    return duplicate
