"""
Shared settings: each program keeps a local copy and is notified of changes.

>>> value.set("config/colour", "blue")
True
>>> with Configuration(value, prefix="config/") as settings:
...     settings["colour"]
'blue'
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from threading import Event, Thread, current_thread
from typing import Self

from typing_extensions import override

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.client.async_value import AsyncValue, AsyncWatch
from multipaxos.client.calls import result_of
from multipaxos.client.value import Value
from multipaxos.client.watching import Change
from multipaxos.errors import MultipaxosError
from multipaxos.machines.patterns import literal
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.renewal import going_on

PAUSE_SECONDS = 1.0


class _Texts(Mapping[str, str]):
    """
    The values of all keys that start with *prefix*, indexed by the rest of the key.

    State: the values, in a dict that is replaced but never mutated; the link and the keys of the
    last full read.
    """

    def __init__(self, prefix: str, on_change: Callable[[str, str | None], object]) -> None:
        """Start empty."""
        self._prefix = prefix
        self._pattern = f"{literal(prefix)}*"
        self._on_change = on_change
        self._texts: dict[str, str] = {}
        self._read_at = 0
        self._read_keys: frozenset[str] = frozenset()

    def _reading(self, keys: Sequence[str]) -> Command:
        """Return the command that reads *keys*, plus a dummy: MGET needs at least one."""
        return ("MGET", *keys, f"{self._prefix}\0")

    def _take(self, keys: Sequence[str], outcome: Outcome) -> None:
        """Store the values that were read, and the link of the read."""
        found = dict(zip(keys, result_of(outcome), strict=False))  # type: ignore[arg-type]
        self._texts = {
            key.removeprefix(self._prefix): str(text)
            for key, text in found.items()
            if text is not None
        }
        self._read_at = outcome.link if isinstance(outcome, Chosen) else 0
        self._read_keys = frozenset(keys)

    def _apply(self, change: Change) -> None:
        """Apply *change*, unless the last full read already covers it."""
        assert change.key is not None, "only a gap in the changes names no key"
        if change.link > self._read_at or change.key not in self._read_keys:
            changed = {**self._texts, change.key.removeprefix(self._prefix): change.value}
            self._texts = {name: text for name, text in changed.items() if text is not None}

    def _notify(self, before: Mapping[str, str]) -> None:
        """Call *on_change* for each value that differs from *before*."""
        for name in sorted(before.keys() | self._texts.keys()):
            if before.get(name) != self._texts.get(name):
                with going_on():
                    self._on_change(name, self._texts.get(name))

    @override
    def __getitem__(self, name: str) -> str:
        return self._texts[name]

    @override
    def __iter__(self) -> Iterator[str]:
        return iter(self._texts)

    @override
    def __len__(self) -> int:
        return len(self._texts)


class Configuration(_Texts):
    """
    A live view of all keys that start with *prefix*, indexed by the rest of the key.

    The view is read-only: to change a setting, set its key. A thread follows the changes, so the
    view may lag slightly.
    """

    def __init__(
        self,
        value: Value,
        *,
        prefix: str,
        on_change: Callable[[str, str | None], object] = lambda _name, _text: None,
    ) -> None:
        """
        Read the current settings, and follow changes until :meth:`close`.

        *on_change* is called in the thread with each name and its new text, None if it was deleted.
        """
        super().__init__(prefix, on_change)
        self._value = value
        self._is_closed = Event()
        # Watch before reading, so that no change is missed.
        self._changes = value.watch(prefix=prefix)
        try:
            self._read()
        except BaseException:
            self._changes.close()
            raise
        self._thread = Thread(target=self._follow, name="multipaxos configuration", daemon=True)
        self._thread.start()

    def _read(self) -> None:
        keys = self._value.keys(self._pattern)
        self._take(keys, self._value.execute(*self._reading(keys)))

    def _follow(self) -> None:
        for change in self._changes:
            before = self._texts
            if change.key is None:
                self._reread()
            else:
                self._apply(change)
            self._notify(before)

    def _reread(self) -> None:
        """Reread everything after a gap, retrying until a server answers."""
        while not self._is_closed.is_set():
            with suppress(MultipaxosError):
                self._read()
                return
            self._is_closed.wait(PAUSE_SECONDS)

    def close(self) -> None:
        """Stop following changes."""
        self._is_closed.set()
        self._changes.close()
        if current_thread() is not self._thread:
            self._thread.join()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncConfiguration(_Texts):
    """:class:`Configuration` for asyncio. It is live inside ``async with``."""

    _changes: AsyncWatch
    _task: "asyncio.Task[None]"

    def __init__(
        self,
        value: AsyncValue,
        *,
        prefix: str,
        on_change: Callable[[str, str | None], object] = lambda _name, _text: None,
    ) -> None:
        """Start empty. *on_change* is called in the event loop."""
        super().__init__(prefix, on_change)
        self._value = value

    async def __aenter__(self) -> Self:
        # Watch before reading, so that no change is missed.
        self._changes = await self._value.watch(prefix=self._prefix).__aenter__()
        try:
            await self._read()
        except BaseException:
            await self._changes.close()
            raise
        self._task = asyncio.create_task(self._follow())
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._changes.close()
        self._task.cancel()
        await asyncio.wait([self._task])

    async def _read(self) -> None:
        keys = await self._value.keys(self._pattern)
        self._take(keys, await self._value.execute(*self._reading(keys)))

    async def _follow(self) -> None:
        async for change in self._changes:
            before = self._texts
            if change.key is None:
                await self._reread()
            else:
                self._apply(change)
            self._notify(before)

    async def _reread(self) -> None:
        """Reread everything after a gap, retrying until a server answers."""
        while True:
            with suppress(MultipaxosError):
                await self._read()
                return
            await asyncio.sleep(PAUSE_SECONDS)
