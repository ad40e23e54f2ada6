"""A blocking client that stands for another, which is opened only when a call needs it."""

from abc import abstractmethod
from typing import Any

from multipaxos.client.value import Store


def _from_real_client(name: str) -> Any:
    return property(lambda deferred: getattr(deferred.open(), name))


class DeferredValue(Store):
    """
    A ``Store`` on which dicts, recipes and atomic functions can be built at import.

    Their constructors must not use it. A subclass provides ``timeout_seconds``.
    """

    _pool = _from_real_client("_pool")
    _unrouted_pool = _from_real_client("_unrouted_pool")
    _coalescer = _from_real_client("_coalescer")
    _servers_clock = _from_real_client("_servers_clock")

    def __init__(self) -> None:
        """Open nothing yet."""

    @abstractmethod
    def open(self) -> Store:
        """Return the client whose connections this one uses. Each call needs it."""
