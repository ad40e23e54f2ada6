"""A dict-like view of the keys in a replicated store. The values are stored as JSON."""

from collections.abc import (
    ItemsView,
    Iterable,
    Iterator,
    KeysView,
    Mapping,
    MutableMapping,
    ValuesView,
)
from contextlib import suppress
from typing import Any, Generic, overload

from typing_extensions import TypeVar, override

from multipaxos.client.atomic.attempt import Attempt, current_attempt
from multipaxos.client.atomic.requests import RESERVATION_SUFFIX
from multipaxos.client.calls import to_ttl_ms
from multipaxos.client.codecs.introspection import reachable_objects
from multipaxos.client.codecs.origin_registry import ORIGIN_REGISTRY
from multipaxos.client.codecs.typed import TypedCodec
from multipaxos.client.codecs.untyped import Codec
from multipaxos.client.methods import AsyncMethods, BlockingMethods
from multipaxos.machines.texts.patterns import escape_pattern

V = TypeVar("V", default=Any)
D = TypeVar("D")

EXPIRY_SECONDS_MAX = 10**10
"""About 300 years. A TTL that is too long for the servers would fail only one write of a commit."""

_MISSING: Any = object()


class ReplicatedDict(MutableMapping[str, V], Generic[V]):
    """
    A dict-like view of those keys in *store* that begin with *prefix*.

    The keys are strings, and the values are stored as JSON. With *type*, they are objects of that
    type: a dataclass, a pydantic model, or anything else that msgspec knows.

    Spell out a union for mypy too, as in ``ReplicatedDict[int | None]``.

    Within an atomic function (a transaction under ``@store.atomic``), it behaves like an ordinary
    dict, and a change in place is written too. With an asyncio store, it works only there.

    Elsewhere each operation is a request, and raises the store's errors. A value that is read is a
    copy, so assign it again after changing it. ``d[key] += 1`` is two steps.

    In the examples, ``dictionary`` is a store: a client that is connected to a key-value cluster.

    >>> settings = ReplicatedDict(dictionary, "settings/")
    >>> settings["database"] = {"host": "alpha", "port": 5432}
    >>> settings["database"]["port"]
    5432
    >>> settings.setdefault("retries", 3), sorted(settings)
    (3, ['database', 'retries'])
    """

    @overload
    def __init__(
        self, store: BlockingMethods | AsyncMethods, prefix: str = ..., *, type: type[V]
    ) -> None: ...

    @overload
    def __init__(
        self, store: BlockingMethods | AsyncMethods, prefix: str = ..., *, type: object = ...
    ) -> None: ...

    def __init__(
        self,
        store: BlockingMethods | AsyncMethods,
        prefix: str = "dict/",
        *,
        type: object = None,  # noqa: A002 - as in msgspec
    ) -> None:
        """Wrap *store*; nothing is read yet. An asyncio store needs a *type*."""
        is_typed_async = type is not None and isinstance(store, AsyncMethods)
        if not (isinstance(store, BlockingMethods) or is_typed_async):
            raise TypeError(
                "a ReplicatedDict needs connect() or a BlockingReplicatedValue; with type=, it "
                "also takes await connect_async() or a ReplicatedValue"
            )
        self.store: Any = store
        self.prefix = prefix
        self._codec = Codec() if type is None else TypedCodec(type)

    @override
    def __getitem__(self, key: str) -> V:
        full_key = self._full_key(key)
        if (attempt := self._current_attempt()) is None:
            return self._decode(key, self.store.get(full_key))
        if not attempt.has(full_key):
            raise KeyError(key)
        value: V = attempt.get(full_key, self._codec)
        return value

    @override
    def __setitem__(self, key: str, value: V) -> None:
        full_key = self._writable_full_key(key)
        if attempt := self._current_attempt():
            attempt.assign(full_key, value, self._codec)
        elif self._needs_atomic_function():
            self.update({key: value})
        else:
            self.store.set(full_key, self._codec.encode(full_key, value))

    @override
    def __delitem__(self, key: str) -> None:
        full_key = self._full_key(key)
        attempt = self._current_attempt()
        if attempt and attempt.has(full_key):
            attempt.delete(full_key)
        elif attempt or not self.store.delete(full_key):
            raise KeyError(key)

    @override
    def __contains__(self, key: object) -> bool:
        attempt = self._current_attempt()
        exists = attempt.has if attempt else self.store.exists
        return isinstance(key, str) and bool(exists(self._full_key(key)))

    @override
    def __iter__(self) -> Iterator[str]:
        attempt = self._current_attempt()
        if attempt:
            full_keys = attempt.list_keys(self.prefix)
        else:
            full_keys = self.store.keys(escape_pattern(self.prefix) + "*")
        # Hide the temporary keys with which atomic functions reserve contended keys.
        return (
            key.removeprefix(self.prefix)
            for key in full_keys
            if not key.endswith(RESERVATION_SUFFIX)
        )

    @override
    def __len__(self) -> int:
        return sum(1 for _ in self)

    @override
    def __repr__(self) -> str:
        return f"<ReplicatedDict {self.prefix!r}>"

    def get_many(self, *keys: str) -> list[V | None]:
        """Return the values of *keys* with one read; None for each key that does not exist."""
        if (attempt := self._current_attempt()) is None:
            return [*self.store.atomic(self.get_many)(*keys)]
        attempt.require_keys(map(self._full_key, keys))
        return [*map(self.get, keys)]

    def expire(self, key: str, seconds: float | None) -> bool:
        """
        Let *key* expire in *seconds*, or never if that is None; return whether the key exists.

        Within an atomic function, this is part of the commit, from which the time counts. A later
        write of the key removes its expiry.

        >>> replies = ReplicatedDict(dictionary, "replies/", type=str)
        >>> replies["request 17"] = "done"
        >>> replies.expire("request 17", 3600), replies.expire("request 18", 3600)
        (True, False)
        """
        full_key = self._full_key(key)
        ttl_ms = None if seconds is None else to_ttl_ms(seconds)
        if seconds is not None and seconds > EXPIRY_SECONDS_MAX:
            raise ValueError(f"a time to live of {seconds!r} seconds is too long: pass None")
        if (attempt := self._current_attempt()) is None:
            return self.store.expire(full_key, seconds) or (seconds is None and key in self)
        if exists := attempt.has(full_key):
            attempt.expire(full_key, ttl_ms)
        return exists

    def copy(self) -> dict[str, V]:
        """Return an ordinary dict of all items, as they were at one moment."""
        if self._current_attempt():
            return {key: self[key] for key in self}
        snapshot = self.store.get_prefix(self.prefix)
        json_by_key = {
            key.removeprefix(self.prefix): json_value for key, json_value in snapshot.items()
        }
        return {key: self._decode(key, json_value) for key, json_value in json_by_key.items()}

    @override
    def keys(self) -> KeysView[str]:
        """Return a view of the keys. An atomic function may return it."""
        if self._current_attempt():
            return dict.fromkeys(self).keys()
        return super().keys()

    @override
    def items(self) -> ItemsView[str, V]:
        """Return all items, as they were at one moment."""
        return self.copy().items()

    @override
    def values(self) -> ValuesView[V]:
        """Return all values, as they were at one moment."""
        return self.copy().values()

    @override
    def update(  # type: ignore[override]
        self, other: Mapping[str, V] | Iterable[tuple[str, V]] = (), /, **more: V
    ) -> None:
        """Set all these items in one step."""
        items = dict(other, **more)
        if self._needs_atomic_function():
            # The items are not passed as an argument, which would be copied for each attempt.
            self.store.atomic(lambda: MutableMapping.update(self, items))()
        else:
            encode = self._codec.encode
            json_by_key = {self._writable_full_key(key): encode(key, items[key]) for key in items}
            self.store.set_many(json_by_key)

    @override
    def setdefault(self, key: str, default: V = None, /) -> V:  # type: ignore[assignment]
        """Set *key* unless it exists, in one step; return its value."""
        if self._current_attempt():
            return super().setdefault(key, default)
        if self._needs_atomic_function():
            default_objects, _ = reachable_objects(default)
            if any(object_id in ORIGIN_REGISTRY.entries for object_id in default_objects):
                # The registry lists objects that were read from JSON with fields that their class
                # does not declare. Only an atomic function preserves those fields.
                value: V = self.store.atomic(self.setdefault)(key, default)
                return value
        json_value = self._codec.encode(self._writable_full_key(key), default)
        old = self.store.call("SET", self._full_key(key), json_value, "NX", "GET")
        stored_json = json_value if old is None else old
        return self._decode(key, stored_json)

    @overload
    def pop(self, key: str, /) -> V: ...

    @overload
    def pop(self, key: str, default: D, /) -> V | D: ...

    @override
    def pop(self, key: str, default: Any = _MISSING, /) -> Any:
        """Remove *key* and return its value, in one step: only one caller gets it."""
        try:
            if self._needs_atomic_function():
                return self.store.atomic(super().pop)(key)
            return self._decode(key, self.store.call("GETDEL", self._full_key(key)))
        except KeyError:
            if default is _MISSING:
                raise
            return default

    @override
    def popitem(self) -> tuple[str, V]:
        """Remove and return some item; only one caller gets it."""
        for key in self:
            with suppress(KeyError):
                return key, self.pop(key)
        raise KeyError("the dict is empty")

    @override
    def clear(self) -> None:
        """Remove all items. An item that is added meanwhile may stay."""
        if self._current_attempt():
            raise TypeError("an atomic function cannot clear a dict: use store.delete_prefix")
        self.store.delete_prefix(self.prefix)

    def _current_attempt(self) -> Attempt | None:
        """Return the current attempt of the atomic function that the caller is in, if any."""
        attempt = current_attempt(self.store)
        if attempt is None and isinstance(self.store, AsyncMethods):
            raise TypeError("with an asyncio store, use a dict in a function under @store.atomic")
        return attempt

    def _needs_atomic_function(self) -> bool:
        """Return whether to write in an atomic function. A typed dict checks what it replaces."""
        return self._current_attempt() is not None or self._codec.type is not None

    def _full_key(self, key: object) -> str:
        if not isinstance(key, str):
            raise TypeError(f"the keys of a ReplicatedDict are strings, not {type(key).__name__}")
        return self.prefix + key

    def _writable_full_key(self, key: object) -> str:
        full_key = self._full_key(key)
        if full_key.endswith(RESERVATION_SUFFIX):
            raise ValueError(
                f"the key {key!r} is reserved, since it ends with {RESERVATION_SUFFIX!r}"
            )
        return full_key

    def _decode(self, key: str, json_value: str | None) -> V:
        if json_value is None:
            raise KeyError(key)
        value: V = self._codec.decode_and_track(self._full_key(key), json_value)
        return value
