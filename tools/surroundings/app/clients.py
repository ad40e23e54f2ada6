"""The kinds of client. Each client belongs to one thread, and does not retry a failed call."""

import os
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from importlib import import_module
from pathlib import Path
from typing import Any, Protocol

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from multipaxos import Store, redis_url
from multipaxos.recipes import Lock

TIMEOUT_SECONDS = 5
"""The default of a store, and of redis-py."""
CLIENT_PORT = 7001


class Client(Protocol):
    """Writes and reads. Each method raises unless the cluster has answered."""

    def write(self, key: str, value: str) -> None:
        """Store *value* under the new *key*."""

    def read(self, keys: list[str]) -> list[Any]:
        """Return the value of each key, or None for a key that is missing."""


class StoreClient:
    """Uses the store that ``join`` has returned."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def write(self, key: str, value: str) -> None:
        """Set the key."""
        self._store.set(key, value)

    def read(self, keys: list[str]) -> list[Any]:
        """Get the keys."""
        return list(self._store.get_many(*keys))


class LockHolder:
    """Holds one lock for the whole run, and writes while it holds the lock."""

    def __init__(self, store: Store) -> None:
        self._client = StoreClient(store)
        self._lock = Lock(store, key="lock")
        self._with_block = ExitStack()
        self.read = self._client.read

    def write(self, key: str, value: str) -> None:
        """Set the key. If the lock was lost, this call fails, and the next one takes the lock."""
        if not self._lock.seconds_left:
            self._with_block.close()
            self._with_block.enter_context(self._lock)
        self._client.write(key, value)


class DjangoClient:
    """Uses Django's sessions and cache, as a view would."""

    def __init__(self) -> None:
        self._session = import_module("multipaxos.django.sessions").SessionStore
        self._cache = import_module("django.core.cache").cache

    def write(self, key: str, value: str) -> None:
        """Put the value into a new session, and the session's key into the cache."""
        session = self._session()
        session["value"] = value
        session.save()
        self._cache.set(key, session.session_key, timeout=None)

    def read(self, keys: list[str]) -> list[Any]:
        """Load the sessions that the cache names."""
        session_keys = self._cache.get_many(keys)
        return [self._session(session_keys.get(key)).get("value") for key in keys]


class RedisClient:
    """Uses one connection of redis-py."""

    def __init__(self, url: str, **options: Any) -> None:
        self._redis: Any = redis.Redis.from_url(
            url,
            decode_responses=True,
            socket_timeout=TIMEOUT_SECONDS,
            retry=Retry(NoBackoff(), 0),
            **options,
        )

    def write(self, key: str, value: str) -> None:
        """Send SET."""
        self._redis.set(key, value)

    def read(self, keys: list[str]) -> list[Any]:
        """Send MGET."""
        return list(self._redis.mget(keys))


def _django_clients(_store: Store) -> Sequence[Client]:
    import_module("django.conf").settings.configure(
        SECRET_KEY=os.environ["MULTIPAXOS_SECRET"],
        INSTALLED_APPS=["multipaxos.django"],
        CACHES={"default": {"BACKEND": "multipaxos.django.Cache"}},
        SESSION_ENGINE="multipaxos.django.sessions",
    )
    import_module("django").setup()
    return [DjangoClient() for _ in range(4)]


def _proxy_clients(store: Store) -> Sequence[Client]:
    url = redis_url(store)
    return [RedisClient(url) for _ in range(64)]


def _direct_clients(_store: Store) -> Sequence[Client]:
    directory = Path(os.environ["MULTIPAXOS_STATE_DIR"])
    tls = {"ssl_ca_certs": directory / "ca.pem", "ssl_certfile": directory / "replica.pem"}
    hosts = os.environ["MULTIPAXOS_PEERS"].split(",")
    return [RedisClient(f"rediss://{host}:{CLIENT_PORT}/2", **tls) for host in 2 * hosts]


CLIENTS: dict[str, Callable[[Store], Sequence[Client]]] = {
    "store": lambda store: [StoreClient(store) for _ in range(4)],
    "lock": lambda store: [LockHolder(store)],
    "django": _django_clients,
    "proxy": _proxy_clients,
    "direct": _direct_clients,
}
"""Creates all clients of each kind."""
