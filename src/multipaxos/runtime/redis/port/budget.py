"""A limit on the memory that all clients hold together, like Redis' ``maxmemory-clients``."""

from collections.abc import Callable
from typing import Generic, TypeVar

K = TypeVar("K")

FREE_BYTES = 16 * 1024
"""A client that holds no more than this is not counted, and never evicted."""


class Budget(Generic[K]):
    """
    Counts what each client holds, and evicts the largest while the total exceeds *bytes_max*.

    State: the bytes *held* by each client that counts; their total, *used_bytes*; and how many
    clients were *evicted*.
    """

    def __init__(self, bytes_max: int, evict: Callable[[K], None]) -> None:
        """Begin with nothing held; *evict* disconnects a client."""
        self.bytes_max = bytes_max
        self.used_bytes = 0
        self.evicted = 0
        self._evict = evict
        self._held: dict[K, int] = {}

    def hold(self, client: K, size: int) -> None:
        """Record that *client* now holds *size* bytes."""
        self.used_bytes -= self._held.pop(client, 0)
        if size <= FREE_BYTES:
            return
        self._held[client] = size
        self.used_bytes += size
        while self.used_bytes > self.bytes_max:
            largest = max(self._held, key=self._held.__getitem__)
            self.used_bytes -= self._held.pop(largest)
            self.evicted += 1
            self._evict(largest)
