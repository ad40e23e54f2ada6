"""A constant load of clients that know at every moment what the cluster must answer."""

import asyncio
import random
import threading
import time
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack
from functools import partial
from itertools import cycle
from pathlib import Path

from multipaxos import AsyncValue, connect_async
from multipaxos.instruments.cli.processes import wait_until

COUNTERS = 16
PATIENCE_SECONDS = 120.0


class Load:
    """
    Clients that count, a key each, and others that read their counts, at a steady pace.

    Each sum must be one more than the last, so a count that was lost or done twice shows at once.
    What is read must be no less than what was acknowledged before, and no more than what was begun
    by then.

    State: how many counts were *acknowledged*; how many each client has begun, and how many are
    done; the longest time without an acknowledgement and the longest call since
    :meth:`take_times`; what went wrong, if anything did.
    """

    def __init__(
        self, addresses: str, *, ca_file: Path, counts_a_second: float, connections: int = 1
    ) -> None:
        """Begin, in a thread of its own. The *connections* are spread over the servers."""
        self._connections = connections
        self.acknowledged = 0
        self._begun = [0] * COUNTERS
        self._done = [0] * COUNTERS
        self._pause = COUNTERS / counts_a_second
        self._silence = self._longest = 0.0
        self._heard_at = time.monotonic()
        self._failure: BaseException | None = None
        self._ends = threading.Event()
        self._thread = threading.Thread(target=self._run, args=[addresses, ca_file], daemon=True)
        self._thread.start()

    def wait_for_more(self, count: int = 2 * COUNTERS) -> None:
        """Wait until so many more counts are acknowledged."""
        aim = self.acknowledged + count
        came = wait_until(
            lambda: self.acknowledged >= aim or self._failure is not None,
            seconds=PATIENCE_SECONDS,
        )
        self.check()
        assert came, f"{self.acknowledged} counts were acknowledged, and then no more"

    def check(self) -> None:
        """Raise what went wrong with a client, if anything did."""
        if self._failure is not None:
            raise AssertionError("a client failed") from self._failure

    def take_times(self) -> tuple[float, float]:
        """Return the longest time without an acknowledgement, and the longest call, in seconds."""
        times = max(self._silence, time.monotonic() - self._heard_at), self._longest
        self._silence = self._longest = 0.0
        return times

    def end(self) -> dict[str, str]:
        """Wait for the calls that are under way; return what each key must hold now."""
        self._ends.set()
        self._thread.join()
        self.check()
        return {_key(number): str(done) for number, done in enumerate(self._done)}

    def _run(self, addresses: str, ca_file: Path) -> None:
        try:
            asyncio.run(self._live(addresses.split(","), ca_file))
        except BaseException as failure:  # noqa: BLE001 - whoever waits for the load is told
            self._failure = failure

    async def _live(self, addresses: list[str], ca_file: Path) -> None:
        connect = partial(connect_async, tls_ca_file=ca_file, timeout_seconds=PATIENCE_SECONDS)
        async with AsyncExitStack() as stack, asyncio.TaskGroup() as clients:
            values: list[AsyncValue] = []
            for number in range(self._connections):
                turn = number % len(addresses)
                own = connect(",".join((*addresses[turn:], *addresses[:turn])))
                values.append(await stack.enter_async_context(own))
            for number, value in zip(range(COUNTERS), cycle(values)):
                clients.create_task(self._repeat(partial(self._count, value, number)))
            for value in values[: len(addresses)]:
                clients.create_task(self._repeat(partial(self._read, value)))

    async def _repeat(self, call: Callable[[], Coroutine[None, None, None]]) -> None:
        while not self._ends.is_set():
            began_at = time.monotonic()
            await call()
            seconds = time.monotonic() - began_at
            self._longest = max(self._longest, seconds)
            await asyncio.sleep(self._pause - seconds)

    async def _count(self, value: AsyncValue, number: int) -> None:
        self._begun[number] += 1
        total = await value.increment(_key(number))
        self._done[number] += 1
        assert total == self._done[number], f"{_key(number)}: {total}, not {self._done[number]}"
        now = time.monotonic()
        self._silence = max(self._silence, now - self._heard_at)
        self._heard_at = now
        self.acknowledged += 1

    async def _read(self, value: AsyncValue) -> None:
        number = random.randrange(COUNTERS)
        least = self._done[number]
        found = int(await value.get(_key(number)) or 0)
        assert least <= found <= self._begun[number], f"{_key(number)}: {found}, not {least}"


def _key(number: int) -> str:
    return f"count:{number}"
