"""A process's copies of the values that it has read. See :mod:`multipaxos.speed.local_copies`."""

import os
import threading
from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import NamedTuple, TypeAlias

from multipaxos.system.change_table import Stamp

Fetch: TypeAlias = Callable[[Sequence[bytes]], Sequence[bytes | None]]
"""Reads the values of keys from the cluster."""

ENTRY_BYTES = 450
"""The memory that a copy takes apart from its key and value."""


class Copy(NamedTuple):
    """A key's *value*, or None if it was missing, from a read that began at that *stamp*."""

    stamp: Stamp
    value: bytes | None


class Copies:
    """Keeps what *fetch* returns. Once the copies take *bytes_max*, the oldest are dropped."""

    def __init__(self, fetch: Fetch, bytes_max: float) -> None:
        self._fetch = fetch
        self._bytes_max = bytes_max
        self._forget_all()

    def get_many(self, keys: Sequence[bytes], stamps: Sequence[Stamp]) -> list[bytes | None]:
        """Return the values of *keys*, which have these *stamps* now."""
        values: dict[bytes, bytes | None] = {}
        outdated: dict[bytes, Stamp] = {}
        for key, stamp in zip(keys, stamps, strict=True):
            copy = self._copies.get(key)
            if copy is not None and copy.stamp == stamp:
                values[key] = copy.value
            else:
                outdated[key] = stamp
        if outdated:
            values.update(zip(outdated, self._fetch([*outdated]), strict=True))
        for key, stamp in outdated.items():
            self._keep(key, Copy(stamp, values[key]))
        return [values[key] for key in keys]

    def _keep(self, key: bytes, copy: Copy) -> None:
        if self._pid != os.getpid():
            self._forget_all()  # Another thread may have been in this method at the fork.
        # Waiting for the lock could deadlock a signal handler, and a copy is not needed.
        if _size(key, copy) > self._bytes_max or not self._lock.acquire(blocking=False):
            return
        try:
            if replaced := self._copies.pop(key, None):
                self._bytes -= _size(key, replaced)
            while self._copies and self._bytes + _size(key, copy) > self._bytes_max:
                self._bytes -= _size(*self._copies.popitem(last=False))
            self._copies[key] = copy
            self._bytes += _size(key, copy)
        finally:
            self._lock.release()

    def _forget_all(self) -> None:
        self._copies: OrderedDict[bytes, Copy] = OrderedDict()
        self._bytes = 0
        self._lock = threading.Lock()
        self._pid = os.getpid()


def _size(key: bytes, copy: Copy) -> int:
    return ENTRY_BYTES + len(key) + len(copy.value or b"")
