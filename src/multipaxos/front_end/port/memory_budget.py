"""A limit on the memory that all clients hold together, like Redis' ``maxmemory-clients``."""

from collections import Counter
from collections.abc import Callable
from typing import Generic, TypeVar

from multipaxos.machines.keyspace.quota import ITEM_BYTES
from multipaxos.machines.state_machine import Result

K = TypeVar("K")

CLIENT_MEMORY_ALLOWANCE_BYTES = 16 * 1024
"""
The memory that each client may hold without being counted. A client within this amount is never
disconnected for its memory.
"""
SHARED_CHARACTERS_MIN = 1024
"""
The length from which a string is treated as shared between replies. The memory of a shared string
is counted only once, however many unsent replies contain it.
"""
SAMPLED_ITEMS_MAX = 16 * 1024
"""
The maximum number of items that are examined to compute the memory use of a list. For a longer
list, the memory use is estimated from a sample of its items.
"""
NESTED_ITEMS_MIN = 16
"""A list within a list is sampled only if it has at least this many items."""


class MemoryBudget(Generic[K]):
    """Counts each client's memory, and evicts the largest clients while the total is too high."""

    def __init__(self, bytes_max: int, evict: Callable[[K], None]) -> None:
        """Allow *bytes_max* for all clients together. *evict* is called to disconnect a client."""
        self.bytes_max = bytes_max
        self.used_bytes = 0
        self.evicted_count = 0
        """How many clients have been evicted."""
        self._evict = evict
        self._buffered_bytes: dict[K, int] = {}
        """The bytes in each client's buffers, if they exceed CLIENT_MEMORY_ALLOWANCE_BYTES."""
        self._unsent_results: dict[K, tuple[Result, dict[int, int]]] = {}
        """
        Maps each client with an unsent reply to a pair: the result that is being sent, and a dict
        from the id() of each object in that result to the object's size in bytes.
        """
        self._reference_counts: Counter[int] = Counter()
        """For each object in an unsent reply, by id(): how many clients' replies contain it."""

    def __contains__(self, client: K) -> bool:
        """Return whether *client*'s last recorded usage exceeded CLIENT_MEMORY_ALLOWANCE_BYTES."""
        return client in self._buffered_bytes

    def set_usage(self, client: K, size: int) -> None:
        """Record that *client* now holds *size* bytes."""
        self.used_bytes -= self._buffered_bytes.pop(client, 0)
        if size > CLIENT_MEMORY_ALLOWANCE_BYTES:
            self._buffered_bytes[client] = size
            self.used_bytes += size
            self._evict_while_over_limit()

    def set_unsent_result(self, client: K, result: Result) -> None:
        """
        Count the memory of *result*, which is being sent to *client*.

        Once it has been sent, call this again with None as *result* to stop counting it.
        """
        _, previous_sizes = self._unsent_results.pop(client, (None, {}))
        for object_id, size in previous_sizes.items():
            self._reference_counts[object_id] -= 1
            if not self._reference_counts[object_id]:
                del self._reference_counts[object_id]
                self.used_bytes -= size
        if result is not None:
            object_sizes = _object_sizes(result)
            # Keeping the result alive ensures that no other object gets one of these ids.
            self._unsent_results[client] = result, object_sizes
            for object_id, size in object_sizes.items():
                if object_id not in self._reference_counts:
                    self.used_bytes += size
            self._reference_counts.update(object_sizes.keys())
            self._evict_while_over_limit()

    def forget(self, client: K) -> None:
        """Record that *client* holds nothing."""
        self.set_usage(client, 0)
        self.set_unsent_result(client, None)

    def evict(self, client: K) -> None:
        """Disconnect *client*, which holds too much."""
        self.forget(client)
        self.evicted_count += 1
        self._evict(client)

    def _evict_while_over_limit(self) -> None:
        while self.used_bytes > self.bytes_max:
            sizes = Counter(self._buffered_bytes)
            for client, (_, object_sizes) in self._unsent_results.items():
                sizes[client] += sum(object_sizes.values())
            ((largest, _),) = sizes.most_common(1)
            self.evict(largest)


def _object_sizes(result: Result, items_max: int = SAMPLED_ITEMS_MAX) -> dict[int, int]:
    """
    Map the id() of each long string and each tuple in *result* to its size in bytes.

    A list of over *items_max* items is sampled. That limit is divided among its nested lists.
    """
    if not isinstance(result, tuple):
        return {id(result): len(result)} if isinstance(result, str) else {}
    step = len(result) // items_max + 1
    list_bytes = ITEM_BYTES * len(result)  # The fixed overhead of the items.
    sample = result[::step]
    nested_count = [*map(type, sample)].count(tuple)
    nested_items_max = max(NESTED_ITEMS_MIN, items_max // (nested_count or 1))
    object_sizes: dict[int, int] = {}
    for item in sample:
        if isinstance(item, str) and (step > 1 or len(item) < SHARED_CHARACTERS_MIN):
            list_bytes += step * len(item)
        elif isinstance(item, str | tuple):
            nested = _object_sizes(item, nested_items_max)
            object_sizes |= nested
            if step > 1:
                # Assume that the skipped items resemble this item, apart from its large objects.
                small = (size for size in nested.values() if size < SHARED_CHARACTERS_MIN)
                list_bytes += (step - 1) * sum(small)
    return object_sizes | {id(result): list_bytes}
