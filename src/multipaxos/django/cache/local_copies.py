"""A process's copies of the values that it has read. See :mod:`multipaxos.speed.local_copies`."""

import threading
from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import NamedTuple, TypeAlias

from multipaxos.system.change_table import Stamp
from multipaxos.system.forking import check_for_fork, reset_after_fork

Fetch: TypeAlias = Callable[[Sequence[bytes]], Sequence[bytes | None]]
"""Reads the values of keys from the cluster."""

ENTRY_BYTES = 650
"""The most memory that a copy takes for each key, apart from the key and its value."""


class Copy(NamedTuple):
    """
    The *values* of one read, which began at these *stamps*. None stands for a missing key.

    Values of different reads are never combined. A read may already see a write that the table
    does not show yet, so the result could hold only a part of that write.
    """

    stamps: Sequence[Stamp]
    values: Sequence[bytes | None]


class Copies:
    """Keeps what *fetch* returns. Once the copies take *bytes_max*, the oldest are dropped."""

    def __init__(self, fetch: Fetch, bytes_max: float) -> None:
        self._fetch = fetch
        self._bytes_max = bytes_max
        self._copies: OrderedDict[tuple[bytes, ...], Copy] = OrderedDict()
        self._bytes = 0
        self._lock = threading.Lock()
        reset_after_fork(self)

    def after_fork(self) -> None:
        """Drop all copies, because another thread may have been changing them at the fork."""
        self._copies = OrderedDict()
        self._bytes = 0
        self._lock = threading.Lock()

    def get_many(self, keys: Sequence[bytes], stamps: Sequence[Stamp]) -> Sequence[bytes | None]:
        """Return the values of *keys*, which have these *stamps* now."""
        keys = tuple(keys)
        copy = self._copies.get(keys)
        if copy is None or copy.stamps != stamps:
            copy = Copy(stamps, self._fetch(keys))
            self._keep(keys, copy)
        return copy.values

    def _keep(self, keys: tuple[bytes, ...], copy: Copy) -> None:
        check_for_fork()
        size = _size(keys, copy)
        # Waiting for the lock could deadlock a signal handler, and a copy is not needed.
        if size > self._bytes_max or not self._lock.acquire(blocking=False):
            return
        try:
            if replaced := self._copies.pop(keys, None):
                self._bytes -= _size(keys, replaced)
            while self._copies and self._bytes + size > self._bytes_max:
                self._bytes -= _size(*self._copies.popitem(last=False))
            self._copies[keys] = copy
            self._bytes += size
        finally:
            self._lock.release()


def _size(keys: Sequence[bytes], copy: Copy) -> int:
    return sum(ENTRY_BYTES + len(key) for key in keys) + sum(map(len, filter(None, copy.values)))
