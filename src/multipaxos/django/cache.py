"""
The cache backend.

An entry is stored under ``django-cache/LOCATION/KEY_PREFIX/KEY``. An integer is stored in decimal,
so that the servers can increment it, and any other value is pickled.
"""

import logging
import pickle
import re
from collections.abc import Iterable, Mapping
from hashlib import sha256
from math import ceil
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, quote_from_bytes

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache

from multipaxos.django import options
from multipaxos.django.cache_eviction import PREFIX, delete_keys, delete_matching
from multipaxos.django.cache_requests import (
    KEYS_PER_REQUEST,
    Write,
    batches,
    call,
    call_if_exists,
    log_rarely,
    read,
    read_values,
    sometimes_evict,
    try_to_write,
)
from multipaxos.django.circuit_breaker import breaker

if TYPE_CHECKING:
    from multipaxos.django.cache_lock import CacheLock

VALUE_FRACTION_MAX = 1 / 4
"""The part of the cache that one value may take."""
KEY_BYTES_MAX = 250
"""A longer key is replaced by its hash."""
HASH_PATTERN = b"[0-9a-f]" * 64
EXPIRY_SECONDS_MAX = 10 * 365 * 86400

_MISSING = object()


def _in_thread(name: str) -> Any:
    async def method(cache: BaseCache, *arguments: Any, **keywords: Any) -> Any:
        return await sync_to_async(getattr(cache, name))(*arguments, **keywords)

    return method


