"""A limit on the memory that all clients hold together, like Redis' ``maxmemory-clients``."""

from collections import Counter
from collections.abc import Callable
from typing import Generic, TypeVar

from multipaxos.machines.keyspace.quota import ITEM_BYTES
from multipaxos.machines.state_machine import Result

K = TypeVar("K")

FREE_BYTES = 16 * 1024
"""
The memory that each client may hold without being counted. A client within this amount is never
disconnected for its memory.
"""
SHARED_CHARACTERS_MIN = 1024
"""
The length from which a string is treated as shared between replies. The memory of a shared string
is counted only once, however many unsent replies contain it.
"""
ITEMS_MAX = 16 * 1024
"""
The maximum number of items that are examined to compute the memory use of a list. For a longer
list, the memory use is estimated from a sample of its items.
"""
NESTED_ITEMS_MIN = 16
"""A list within a list is sampled only if it has at least this many items."""


class Budget(Generic[K]):
    """Counts each client's memory, and evicts the largest clients while the total is too high."""

    def __init__(self, bytes_max: int, evict: Callable[[K], None]) -> None:
        """Allow *bytes_max* for all clients together. *evict* is called to disconnect a client."""
        self.bytes_max = bytes_max
        self.used_bytes = 0
        self.evicted = 0
        """How many clients have been evicted."""
        self._evict = evict
        self._held: dict[K, int] = {}
        """The bytes in each client's buffers. Only clients with more than FREE_BYTES are listed."""
        self._parts: dict[K, tuple[Result, dict[int, int]]] = {}
        """
        Maps each client with an unsent reply to a pair: the result that is being sent, and a dict
        from the id() of each object in that result to the object's size in bytes.
        """
        self._referrers: Counter[int] = Counter()
        """For each object in an unsent reply, by id(): how many clients' replies contain it."""

    def __contains__(self, client: K) -> bool:
        """Tell whether *client* held more than FREE_BYTES when :meth:`hold` last recorded it."""
        return client in self._held

    def hold(self, client: K, size: int) -> None:
        """Record that *client* now holds *size* bytes."""
        self.used_bytes -= self._held.pop(client, 0)
        if size > FREE_BYTES:
            self._held[client] = size
            self.used_bytes += size
            self._evict_while_over_limit()

    def refer(self, client: K, result: Result) -> None:
        """
        Count the memory of *result*, which is being sent to *client*.

        Once it has been sent, call this again with None as *result* to stop counting it.
        """
        for identity, size in self._parts.pop(client, (None, {}))[1].items():
            self._referrers[identity] -= 1
            if not self._referrers[identity]:
                del self._referrers[identity]
                self.used_bytes -= size
        if result is not None:
            parts = _parts_of(result)
            # Keeping the result alive ensures that no other object gets one of these ids.
            self._parts[client] = result, parts
            self.used_bytes += sum(parts[new] for new in parts if new not in self._referrers)
            self._referrers.update(parts.keys())
            self._evict_while_over_limit()

    def forget(self, client: K) -> None:
        """Record that *client* holds nothing."""
        self.hold(client, 0)
        self.refer(client, None)

    def evict(self, client: K) -> None:
        """Disconnect *client*, which holds too much."""
        self.forget(client)
        self.evicted += 1
        self._evict(client)

    def _evict_while_over_limit(self) -> None:
        while self.used_bytes > self.bytes_max:
            sizes = Counter(self._held)
            sizes.update({one: sum(parts.values()) for one, (_, parts) in self._parts.items()})
            ((largest, _),) = sizes.most_common(1)
            self.evict(largest)


def _parts_of(result: Result, items_max: int = ITEMS_MAX) -> dict[int, int]:
    """
    Map the id() of each long string and each tuple in *result* to its size in bytes.

    A list of over *items_max* items is sampled. The lists within it share that number.
    """
    if not isinstance(result, tuple):
        return {id(result): len(result)} if isinstance(result, str) else {}
    step, own = len(result) // items_max + 1, ITEM_BYTES * len(result)
    sample = result[::step]
    share = max(NESTED_ITEMS_MIN, items_max // ([*map(type, sample)].count(tuple) or 1))
    parts: dict[int, int] = {}
    for item in sample:
        if isinstance(item, str) and (step > 1 or len(item) < SHARED_CHARACTERS_MIN):
            own += step * len(item)
        elif isinstance(item, str | tuple):
            parts |= (nested := _parts_of(item, share))
            if step > 1:
                # The items that were skipped are taken to be alike, apart from any large parts.
                small = (size for size in nested.values() if size < SHARED_CHARACTERS_MIN)
                own += (step - 1) * sum(small)
    return parts | {id(result): own}
