"""
The cache backend.

An entry is stored under ``django-cache/LOCATION/KEY_PREFIX/KEY``. An integer is stored in decimal,
so that the servers can increment it, and any other value is pickled.
"""

import logging
import pickle
import re
from collections.abc import Callable, Iterable, Mapping
from functools import wraps
from hashlib import sha256
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar
from urllib.parse import quote, quote_from_bytes

from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache

from multipaxos.client import ClientError
from multipaxos.django import options
from multipaxos.django.atomic_guard import refuse_in_atomic
from multipaxos.django.cache.copies import cache_copies
from multipaxos.django.cache.eviction import SPARED_VALUE_BYTES_MAX, sometimes_evict
from multipaxos.django.cache.requests import (
    KEYS_PER_REQUEST,
    PREFIX,
    Write,
    batches,
    cache_store,
    call_if_exists,
    delete_entries,
    delete_matching,
    log_rarely,
    marker_of,
    write_or_delete,
)

if TYPE_CHECKING:
    from multipaxos.django.cache.lock import CacheLock

VALUE_FRACTION_MAX = 1 / 4
"""The part of the cache that one value may take."""
KEY_BYTES_MAX = 250
"""A longer key is replaced by its hash."""
HASH_PATTERN = b"[0-9a-f]" * 64
EXPIRY_SECONDS_MAX = 1000 * 365 * 86400

P = ParamSpec("P")
R = TypeVar("R")

_MISSING = object()


def _ignorable(
    method: Callable[Concatenate["Cache", P], R],
) -> Callable[Concatenate["Cache", P], R | None]:
    """Let *method* return None instead of raising ClientError, if its cache ignores exceptions."""

    @wraps(method)
    def call(cache: "Cache", /, *arguments: P.args, **keywords: P.kwargs) -> R | None:
        try:
            return method(cache, *arguments, **keywords)
        except ClientError as error:
            if not cache.ignores_exceptions:
                raise
            log_rarely(logging.WARNING, "the cache ignores an exception: %s", error)
            return None

    return call


def _in_thread(name: str) -> Any:
    async def method(cache: BaseCache, *arguments: Any, **keywords: Any) -> Any:
        return await sync_to_async(getattr(cache, name))(*arguments, **keywords)

    return method


