"""
Write during faults, then look for a loss. This module needs only the standard library.

Every write adds one to the count of its key. An acknowledged write must be counted, a refused write
must not be, and any other write may be. So each count has a lower and an upper bound.
"""

import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import Enum


class ViolationError(Exception):
    """The system under test has violated a guarantee."""


@dataclass
class Count:
    """The bounds of the count at *key*. One client writes it, and any may read it."""

    key: str
    least: int = 0
    """The highest count that any client has seen."""
    most: int = 0
    """The highest count that the writes so far can have made."""
    _lock: threading.Lock = field(default_factory=threading.Lock, init=False, repr=False)

    def begin_write(self) -> int:
        """Note a write that is about to be sent. Return the least count that it may report."""
        self.most += 1
        return self.least + 1

    def withdraw_write(self) -> None:
        """Note that the last write was refused, and will never be applied."""
        self.most -= 1

    def observe(self, count: int, *, least: int, source: str) -> None:
        """
        Note the *count* that *source* gave, or raise ViolationError if it is out of bounds.

        *least* is the lower bound from before the call: a later bound would accuse a slow reply.
        """
        if not least <= count <= self.most:
            fault = "a write is lost" if count < least else "a write was applied twice"
            raise ViolationError(
                f"{fault}: {source} gave {count} for {self.key}, instead of {least} to {self.most}"
            )
        with self._lock:
            self.least = max(self.least, count)


class Outcome(Enum):
    """What a client knows of a write. The value is the bounds of how often it was applied."""

    ACKNOWLEDGED = (1, 1)
    REFUSED = (0, 0)
    UNKNOWN = (0, 1)


class Ledger:
    """The outcomes of writes that each have a key of their own, so that any loss stays visible."""

    def __init__(self) -> None:
        self._counts: list[Count] = []

    def record(self, key: str, outcome: Outcome) -> None:
        """Note the write of *key*. Any thread may call this."""
        self._counts.append(Count(key, *outcome.value))

    def copy(self) -> "Ledger":
        """Return the outcomes so far, for a read that begins while writes are still under way."""
        ledger = Ledger()
        ledger._counts = self._counts.copy()
        return ledger

    def acknowledged(self) -> list[str]:
        """Return the keys of the acknowledged writes."""
        return [count.key for count in self._counts if count.least]

    def lost(self, stored: Mapping[str, int]) -> list[str]:
        """Return the keys that were acknowledged, but that the *stored* counts lack."""
        return [count.key for count in self._counts if stored.get(count.key, 0) < count.least]

    def doubled(self, stored: Mapping[str, int]) -> list[str]:
        """Return the keys whose write was applied twice, or in spite of its refusal."""
        return [count.key for count in self._counts if stored.get(count.key, 0) > count.most]

    def check(self, stored: Mapping[str, int]) -> None:
        """Raise ViolationError unless the *stored* counts agree with all outcomes."""
        if lost := self.lost(stored):
            raise ViolationError(f"{len(lost)} writes are lost, such as {lost[0]}")
        if doubled := self.doubled(stored):
            raise ViolationError(f"{len(doubled)} writes count too often, such as {doubled[0]}")


class Clients:
    """Threads that each repeat a call until they are stopped."""

    def __init__(self) -> None:
        self.stopping = threading.Event()
        self._threads: list[threading.Thread] = []

    def repeat(self, call: Callable[[], object], *, interval_seconds: float) -> None:
        """Start a thread that begins *call* at most once in *interval_seconds*."""

        def run() -> None:
            while not self.stopping.is_set():
                began_at = time.monotonic()
                call()
                self.stopping.wait(began_at + interval_seconds - time.monotonic())

        self._threads.append(threading.Thread(target=run, daemon=True))
        self._threads[-1].start()

    def stop(self) -> None:
        """Begin no more calls, and wait for those that are under way."""
        self.stopping.set()
        for thread in self._threads:
            thread.join()
