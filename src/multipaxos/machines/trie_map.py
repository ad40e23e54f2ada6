"""
A stand-in for ``immutables.Map``, for the Pythons for which that package has no wheel.

``contextvars`` keeps its variables in the hash trie from which ``immutables`` was derived. That
trie takes any key, but is undocumented and has no public name, so it is taken out of a context.

The servers of one cluster may use either class. So this one must fail wherever the original does.
"""
# ruff: noqa: SLF001 - the classes of this module share their tries

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextvars import Context
from gc import get_referents
from typing import TYPE_CHECKING, Any, Generic, Self, TypeAlias, TypeVar, final, overload

from typing_extensions import override

if TYPE_CHECKING:
    from collections.abc import Mapping as _Base
else:
    _Base = Generic  # An abstract base class would make isinstance() slow.

K = TypeVar("K")
T = TypeVar("T")
V_co = TypeVar("V_co", covariant=True)
_Items: TypeAlias = Mapping[K, T] | Iterable[tuple[K, T]]


def _empty_trie() -> Any:
    for part in get_referents(Context()):
        if type(part).__name__ == "hamt":
            return part
    raise ImportError(
        "multipaxos cannot use this Python's hash trie: install the package immutables"
    )


_EMPTY = _empty_trie()
_MISSING: Any = object()
_new = object.__new__


@final
class Map(_Base[K, V_co]):
    """An immutable mapping. Its methods return a modified copy, in logarithmic time."""

    # A pickle then holds the public name, and is loaded as the class that its reader uses.
    __module__ = "multipaxos"
    __slots__ = ("__weakref__", "_hash", "_trie")
    __reversed__ = None
    _hash: int

    @overload
    def __init__(self, /) -> None: ...
    @overload
    def __init__(self: "Map[str, T]", /, **keywords: T) -> None: ...
    @overload
    def __init__(self, items: _Items[K, V_co], /, **keywords: V_co) -> None: ...
    def __init__(self, items: Any = (), /, **keywords: Any) -> None:
        if type(items) is Map:
            self._trie: Any = _updated(items._trie, (), keywords)
        else:
            self._trie = _updated(_EMPTY, items, keywords)

    @override
    def __len__(self) -> int:
        return len(self._trie)

    @override
    def __contains__(self, key: object) -> bool:
        return key in self._trie

    @override
    def __getitem__(self, key: K) -> V_co:
        return self._trie[key]  # type: ignore[no-any-return]

    @override
    def __iter__(self) -> Iterator[K]:
        return iter(self._trie)  # type: ignore[no-any-return]

    @overload
    def get(self, key: K, /) -> V_co | None: ...
    @overload
    def get(self, key: K, default: V_co | T, /) -> V_co | T: ...
    @override
    def get(self, key: K, default: object = None, /) -> Any:
        """Return the value of *key*, or else *default*."""
        return self._trie.get(key, default)

    @override
    def keys(self) -> "MapKeys[K]":  # type: ignore[override]
        """Return the keys, in an order that differs between processes."""
        return MapKeys(self._trie, self._trie.keys)

    @override
    def values(self) -> "MapValues[V_co]":  # type: ignore[override]
        """Return the values, in the order of the keys."""
        return MapValues(self._trie, self._trie.values)

    @override
    def items(self) -> "MapItems[K, V_co]":  # type: ignore[override]
        """Return the pairs of a key and its value, in the order of the keys."""
        return MapItems(self._trie, self._trie.items)

    def set(self, key: K, value: V_co, /) -> "Map[K, V_co]":  # type: ignore[misc]
        """Return a map in which *key* has *value*."""
        trie = self._trie.set(key, value)
        return self if trie is self._trie else _wrap(trie)

    def delete(self, key: K, /) -> "Map[K, V_co]":
        """Return a map without *key*. Raises KeyError if it is missing."""
        return _wrap(_without(self._trie, key))

    def update(self, items: _Items[K, V_co] = (), /, **keywords: V_co) -> "Map[K, V_co]":  # type: ignore[misc]
        """Return a map that has these items too."""
        return _wrap(_updated(self._trie, items, keywords))

    def mutate(self) -> "MapMutation[K, V_co]":
        """Return a mutable copy, in constant time."""
        return MapMutation(self._trie)

    @override
    def __eq__(self, other: object) -> bool:
        return self._trie == other._trie if type(other) is Map else NotImplemented

    @override
    def __hash__(self) -> int:
        if not hasattr(self, "_hash"):
            self._hash = hash(frozenset(self._trie.items()))
        return self._hash

    @override
    def __reduce__(self) -> tuple[Any, ...]:
        return Map, (dict(self._trie.items()),)

    @override
    def __repr__(self) -> str:
        return f"immutables.Map({dict(self._trie.items())!r})"