class Cache(BaseCache):
    """
    A backend for ``CACHES``, with the methods of Django's cache API and three of django-redis.

    During an outage, each call raises :class:`~multipaxos.ClientError`. With django-redis's option
    ``IGNORE_EXCEPTIONS``, reads miss instead, and the other calls return None. Locks always raise.
    """

    def __init__(self, location: str, params: dict[str, Any]) -> None:
        super().__init__(params)
        folders = (quote(str(name), safe="") + "/" for name in (location, self.key_prefix))
        self._prefix = PREFIX + "".join(folders).encode()
        default = getattr(settings, "DJANGO_REDIS_IGNORE_EXCEPTIONS", False)
        self.ignores_exceptions = params.get("OPTIONS", {}).get("IGNORE_EXCEPTIONS", default)

    # -- reads -------------------------------------------------------------------------------------

    def get(self, key: str, default: Any = None, version: int | None = None) -> Any:
        (stored,) = self._read([self._name(key, version)]) or [None]
        return default if stored is None else _decode(stored)

    def get_many(self, keys: Iterable[str], version: int | None = None) -> dict[str, Any]:
        keys = list(keys)
        values = self._read([self._name(key, version) for key in keys]) or [None] * len(keys)
        items = zip(keys, values, strict=True)
        return {key: _decode(stored) for key, stored in items if stored is not None}

    @_ignorable
    def _read(self, names: list[bytes]) -> list[bytes | None]:
        values: list[bytes | None] = []
        for start in range(0, len(names), KEYS_PER_REQUEST):
            values += cache_copies.get_many(names[start : start + KEYS_PER_REQUEST])
        return values

    @_ignorable
    def has_key(self, key: str, version: int | None = None) -> bool:
        return bool(cache_store.exists(self._name(key, version)))

    # -- writes ------------------------------------------------------------------------------------

    @_ignorable
    def set(
        self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> bool:
        expiry = self._expiry_options(timeout)
        if expiry is None:
            return bool(delete_entries([self._name(key, version)]))
        return not _set_all({self._name(key, version): value}, expiry)

    @_ignorable
    def set_many(
        self, data: Mapping[str, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[str]:
        keys = {self._name(key, version): key for key in data}
        expiry = self._expiry_options(timeout)
        if expiry is None:
            delete_entries([*keys])
            return []
        failed_names = _set_all({name: data[key] for name, key in keys.items()}, expiry)
        return [keys[name] for name in failed_names]

    def get_or_set(
        self, key: str, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> Any:
        value = self.get(key, _MISSING, version)
        if value is not _MISSING:
            return value
        value = default() if callable(default) else default
        if (expiry := self._expiry_options(timeout)) is not None:
            self._set_if_missing(self._name(key, version), value, expiry)
        return self.get(key, value, version)  # Another caller may have been first.

    @_ignorable
    def _set_if_missing(self, name: bytes, value: Any, expiry: tuple[str, ...]) -> None:
        """Unlike ``add``, this makes no lock, and takes a value of any size."""
        _set_all({name: value}, ("NX", *expiry))

    @_ignorable
    def add(
        self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> bool:
        refuse_in_atomic("cache.add")
        name = self._name(key, version)
        encoded = _encode(value)
        if problem := _size_problem(encoded):
            raise ValueError(f"the cache cannot add this value: {problem}")
        expiry = self._expiry_options(timeout)
        if expiry is None:
            return not cache_store.exists(name)
        writes: list[Write] = [("SET", name, encoded, *expiry)]
        if expiry and len(encoded) <= SPARED_VALUE_BYTES_MAX:
            writes.append(("SET", marker_of(name), b"", *expiry))
        if cache_store.transaction({name: None}, *writes) is None:
            return False
        sometimes_evict(writes)
        return True

    @_ignorable
    def incr(self, key: str, delta: Any = 1, version: int | None = None) -> Any:
        refuse_in_atomic("cache.incr or cache.decr")
        name = self._name(key, version)
        if _is_small_integer(delta):
            value = call_if_exists("INCRBY", name, delta)
            if type(value) is int:
                return value
        # The servers add only integers of 64 bits.
        while (stored := cache_store.call("GET", name)) is not None:
            value = _decode(stored) + delta
            if cache_store.transaction({name: stored}, ("SET", name, _encode(value), "KEEPTTL")):
                return value
        raise ValueError("Key not found")

    @_ignorable
    def incr_version(self, key: str, delta: int = 1, version: int | None = None) -> int:
        refuse_in_atomic("cache.incr_version")
        version = self.version if version is None else version
        names = self._name(key, version), self._name(key, version + delta)
        if call_if_exists("RENAME", *names) is None:  # This keeps the timeout.
            raise ValueError("Key not found")
        return version + delta

    @_ignorable
    def touch(self, key: str, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name = self._name(key, version)
        match self._expiry_options(timeout):
            case None:
                return bool(delete_entries([name]))
            case ("PX", milliseconds):
                commands = [("PEXPIRE", each, milliseconds) for each in (name, marker_of(name))]
                results = cache_store.transaction({}, *commands)
                return bool(results and results[0])
            case _:
                return bool(cache_store.call("PERSIST", name))

    @_ignorable
    def delete(self, key: str, version: int | None = None) -> bool:
        return bool(delete_entries([self._name(key, version)]))

    @_ignorable
    def delete_many(self, keys: Iterable[str], version: int | None = None) -> int | None:
        names = [self._name(key, version) for key in keys]
        return delete_entries(names) if names else None  # Django's tests require this None.

    @_ignorable
    def clear(self) -> None:
        delete_matching(self._prefix + b"*")

    # -- calls of django-redis ---------------------------------------------------------------------

    @_ignorable
    def ttl(self, key: str, version: int | None = None) -> int | None:
        """Return the seconds until *key* expires: None for never, and 0 if it is missing."""
        seconds: int = cache_store.call("TTL", self._name(key, version))
        return None if seconds == -1 else max(0, seconds)

    @_ignorable
    def delete_pattern(
        self,
        pattern: str,
        version: int | None = None,
        prefix: str | None = None,
        *,
        itersize: int | None = None,  # noqa: ARG002 - only a hint
    ) -> int:
        """
        Delete this alias's keys that match the glob *pattern*, and return their number.

        Long keys are stored as hashes, so all of them are deleted, and none is counted.
        """
        if prefix not in (None, self.key_prefix):
            raise ValueError(f"delete_pattern cannot reach the prefix {prefix!r}: use its alias")
        version = self.version if version is None else version
        key_pattern = self.key_func(pattern, _escape(self.key_prefix), _escape(version))
        name_pattern = self._prefix + key_pattern.encode(errors="surrogatepass")
        deleted_count = delete_matching(name_pattern)
        delete_matching(self._prefix + HASH_PATTERN)
        return deleted_count

    def lock(
        self,
        key: str,
        version: int | None = None,
        timeout: float | None = None,
        sleep: float = 0.1,
        *,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        thread_local: bool = True,
    ) -> "CacheLock":
        """
        Return a lock with the methods of redis-py's lock, which also works with ``with``.

        It ends *timeout* seconds after it was acquired. Without a timeout, it is renewed until it
        is released or this process ends. A waiting caller tries again every *sleep* seconds.
        """
        from multipaxos.django.cache.lock import CacheLock  # noqa: PLC0415 - it imports redis

        name = self._name(key, version).removeprefix(PREFIX)
        return CacheLock(
            quote_from_bytes(name, safe="/:"),  # A lock's other keys begin with its key and "#".
            timeout=timeout,
            sleep=sleep,
            blocking=blocking,
            blocking_timeout=blocking_timeout,
            thread_local=thread_local,
        )

    # Django builds these from single reads and writes, which would not be atomic, or would be slow.
    aincr = _in_thread("incr")
    aincr_version = _in_thread("incr_version")
    aget_or_set = _in_thread("get_or_set")
    aget_many = _in_thread("get_many")
    aset_many = _in_thread("set_many")
    adelete_many = _in_thread("delete_many")

    def _name(self, key: str, version: int | None) -> bytes:
        """Return the name of *key* in the cluster."""
        name: bytes = self.make_and_validate_key(key, version).encode(errors="surrogatepass")
        if len(name) > KEY_BYTES_MAX:
            name = sha256(name).hexdigest().encode()
        return self._prefix + name

    def _expiry_options(self, timeout: Any) -> tuple[str, ...] | None:
        """Return the options of SET, or None if the entry expires at once."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        if seconds is None or float(seconds) > EXPIRY_SECONDS_MAX:
            return ()
        milliseconds = int(1000 * float(seconds))
        return ("PX", str(milliseconds)) if milliseconds > 0 else None


def _set_all(values: Mapping[bytes, Any], set_options: tuple[str, ...]) -> list[bytes]:
    """Store *values* by name. Return the names that could not be stored, and are now missing."""
    writes: list[Write] = []
    failed_names: dict[bytes, None] = {}
    for name, value in values.items():
        encoded = _encode(value)
        if problem := _size_problem(encoded):
            log_rarely(logging.WARNING, "the cache has dropped a set: %s", problem)
            failed_names[name] = None
            writes.append(("DEL", name))
        else:
            writes.append(("SET", name, encoded, *set_options))
    for batch in batches(writes):
        if not write_or_delete(batch):
            failed_names |= dict.fromkeys(write[1] for write in batch)
        sometimes_evict(batch)
    return [*failed_names]


def _escape(part: object) -> str:
    """Return a glob pattern that matches only *part*."""
    return re.sub(r"[*?[\\]", r"\\\g<0>", str(part))


def _is_small_integer(value: Any) -> bool:
    return type(value) is int and -(2**63) <= value < 2**63


def _encode(value: Any) -> bytes:
    if _is_small_integer(value):
        return b"%d" % value
    return pickle.dumps(value, pickle.HIGHEST_PROTOCOL)


def _decode(stored: bytes) -> Any:
    if stored.startswith(pickle.PROTO):
        return pickle.loads(stored)  # noqa: S301 - as in all of Django's backends
    return int(stored)


def _size_problem(encoded: bytes) -> str:
    if len(encoded) > VALUE_FRACTION_MAX * options.cache_bytes_max():
        return f"its {len(encoded):,} bytes are more than a quarter of MULTIPAXOS_CACHE_MIB"
    return ""
