"""Runs the clients of one kind, counts their calls, and reads their writes back."""

import logging
import time
from collections.abc import Callable, Sequence
from itertools import count, cycle, pairwise
from random import Random
from threading import Thread

from harness.writes import Ledger, Outcome

from .clients import Client

SIZES_BYTES = (100, 5000)
"""Each client alternates between these sizes."""
LARGE_BYTES = 100_000
"""Too large for a datagram."""
LARGE_INTERVAL_SECONDS = 3.0
"""The time between two large values of one kind of client."""
CALL_INTERVAL_SECONDS = 0.1
"""The least time between the starts of a client's calls. It bounds the data of a run."""
LAST_CALL_SECONDS = 10.0
"""How long to wait for the calls that are under way at the end."""
KEYS_PER_READ = 10

log = logging.getLogger("load")


def value_of(key: str) -> str:
    """Return the value for *key*, which ends with the value's size."""
    size = int(key.rpartition("/")[2])
    return Random(key).randbytes(size // 2).hex()


class Load:
    """One thread for each client. No key is written twice, so any lost write stays visible."""

    def __init__(self, kind: str, clients: Sequence[Client]) -> None:
        self._kind = kind
        self._clients = clients
        self._numbers = count()
        self._ledger = Ledger()
        self._acknowledged_at: list[float] = []
        self._failed_keys: list[str] = []

    def wait_until_served(self, seconds: float) -> None:
        """Wait up to *seconds* for a first read, so that the proxy's start counts as no stall."""
        self._compare(self._clients[0], ["unused/0"], time.monotonic() + seconds)

    def start(self, seconds: float) -> None:
        """Write in the background for *seconds*."""
        self._began_at = time.monotonic()
        self._ends_at = self._began_at + seconds
        self._next_large_at = self._began_at
        self._writers = self._start_threads(self._write)

    def tally(self) -> dict[str, float]:
        """Wait for the end, and return the fields of a Tally."""
        _wait_for(self._writers, deadline=self._ends_at + LAST_CALL_SECONDS)
        times = sorted(at for at in self._acknowledged_at if at < self._ends_at)
        gaps = pairwise([self._began_at, *times, self._ends_at])
        hanging_calls = sum(writer.is_alive() for writer in self._writers)
        return {
            "acknowledged": len(times),
            "failed": len(self._failed_keys) + hanging_calls,
            "stall_seconds": max(later - earlier for earlier, later in gaps),
        }

    def read_back(self, seconds: float) -> list[str]:
        """Read each acknowledged write within *seconds*, and return what is wrong."""
        deadline = time.monotonic() + seconds
        ledger = self._ledger.copy()
        keys = ledger.acknowledged()
        is_intact: dict[str, bool] = {}

        def read_share(number: int, client: Client) -> None:
            share = keys[number :: len(self._clients)]
            for start in range(0, len(share), KEYS_PER_READ):
                batch = share[start : start + KEYS_PER_READ]
                is_intact.update(self._compare(client, batch, deadline))

        _wait_for(self._start_threads(read_share), deadline=deadline)
        faults = []
        if lost := [key for key in ledger.lost(is_intact) if key in is_intact]:
            faults.append(f"lost {len(lost)} acknowledged writes, such as {lost[0]}")
        if unread_count := len(keys) - len(is_intact):
            faults.append(f"did not return {unread_count} writes of {self._kind} in {seconds:g} s")
        return faults

    def _write(self, number: int, client: Client) -> None:
        sizes = cycle(SIZES_BYTES)
        # The clients do not all begin at the same instant.
        time.sleep(number / len(self._clients))
        while (now := time.monotonic()) < self._ends_at:
            size = next(sizes)
            if now >= self._next_large_at:
                self._next_large_at = now + LARGE_INTERVAL_SECONDS
                size = LARGE_BYTES
            key = f"{self._kind}/{next(self._numbers)}/{size}"
            try:
                client.write(key, value_of(key))
            except Exception as error:  # noqa: BLE001 - each library has errors of its own
                self._failed_keys.append(key)
                log.info("the write of %s failed: %r", key, error)
            else:
                self._ledger.record(key, Outcome.ACKNOWLEDGED)
                self._acknowledged_at.append(time.monotonic())
            time.sleep(max(0, now + CALL_INTERVAL_SECONDS - time.monotonic()))

    def _compare(self, client: Client, keys: list[str], deadline: float) -> dict[str, bool]:
        """Return whether each key has its value, or nothing if the cluster never answers."""
        while time.monotonic() < deadline:
            try:
                values = client.read(keys)
            except Exception as error:  # noqa: BLE001 - each library has errors of its own
                log.info("a read of %s failed: %r", self._kind, error)
                time.sleep(CALL_INTERVAL_SECONDS)
            else:
                return {key: got == value_of(key) for key, got in zip(keys, values, strict=True)}
        return {}

    def _start_threads(self, work: Callable[[int, Client], None]) -> list[Thread]:
        threads = [Thread(target=work, args=pair, daemon=True) for pair in enumerate(self._clients)]
        for thread in threads:
            thread.start()
        return threads


def _wait_for(threads: list[Thread], *, deadline: float) -> None:
    for thread in threads:
        thread.join(max(0, deadline - time.monotonic()))