Mapping.register(Map)


@final
class MapMutation(Generic[K, T]):
    """A mutable copy of a map. Once it is finished, a change raises ValueError."""

    __slots__ = ("_is_finished", "_trie")
    __iter__ = None
    __hash__ = None  # type: ignore[assignment]

    def __init__(self, trie: Any) -> None:
        self._trie = trie
        self._is_finished = False

    def __len__(self) -> int:
        return len(self._trie)

    def __contains__(self, key: object) -> bool:
        return key in self._trie

    def __getitem__(self, key: K) -> T:
        return self._trie[key]  # type: ignore[no-any-return]

    def get(self, key: K, default: object = None, /) -> Any:
        """Return the value of *key*, or else *default*."""
        return self._trie.get(key, default)

    def __setitem__(self, key: K, value: T, /) -> None:
        if self._is_finished:
            raise _finished_error()
        self._trie = self._trie.set(key, value)

    set = __setitem__

    def __delitem__(self, key: K) -> None:
        if self._is_finished:
            raise _finished_error()
        self._trie = _without(self._trie, key)

    def pop(self, key: K, default: object = _MISSING, /) -> Any:
        """Remove *key* and return its value. If it is missing, return *default* or raise."""
        if self._is_finished:
            raise _finished_error()
        value = self._trie.get(key, _MISSING)
        if value is not _MISSING:
            self._trie = self._trie.delete(key)
            return value
        if default is _MISSING:
            raise KeyError(key)
        return default

    def update(self, items: _Items[K, T] = (), /, **keywords: T) -> None:
        """Add these items."""
        if self._is_finished:
            raise _finished_error()
        self._trie = _updated(self._trie, items, keywords)

    def finish(self) -> Map[K, T]:
        """Return the contents as a map, in constant time."""
        self._is_finished = True
        return _wrap(self._trie)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._is_finished = True

    @override
    def __eq__(self, other: object) -> bool:
        return self._trie == other._trie if type(other) is MapMutation else NotImplemented

    @override
    def __repr__(self) -> str:
        return f"immutables.MapMutation({dict(self._trie.items())!r})"


class _View(Generic[V_co]):
    """The trie's own views are iterators. This one can be read more than once."""

    def __init__(self, trie: Any, iterate: Callable[[], Iterator[V_co]]) -> None:
        self._trie = trie
        self._iterate = iterate

    def __iter__(self) -> Iterator[V_co]:
        return self._iterate()

    def __len__(self) -> int:
        return len(self._trie)


class MapKeys(_View[V_co]):
    """The keys of a map."""

    def __contains__(self, key: object) -> bool:
        return key in self._trie


class MapValues(_View[V_co]):
    """The values of a map."""


class MapItems(_View[tuple[K, V_co]]):
    """The pairs of a map."""


def _wrap(trie: Any) -> Map[Any, Any]:
    result = _new(Map)
    result._trie = trie
    return result


def _updated(trie: Any, items: Any, keywords: dict[str, Any]) -> Any:
    pairs: Any = items.items() if isinstance(items, (dict, Map)) else items
    for key, value in pairs:
        trie = trie.set(key, value)
    for key, value in keywords.items():
        trie = trie.set(key, value)
    return trie


def _without(trie: Any, key: object) -> Any:
    smaller = trie.delete(key)
    if smaller is trie:
        raise KeyError(key)
    return smaller


def _finished_error() -> ValueError:
    return ValueError("the mutation has been finished")