class Cache(BaseCache):
    """
    A backend for ``CACHES``, with the methods of Django's cache API and three of django-redis.

    During an outage, reads miss and ``set`` is dropped. Methods that promise an effect (``add``,
    ``incr``, ``touch``, ``clear``, deletions and locks) raise :class:`~multipaxos.ClientError`.
    """

    def __init__(self, location: str, params: dict[str, Any]) -> None:
        super().__init__(params)
        folders = (quote(str(name), safe="") + "/" for name in (location, self.key_prefix))
        self._prefix = PREFIX + "".join(folders).encode()

    # -- calls that give up quickly ----------------------------------------------------------------

    def get(self, key: str, default: Any = None, version: int | None = None) -> Any:
        (stored,) = read_values([self._name(key, version)])
        return default if stored is None else _decode(stored)

    def get_many(self, keys: Iterable[str], version: int | None = None) -> dict[str, Any]:
        keys = list(keys)
        found = {}
        for start in range(0, len(keys), KEYS_PER_REQUEST):
            batch = keys[start : start + KEYS_PER_REQUEST]
            values = read_values([self._name(key, version) for key in batch])
            found.update(dict(zip(batch, values, strict=True)))
        return {key: _decode(stored) for key, stored in found.items() if stored is not None}

    def has_key(self, key: str, version: int | None = None) -> bool:
        return bool(read("EXISTS", self._name(key, version)))

    def set(
        self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> None:
        self._set_all([(key, value)], timeout, version)

    def set_many(
        self, data: Mapping[str, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[str]:
        return self._set_all(data.items(), timeout, version)

    def _set_all(
        self, items: Iterable[tuple[str, Any]], timeout: Any, version: int | None
    ) -> list[str]:
        """Return the keys that may not have been stored."""
        expiry = self._expiry_options(timeout)
        keys_by_name = {}
        writes: list[Write] = []
        failed_names = set()
        for key, value in items:
            name = self._name(key, version)
            keys_by_name[name] = key
            encoded = _encode(value)
            if problem := _size_problem(encoded):
                log_rarely(logging.WARNING, "the cache has dropped a set of %r: %s", key, problem)
                failed_names.add(name)
            if problem or expiry is None:
                writes.append(("DEL", name))
            else:
                writes.append(("SET", name, encoded, *expiry))
        for batch in batches(writes):
            if not try_to_write(batch):
                failed_names.update(write[1] for write in batch)
        return [key for name, key in keys_by_name.items() if name in failed_names]

    def get_or_set(
        self, key: str, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> Any:
        value = self.get(key, _MISSING, version)
        if value is not _MISSING:
            return value
        value = default() if callable(default) else default
        encoded = _encode(value)
        expiry = self._expiry_options(timeout)
        if problem := _size_problem(encoded):
            log_rarely(logging.WARNING, "the cache has dropped a set of %r: %s", key, problem)
        # After a miss in an outage, the stored value may still be good, so it is not made stale.
        if problem or expiry is None or breaker.is_open:
            return value
        try_to_write([("SET", self._name(key, version), encoded, "NX", *expiry)])
        return self.get(key, value, version)  # Another caller may have been first.

    # -- calls that raise in an outage -------------------------------------------------------------

    def add(
        self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> bool:
        name = self._name(key, version)
        encoded = _encode(value)
        if problem := _size_problem(encoded):
            raise ValueError(f"the cache cannot add {key!r}: {problem}")
        expiry = self._expiry_options(timeout)
        if expiry is None:
            return not call("EXISTS", name)
        write = ("SET", name, encoded, "NX", *expiry)
        # Evict first, because the new entry may serve as a lock.
        sometimes_evict([write])
        return bool(call(*write))

    def incr(self, key: str, delta: int = 1, version: int | None = None) -> int:
        name = self._name(key, version)
        if not isinstance(delta, int):
            raise TypeError(f"the cache can only add an integer, not {delta!r}")
        result = call_if_exists("INCRBY", name, int(delta))
        if result is None:
            raise ValueError(f"Key '{key}' not found")
        if type(result) is not int:
            raise TypeError(f"the cache cannot increment {key!r}: {result.text}")
        return result

    def touch(self, key: str, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name = self._name(key, version)
        match self._expiry_options(timeout):
            case None:
                return bool(call("DEL", name))
            case ("PX", milliseconds):
                return bool(call("PEXPIRE", name, milliseconds))
            case _:
                return call_if_exists("PERSIST", name) is not None

    def delete(self, key: str, version: int | None = None) -> bool:
        return bool(call("DEL", self._name(key, version)))

    def delete_many(self, keys: Iterable[str], version: int | None = None) -> None:
        delete_keys(breaker.store, [self._name(key, version) for key in keys])

    def clear(self) -> None:
        delete_matching(breaker.store, self._prefix + b"*")

    # -- calls of django-redis ---------------------------------------------------------------------

    def ttl(self, key: str, version: int | None = None) -> int | None:
        """Return the seconds until *key* expires: None for never, and 0 if it is missing."""
        seconds = read("TTL", self._name(key, version))
        return None if seconds == -1 else max(0, seconds or 0)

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
        deleted_count = delete_matching(breaker.store, name_pattern)
        delete_matching(breaker.store, self._prefix + HASH_PATTERN)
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
        thread_local: bool = True,  # noqa: ARG002 - any thread may release the lock
    ) -> "CacheLock":
        """
        Return a lock with ``acquire``, ``release`` and ``locked``, which also works with ``with``.

        It ends *timeout* seconds after it was acquired. Without a timeout, it is renewed until it
        is released or this process ends. A waiting caller tries again every *sleep* seconds.
        """
        from multipaxos.django.cache_lock import CacheLock  # noqa: PLC0415 - it imports redis

        name = self._name(key, version).removeprefix(PREFIX)
        return CacheLock(
            quote_from_bytes(name, safe="/:"),  # A lock's other keys begin with its key and "#".
            timeout=timeout,
            sleep=sleep,
            blocking=blocking,
            blocking_timeout=blocking_timeout,
        )

    # Django builds these from single reads and writes, which would not be atomic, or would be slow.
    aincr = _in_thread("incr")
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
        return ("PX", str(ceil(1000 * float(seconds)))) if float(seconds) > 0 else None


def _escape(part: object) -> str:
    """Return a glob pattern that matches only *part*."""
    return re.sub(r"[*?[\\]", r"\\\g<0>", str(part))


def _encode(value: Any) -> bytes:
    if type(value) is int and -(2**63) <= value < 2**63:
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
