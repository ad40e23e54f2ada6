"""A dict-like view of the keys in a replicated store. The values are stored as JSON."""
# ruff: noqa: SLF001 - StoreProtocol declares the private names of a store

from collections.abc import (
    Callable,
    Coroutine,
    ItemsView,
    Iterable,
    Iterator,
    KeysView,
    Mapping,
    MutableMapping,
    ValuesView,
)
from contextlib import suppress
from datetime import timedelta
from functools import partial
from random import Random
from typing import Any, Generic, overload

from typing_extensions import TypeVar, override

from multipaxos.client.calls import to_ttl_ms
from multipaxos.client.transport.backend import run_blocking
from multipaxos.machines.keyspace.entries import INTEGER_MAX
from multipaxos.machines.keyspace.recipe_formats import RESERVATION_SUFFIX
from multipaxos.machines.state_machine import Command
from multipaxos.objects.atomic.attempt import Attempt, current_attempt
from multipaxos.objects.codecs.introspection import find_mutable_part, reachable_objects
from multipaxos.objects.codecs.origin_registry import ORIGIN_REGISTRY
from multipaxos.objects.codecs.typed import TypedCodec
from multipaxos.objects.codecs.untyped import Codec
from multipaxos.objects.key_owners import register_dict
from multipaxos.objects.listings import (
    Count,
    Page,
    list_keys,
    read_count,
    read_page,
    read_page_keys,
    visible_keys,
)
from multipaxos.objects.loopless import FinishedCoroutine, is_loop_running
from multipaxos.objects.store_protocol import BlockingStoreProtocol, StoreProtocol, is_async_store
from multipaxos.objects.templates import is_read_by_template

V = TypeVar("V", default=Any)
D = TypeVar("D")

EXPIRY_SECONDS_MAX = 10**10
"""About 300 years. A TTL that is too long for the servers would fail only one write of a commit."""
POPITEM_CANDIDATES = 32
"""How many items ``popitem`` chooses from, once another caller has taken the first."""

_MISSING: Any = object()


