"""Renews leases in the background, in a thread or an asyncio task."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from threading import Event, Thread, current_thread

from multipaxos.errors import MultipaxosError

RENEWALS_PER_LEASE = 4

_log = logging.getLogger(__name__)


@contextmanager
def going_on() -> Iterator[None]:
    """Suppress exceptions, since the next attempt may succeed; log the unexpected ones."""
    try:
        yield
    except MultipaxosError:
        pass  # Holders track their own deadlines.
    except Exception:  # noqa: BLE001 - a callback may raise anything
        _log.exception("a callback raised an exception")


class Renewal:
    """Calls *renew* periodically in a daemon thread."""

    def __init__(self, renew: Callable[[], object], *, every_seconds: float) -> None:
        """Start the thread."""
        self._renew = renew
        self._every_seconds = every_seconds
        self._is_over = Event()
        self._thread = Thread(target=self._run, name="multipaxos renewal", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Stop renewing, and wait for the thread unless called from it."""
        self._is_over.set()
        if current_thread() is not self._thread:
            self._thread.join()

    def _run(self) -> None:
        while not self._is_over.wait(self._every_seconds):
            with going_on():
                self._renew()


class AsyncRenewal:
    """Calls *renew* periodically in a task of the running loop."""

    def __init__(self, renew: Callable[[], Awaitable[object]], *, every_seconds: float) -> None:
        """Start the task."""
        self._renew = renew
        self._every_seconds = every_seconds
        self._task = asyncio.create_task(self._run())

    async def stop(self) -> None:
        """Stop renewing."""
        if asyncio.current_task() is not self._task:
            self._task.cancel()
            await asyncio.wait([self._task])

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(self._every_seconds)
            with going_on():
                await self._renew()
