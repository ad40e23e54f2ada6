"""
What dicts and atomic functions need of a store.

:mod:`multipaxos.stores.methods` implements these protocols. Their names with an underscore are
hidden from users, but not from this library.
"""

from collections.abc import Callable, Hashable, Mapping, Sequence
from inspect import iscoroutinefunction
from typing import Any, Protocol

from multipaxos.chain.outcomes import Outcome
from multipaxos.client.calls import Argument


class StoreProtocol(Protocol):
    """A store of any kind: blocking or for asyncio, a client or an embedded server."""

    @property
    def timeout_seconds(self) -> float:
        """How long a call waits."""

    def execute(self, *command: str, timeout_seconds: float | None = None) -> Any:
        """Return the outcome of *command*, or a coroutine for it."""

    def atomic(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Make *function* atomic."""

    def get(self, key: str, /) -> Any:
        """Return the value of *key* or None, or a coroutine for that."""

    async def _execute(self, command: Sequence[Argument], seconds: float) -> Outcome:
        """Run *command*, and return its outcome. In a blocking store, this never suspends."""

    def _locations(self) -> Sequence[Hashable]:
        """Say where the data is, without connecting. Stores that share a location share keys."""

    def _can_caller_await(self) -> bool:
        """Return whether the calling thread could await a coroutine of this store."""

    def _atomic_without_loop(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Make *function* atomic for a caller that cannot await. Its calls block."""


def is_async_store(store: StoreProtocol) -> bool:
    """Return whether the public methods of *store* return coroutines."""
    # Ask the class first, because a method of a mock with a spec looks like a coroutine function.
    return iscoroutinefunction(getattr(store.__class__, "execute", store.execute))


class AsyncStoreProtocol(StoreProtocol, Protocol):
    """A store for asyncio."""

    def _execute_from_thread(self, command: Sequence[Argument], seconds: float) -> Outcome:
        """Run *command* for a thread without an event loop, and block until it has an outcome."""


class BlockingStoreProtocol(StoreProtocol, Protocol):
    """A blocking store, with the public methods that a dict calls outside an atomic function."""

    def call(self, *command: Argument) -> Any:
        """Return the result of *command*."""

    def exists(self, key: str, /) -> int:
        """Return 1 if *key* exists, or else 0."""

    def get_prefix(self, prefix: str, /) -> Mapping[str, str]:
        """Return the keys with *prefix* and their values, at one moment."""

    def set_many(self, texts: Mapping[str, Argument], /) -> None:
        """Set all these keys in one step."""

    def expire(self, key: str, seconds: float | None, /) -> bool:
        """Set or remove the expiry of *key*; return whether that changed anything."""

    def delete(self, key: str, /) -> int:
        """Delete *key*; return 1 if it existed, or else 0."""

    def delete_prefix(self, prefix: str, /) -> int:
        """Delete the keys with *prefix*; return how many there were."""