class ReplicatedDict(MutableMapping[str, V], Generic[V]):
    """
    A dict-like view of those keys in *store* that begin with *prefix*.

    The keys are strings, and the values are stored as JSON. With *type*, they are objects of that
    type: a dataclass, a pydantic model, or anything else that msgspec knows.

    Spell out a union for mypy too, as in ``ReplicatedDict[int | None]``.

    Within an atomic function (a transaction under ``@store.atomic``), it behaves like an ordinary
    dict, and a change in place is written too. With an asyncio store, only :meth:`aget`,
    :meth:`aset` and :meth:`apage` work outside such a function.

    Elsewhere each operation is a request, and raises the store's errors. Use the dict as a cache
    there, with :meth:`get` and :meth:`set`. ``d[key] = value`` raises TypeError, because
    ``d[key] += 1`` could lose an update. A change in place would be lost too, so ``d[key]``,
    ``setdefault``, ``values`` and ``items`` raise RuntimeError for a value that can be changed,
    except in a template. ``get``, ``get_many``, ``pop``, ``page`` and ``copy`` return copies.

    In the examples, ``dictionary`` is a store: a client that is connected to a key-value cluster.

    >>> settings = ReplicatedDict(dictionary, "settings/")
    >>> settings.set("database", {"host": "alpha", "port": 5432})
    >>> settings.get("database")["port"]
    5432
    >>> settings.setdefault("retries", 3), sorted(settings)
    (3, ['database', 'retries'])
    """

    @overload
    def __init__(
        self,
        store: StoreProtocol,
        prefix: str,
        *,
        type: type[V],
        allow_overlap: bool = ...,
    ) -> None: ...

    @overload
    def __init__(
        self,
        store: StoreProtocol,
        prefix: str,
        *,
        type: object = ...,
        allow_overlap: bool = ...,
    ) -> None: ...

    def __init__(
        self,
        store: StoreProtocol,
        prefix: str | None = None,
        *,
        type: object = None,  # noqa: A002 - as in msgspec
        allow_overlap: bool = False,
    ) -> None:
        """
        Wrap *store*; nothing is read yet. An asyncio store needs a *type*.

        *prefix* must end in a separator such as ``/``. The dict's keys may not overlap those of a
        recipe, or of a dict with another prefix, that this process has on *store*. *allow_overlap*
        lifts both rules.
        """
        is_store = hasattr(store.__class__, "atomic")
        if not is_store or (is_async_store(store) and type is None):
            raise TypeError(
                "a ReplicatedDict needs a store, such as one from join() or connect(). With a "
                "store for asyncio, it also needs type="
            )
        if not isinstance(prefix, str):
            raise TypeError(
                'a ReplicatedDict needs a prefix, as in ReplicatedDict(store, "seats/"). The data '
                'of a dict that had no prefix is under "dict/"'
            )
        self.store: Any = store
        """The store that the program has given, with all its methods."""
        self._is_async = is_async_store(store)
        self.prefix = prefix
        self._codec = Codec() if type is None else TypedCodec(type)
        self._registration = None if allow_overlap else register_dict(store, prefix)

    @override
    def __getitem__(self, key: str) -> V:
        value = self.get(key, _MISSING)
        if value is _MISSING:
            raise KeyError(key)
        self._refuse_mutable_copies({key: value})
        return value

    @override
    def __setitem__(self, key: str, value: V) -> None:
        full_key = self._writable_full_key(key)
        attempt = current_attempt(self._store)
        if attempt is None:
            setter = "await d.aset" if self._is_async else "d.set"
            raise TypeError(
                f"cannot assign to {full_key!r} outside an atomic function, where d[key] += 1 "
                "could lose an update. To change a value, use a function under @store.atomic. To "
                f"overwrite it, use {setter}(key, value)"
            )
        attempt.assign(full_key, value, self._codec)

    @override
    def __delitem__(self, key: str) -> None:
        full_key = self._full_key(key)
        attempt = self._current_attempt()
        if attempt and attempt.has(full_key):
            attempt.delete(full_key)
        elif attempt or not self._store.delete(full_key):
            raise KeyError(key)

    @override
    def __contains__(self, key: object) -> bool:
        attempt = self._current_attempt()
        if not isinstance(key, str):
            return False
        full_key = self._full_key(key)
        if attempt:
            return attempt.has(full_key)
        return bool(self._store.exists(full_key))

    @override
    def __iter__(self) -> Iterator[str]:
        attempt = self._current_attempt()
        if attempt:
            full_keys = attempt.list_keys(self.prefix)
        else:
            full_keys = run_blocking(list_keys(self._send, self.prefix))
        return (key.removeprefix(self.prefix) for key in visible_keys(full_keys))

    @override
    def __len__(self) -> int:
        count = Count(self.prefix)
        if attempt := self._current_attempt():
            return int(attempt.result_of(count))
        return run_blocking(read_count(self._send, count))

    @override
    def __eq__(self, other: object) -> bool:
        if isinstance(other, ReplicatedDict):
            other = other.copy()
        if not isinstance(other, Mapping):
            return NotImplemented
        return self.copy() == dict(other.items())

    __hash__ = None  # type: ignore[assignment]

    @override
    def __repr__(self) -> str:
        return f"<ReplicatedDict {self.prefix!r}>"

    @overload
    def get(self, key: str) -> V | None: ...

    @overload
    def get(self, key: str, default: V | D) -> V | D: ...

    @override
    def get(self, key: str, default: Any = None) -> Any:
        """Return the value of *key*, or *default*. Outside an atomic function, it is a copy."""
        full_key = self._full_key(key)
        if attempt := self._current_attempt():
            return attempt.get(full_key, self._codec) if attempt.has(full_key) else default
        json_by_key = {full_key: self._store.get(full_key)}
        return self._decode_all(json_by_key).get(key, default)

    def set(self, key: str, value: V, expires_seconds: float | timedelta | None = None) -> None:
        """
        Give *key* the *value*, and let the key expire in *expires_seconds*.

        Outside an atomic function, this overwrites whatever is stored, and removes any earlier
        expiry. Inside, it is an assignment, followed by :meth:`expire` if *expires_seconds* is set.
        """
        ttl_ms = _to_optional_ttl_ms(expires_seconds)
        if attempt := self._current_attempt():
            self[key] = value
            if ttl_ms is not None:
                attempt.expire(self._full_key(key), ttl_ms)
        else:
            self._overwrite({key: value}, ttl_ms)

    def get_many(self, *keys: str) -> list[V | None]:
        """Return the values of *keys* with one read; None for each key that does not exist."""
        if (attempt := self._current_attempt()) is None:
            return [*self._store.atomic(self.get_many)(*keys)]
        attempt.require_keys(map(self._full_key, keys))
        return [*map(self.get, keys)]

    @overload
    def aget(self, key: str) -> Coroutine[Any, Any, V | None]: ...

    @overload
    def aget(self, key: str, default: V | D) -> Coroutine[Any, Any, V | D]: ...

    def aget(self, key: str, default: Any = None) -> Coroutine[Any, Any, Any]:
        """Return a copy of the value of *key*, or *default*. Await it, under asyncio."""
        full_key = self._full_key(key)
        self._refuse_await_in_atomic_function()

        async def get() -> Any:
            json_by_key = {full_key: await self._await(partial(self._store.get, full_key))}
            return self._decode_all(json_by_key).get(key, default)

        return get()

    def aset(
        self, key: str, value: V, expires_seconds: float | timedelta | None = None
    ) -> Coroutine[Any, Any, None]:
        """
        Overwrite *key* as :meth:`set` does. Await it, under asyncio.

        In a thread without an event loop, it writes before it returns, and need not be awaited.
        """
        ttl_ms = _to_optional_ttl_ms(expires_seconds)
        self._refuse_await_in_atomic_function()
        if self._store._can_caller_await():
            return self._await(partial(self._overwrite, {key: value}, ttl_ms))
        write = partial(self._overwrite_in_attempt, {key: value}, ttl_ms)
        self._store._atomic_without_loop(write)()
        return FinishedCoroutine(None)

    def expire(self, key: str, seconds: float | timedelta | None) -> bool:
        """
        Let *key* expire in *seconds*, or never if that is None; return whether the key exists.

        Within an atomic function, this is part of the commit, from which the time counts. A later
        change of the value in an atomic function keeps the expiry. Any other write removes it.

        >>> replies = ReplicatedDict(dictionary, "replies/", type=str)
        >>> replies.set("request 17", "done")
        >>> replies.expire("request 17", 3600), replies.expire("request 18", timedelta(hours=1))
        (True, False)
        """
        full_key = self._full_key(key)
        seconds = _to_seconds(seconds)
        ttl_ms = _to_optional_ttl_ms(seconds)
        if (attempt := self._current_attempt()) is None:
            return self._store.expire(full_key, seconds) or (seconds is None and key in self)
        if exists := attempt.has(full_key):
            attempt.expire(full_key, ttl_ms)
        return exists

    def copy(self) -> dict[str, V]:
        """Return an ordinary dict of all items, as they were at one moment."""
        if self._current_attempt():
            return {key: self[key] for key in self}
        return self._decode_all(self._store.get_prefix(self.prefix))

    def page(
        self,
        prefix: str = "",
        after: str | None = None,
        limit: int = 100,
        reverse: bool = False,  # noqa: FBT001, FBT002 - as in sorted()
    ) -> dict[str, V]:
        """
        Return up to *limit* items whose keys begin with *prefix*, as they were at one moment.

        The result is an ordinary dict of copies, in the order of the keys' UTF-8 bytes, which is
        the order of ``sorted``. With *reverse*, the highest key comes first. For the next page,
        pass the last key of this page as *after*. A page with fewer items than *limit* is the last.

        >>> orders = ReplicatedDict(dictionary, "orders/", type=int)
        >>> orders.update({"ann/01": 5, "ann/02": 7, "ann/03": 9, "bob/01": 4})
        >>> orders.page("ann/", limit=2, reverse=True)
        {'ann/03': 9, 'ann/02': 7}
        >>> orders.page("ann/", after="ann/02", limit=2, reverse=True)
        {'ann/01': 5}
        """
        page = self._page(prefix, after, limit, reverse=reverse)
        if attempt := self._current_attempt():
            keys = (key.removeprefix(self.prefix) for key in attempt.result_of(page))
            return {key: self[key] for key in keys}
        return self._decode_all(run_blocking(read_page(self._send, page)))

    def apage(
        self,
        prefix: str = "",
        after: str | None = None,
        limit: int = 100,
        reverse: bool = False,  # noqa: FBT001, FBT002 - as in sorted()
    ) -> Coroutine[Any, Any, dict[str, V]]:
        """Return the same as :meth:`page`. Await it, under asyncio."""
        page = self._page(prefix, after, limit, reverse=reverse)
        self._refuse_await_in_atomic_function()

        def send(command: Command) -> Coroutine[Any, Any, Any]:
            return self._await(partial(self._store.call, *command))

        async def read() -> dict[str, V]:
            return self._decode_all(await read_page(send, page))

        return read()

    @override
    def keys(self) -> KeysView[str]:
        """Return a view of the keys. An atomic function may return it."""
        if self._current_attempt():
            return dict.fromkeys(self).keys()
        return super().keys()

    @override
    def items(self) -> ItemsView[str, V]:
        """Return all items, as they were at one moment."""
        items = self.copy()
        self._refuse_mutable_copies(items)
        return items.items()

    @override
    def values(self) -> ValuesView[V]:
        """Return all values, as they were at one moment."""
        return dict(self.items()).values()

    @override
    def update(  # type: ignore[override]
        self, other: Mapping[str, V] | Iterable[tuple[str, V]] = (), /, **more: V
    ) -> None:
        """Set all these items in one step, as :meth:`set` does."""
        items = dict(other.copy() if isinstance(other, ReplicatedDict) else other, **more)
        if self._current_attempt():
            super().update(items)
        else:
            self._overwrite(items, ttl_ms=None)

    @override
    def setdefault(self, key: str, default: V = None, /) -> V:  # type: ignore[assignment]
        """Set *key* unless it exists, in one step; return its value."""
        if self._current_attempt():
            return super().setdefault(key, default)
        full_key = self._writable_full_key(key)
        default_json = self._codec.encode(full_key, default)
        self._refuse_mutable_copies({key: self._codec.decode(full_key, default_json)})
        default_objects, _ = reachable_objects(default)
        value: V
        if any(object_id in ORIGIN_REGISTRY.entries for object_id in default_objects):
            # The registry lists objects that were read from JSON with fields that their class
            # does not declare. Only an atomic function preserves those fields.
            value = self._store.atomic(self.setdefault)(key, default)
        else:
            old_json = self._store.call("SET", full_key, default_json, "NX", "GET")
            stored_json = default_json if old_json is None else old_json
            value = self._decode_all({full_key: stored_json})[key]
        self._refuse_mutable_copies({key: value})
        return value

    @overload
    def pop(self, key: str, /) -> V: ...

    @overload
    def pop(self, key: str, default: D, /) -> V | D: ...

    @override
    def pop(self, key: str, default: Any = _MISSING, /) -> Any:
        """Remove *key* and return its value, in one step: only one caller gets it."""
        try:
            if self._current_attempt():
                return super().pop(key)
            # The value is read and decoded before it is deleted. After GETDEL, it would be lost
            # with a long reply, which the servers do not keep for a retry.
            return self._store.atomic(self.pop)(key)
        except KeyError:
            if default is _MISSING:
                raise
            return default

    @override
    def popitem(self) -> tuple[str, V]:
        """Remove and return some item; only one caller gets it."""
        limit = 1
        while keys := self._first_keys(limit):
            # Callers who have collided on the first key try different keys next.
            Random().shuffle(keys)
            for key in keys:
                with suppress(KeyError):
                    return key, self.pop(key)
            limit = POPITEM_CANDIDATES
        raise KeyError("the dict is empty")

    @override
    def clear(self) -> None:
        """Remove all items. An item that is added meanwhile may stay."""
        if self._current_attempt():
            raise TypeError("an atomic function cannot clear a dict: use store.delete_prefix")
        self._store.delete_prefix(self.prefix)

    # A template calls the method that a missing key names, as in {{ labels.clear }}.
    clear.alters_data = popitem.alters_data = True  # type: ignore[attr-defined]
    page.alters_data = apage.alters_data = True  # type: ignore[attr-defined]

    @property
    def _store(self) -> BlockingStoreProtocol:
        """:attr:`store`. Call its blocking methods only if ``_current_attempt`` has not raised."""
        return self.store  # type: ignore[no-any-return]

    async def _send(self, command: Command) -> Any:
        """Return the result of *command* from a blocking store. This never suspends."""
        return self._store.call(*command)

    def _page(self, prefix: str, after: str | None, limit: int, *, reverse: bool) -> Page:
        if type(limit) is not int:
            raise TypeError(f"the limit of a page is a whole number, not {limit!r}")
        if limit < 1:
            raise ValueError(f"the limit of a page is at least 1, not {limit}")
        full_after = None if after is None else self._full_key(after)
        return Page(self._full_key(prefix), full_after, min(limit, INTEGER_MAX), bool(reverse))

    def _first_keys(self, limit: int) -> list[str]:
        page = Page(self.prefix, limit=limit)
        if attempt := self._current_attempt():
            keys = attempt.result_of(page)
        else:
            keys = run_blocking(read_page_keys(self._send, page))
        return [key.removeprefix(self.prefix) for key in keys]

    def _overwrite(self, items: dict[str, V], ttl_ms: str | None) -> Any:
        """Write *items* outside an atomic function. With an asyncio store, await the result."""
        if self._codec.type is not None or ttl_ms is not None:
            # Only an atomic function preserves the unknown fields of an object that was read.
            return self._store.atomic(partial(self._overwrite_in_attempt, items, ttl_ms))()
        values = {self._writable_full_key(key): value for key, value in items.items()}
        encode = self._codec.encode
        return self._store.set_many({key: encode(key, value) for key, value in values.items()})

    def _overwrite_in_attempt(self, items: dict[str, V], ttl_ms: str | None) -> None:
        attempt = self._current_attempt()
        assert attempt is not None, "this is an atomic function"
        for key, value in items.items():
            full_key = self._writable_full_key(key)
            attempt.overwrite(full_key, value, self._codec)
            attempt.expire(full_key, ttl_ms)

    def _decode_all(self, json_by_key: Mapping[str, str | None]) -> dict[str, V]:
        return {
            full_key.removeprefix(self.prefix): self._codec.decode_and_track(full_key, json_value)
            for full_key, json_value in json_by_key.items()
            if json_value is not None
        }

    def _refuse_mutable_copies(self, items: Mapping[str, object]) -> None:
        """Raise RuntimeError if the caller could change a value in place, and lose that change."""
        if self._current_attempt():
            return
        for key, value in items.items():
            if (part := find_mutable_part(value)) is None:
                continue
            if is_read_by_template(__name__):
                return
            # Template engines would take a TypeError or a ValueError for a missing value.
            raise RuntimeError(
                f"cannot return the value of {self._full_key(key)!r}: the {type(part).__name__} "
                "can be changed in place, and outside an atomic function that change would be "
                "lost. To read a copy, use get(key) or copy(). To change the value, use a function "
                "under @store.atomic"
            )

    def _refuse_await_in_atomic_function(self) -> None:
        if current_attempt(self._store):
            raise TypeError("an atomic function cannot await: use get, set and page")

    async def _await(self, call_store: Callable[[], Any]) -> Any:
        """Return the result of *call_store*, without blocking the event loop."""
        import asyncio  # noqa: PLC0415 - blocking programs need not import it

        if not (is_loop_running() and asyncio.current_task()):
            raise TypeError("aget, aset and apage need asyncio: use a function under @store.atomic")
        if self._is_async:
            return await call_store()
        return await asyncio.to_thread(call_store)

    def _current_attempt(self) -> Attempt | None:
        """Return the current attempt of the atomic function that the caller is in, if any."""
        attempt = current_attempt(self._store)
        if attempt is None and self._is_async:
            raise TypeError(
                "with an asyncio store, await the dict's aget, aset and apage, or use the dict in "
                "a function under @store.atomic"
            )
        return attempt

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


def _to_seconds(duration: float | timedelta | None) -> float | None:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def _to_optional_ttl_ms(duration: float | timedelta | None) -> str | None:
    if (seconds := _to_seconds(duration)) is None:
        return None
    if seconds > EXPIRY_SECONDS_MAX:
        raise ValueError(f"a time to live of {seconds!r} seconds is too long: pass None")
    return to_ttl_ms(seconds)
