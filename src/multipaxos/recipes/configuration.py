"""
Shared settings: each program keeps a local copy and is notified of changes.

>>> store.set("config/colour", "blue")
True
>>> with Configuration(store, prefix="config/") as settings:
...     settings["colour"]
'blue'
"""
# ruff: noqa: SLF001 - the public classes take the private coroutines of their base

import os
import threading
from collections.abc import Callable, ItemsView, Iterator, Mapping, ValuesView
from typing import Any, Generic, Self, overload

from typing_extensions import TypeVar, override

from multipaxos.client.codecs.plain import Codec
from multipaxos.client.codecs.typed import TypedCodec
from multipaxos.client.errors import ClosedError
from multipaxos.client.shell import blocking, finish
from multipaxos.client.value import Value
from multipaxos.client.watching import Change
from multipaxos.errors import MultipaxosError
from multipaxos.recipes.calls import Call, Job, is_outage, log
from multipaxos.recipes.leases import logging_errors
from multipaxos.recipes.loading import Preloader, load
from multipaxos.recipes.recipe import Recipe, Source
from multipaxos.system.forking import notice_fork, restart_after_fork

V = TypeVar("V", default=Any)

FIRST_READ_SECONDS = 0.1
"""With a call's grace, how long the first read waits if it can fall back on a preload."""
FALSE_IN_JSON = frozenset({"false", "null"})

_following: "dict[Job, BaseConfiguration[Any]]" = {}
"""The view of each job that follows changes."""


def live_views() -> "list[BaseConfiguration[Any]]":
    """Return the views that follow changes in this process."""
    return [*_following.values()]


def _restart_all() -> None:
    for view in live_views():
        view._after_fork()


restart_after_fork(_restart_all)


class BaseConfiguration(Recipe, Mapping[str, V], Generic[V]):
    """The values of all keys that start with *prefix*, indexed by the rest of the key."""

    is_paced = False

    @overload
    def __init__(
        self,
        value: Source,
        prefix: str,
        *,
        on_change: Callable[[str, V | None], object] = ...,
        type: type[V],
    ) -> None: ...

    @overload
    def __init__(
        self,
        value: Source,
        prefix: str,
        *,
        on_change: Callable[[str, Any], object] = ...,
        json: bool | None = ...,
        type: object = ...,
    ) -> None: ...

    def __init__(
        self,
        value: Source,
        prefix: str,
        *,
        on_change: Callable[[str, Any], object] = lambda _name, _value: None,
        json: bool | None = None,
        type: object = None,  # noqa: A002 - as in ReplicatedDict
    ) -> None:
        """
        Follow the settings; *on_change* is called with each name and its value, None if deleted.

        The values are texts, or with *json* what a ReplicatedDict has stored. With *type*, they are
        objects of that type, as in a ReplicatedDict. Each read returns a new object.
        """
        super().__init__(value)
        if not isinstance(prefix, str):
            raise TypeError(f"prefix must be a text, not {prefix!r}")
        if type is not None and json is False:
            raise ValueError("values of a type are stored as JSON: leave out json=False")
        self._prefix = prefix
        self._codec = TypedCodec(type) if type is not None else Codec() if json else None
        self._warns_of_json = json is None and type is None
        self._on_change = on_change
        self._texts: dict[str, str] = {}
        """The values. Another thread changes them, so a loop needs a copy, which is atomic."""
        self._read_in: dict[str, int] = {}
        """The link as of which each key was last read."""
        self._from_link = 0
        """The link from which changes are still due."""
        self._follower: Any = None
        """The job that follows the changes."""
        self._failure: str | None = (
            "is not loaded yet: read it inside 'async with'"
            if self.is_async
            else "was never loaded"
        )
        """Why the changes are not followed. None if they are, or if the view was closed."""
        self._first_use: dict[int, threading.Lock] | None = None
        """While the view waits for its first use: the lock of each process for loading it."""
        self._preloader: Preloader | None = None
        self._changing = threading.RLock()
        if isinstance(store := self.value, Value) and store._make_pool:
            self._first_use, self._preloader = {}, Preloader(store, store._make_pool(), prefix)
        elif not self.is_async:
            finish(self._open())

    @override
    def __getitem__(self, name: str) -> V:
        value: V = self._decode(name, self._current()[name])
        return value

    @override
    def __contains__(self, name: object) -> bool:
        return name in self._current()

    @override
    def __iter__(self) -> Iterator[str]:
        return iter(dict(self._current()))

    @override
    def __len__(self) -> int:
        return len(self._current())

    def copy(self) -> dict[str, V]:
        """Return an ordinary dict of the settings, as they are now."""
        texts = dict(self._current())
        return {name: self._decode(name, text) for name, text in texts.items()}

    @override
    def items(self) -> ItemsView[str, V]:
        """Return the settings as they are now; a change does not disturb a loop over them."""
        return self.copy().items()

    @override
    def values(self) -> ValuesView[V]:
        """Return the values as they are now."""
        return self.copy().values()

    def _current(self) -> Mapping[str, str]:
        notice_fork()
        if (locks := self._first_use) is not None:
            with locks.setdefault(os.getpid(), threading.Lock()):
                if self._first_use is not None:
                    finish(self._open())
                    self._first_use = None
        if self._failure is not None:
            raise ClosedError(f"this configuration {self._failure}")
        return self._texts

    def _decode(self, name: str, text: str | None) -> Any:
        if self._warns_of_json and text in FALSE_IN_JSON:
            self._warns_of_json = False
            log.warning(
                "the setting %r is the text %r, which Python takes for true: give the "
                "Configuration json=True, or json=False if you mean texts",
                name,
                text,
            )
        if self._codec is None or text is None:
            return text
        return self._codec.lend(self._prefix + name, text)

    async def _open(self) -> None:
        """Load the view and follow the changes. In an outage, begin with what was preloaded."""
        loaded = self._preloader.loaded if self._preloader else None
        try:
            with self._call(FIRST_READ_SECONDS if loaded else None) as call:
                loaded = await load(self._prefix, call)
        except MultipaxosError as error:
            if loaded is None or not is_outage(error):
                raise
        self._texts, self._read_in, self._from_link = loaded
        self._preloader = None
        self._start()

    async def _refresh(self) -> None:
        """
        Return once the view shows every write that was acknowledged before this call.

        Raises the store's errors if the cluster does not answer.
        """
        self._current()
        if self._follower is None:
            raise ClosedError("this configuration is closed")
        with self._call() as call:
            await self._read(call)

    async def _read(self, call: Call) -> None:
        """Show all values as they are now."""
        loaded = await load(self._prefix, call)
        with self._changing:
            if loaded.from_link >= self._from_link:  # Otherwise the follower has overtaken it.
                before = self._texts
                self._texts, self._read_in, self._from_link = loaded
                self._report(before, sorted({*before, *self._texts}))

    async def _follow(self, call: Call) -> None:
        gap_end = 0
        try:
            while True:
                call.watch(max(self._from_link, gap_end), prefix=self._prefix)
                while (change := await call.next_change(call.deadline)) and not change.missed:
                    self._apply(change)
                assert change is not None, "there is no deadline"
                gap_end, self._from_link = change.link + 1, min(self._from_link, change.link)
                await call.persist(lambda: self._read(call))
        except MultipaxosError as error:
            self._failure = f"no longer follows changes: {error}"
            if not isinstance(error, ClosedError):
                log.warning("the view of %r %s", self._prefix, self._failure)
            self._stop()

    def _apply(self, change: Change) -> None:
        name = (change.key or "").removeprefix(self._prefix)
        with self._changing:
            self._from_link = max(self._from_link, change.link)
            if change.key is not None and not self._was_read(change):
                before = {name: self._texts.get(name)}
                if change.value is None:
                    self._texts.pop(name, None)
                else:
                    self._texts[name] = change.value
                self._report(before, [name])

    def _was_read(self, change: Change) -> bool:
        # A read may precede writes in its own link, so it covers only the links before.
        return change.link < max(self._from_link, self._read_in.get(change.key, 0))

    def _report(self, before: Mapping[str, str | None], names: list[str]) -> None:
        """Report those of the *names* that had another text *before*."""
        for name in names:
            if before.get(name) != (text := self._texts.get(name)):
                with logging_errors():
                    self._on_change(name, self._decode(name, text))

    def _start(self) -> None:
        self._failure, self._follower = None, self.runner.job(self._follow)
        _following[self._follower] = self
        self._follower.start()

    def _stop(self) -> None:
        follower, self._follower = self._follower, None
        if follower is not None:
            _following.pop(follower, None)
            follower.stop()

    def _after_fork(self) -> None:
        self._failure = "belongs to the event loop of the process that this one was forked from"
        self._follower = None


class Configuration(BaseConfiguration[V]):
    """
    A live view of all keys that start with *prefix*, indexed by the rest of the key.

    The view is read-only: to change a setting, set its key. A thread follows the changes and calls
    *on_change*, so the view may lag. A forked process gets a thread of its own.

    The view loads when it is created. On a store from ``join``, it loads in the background, and
    *on_change* begins with the first read.
    """

    refresh = blocking(BaseConfiguration._refresh)

    def close(self) -> None:
        """Stop following changes; the view keeps its last values."""
        notice_fork()
        follower, self._first_use, self._preloader = self._follower, None, None
        self._stop()
        if follower is not None:
            follower.join()

    def __enter__(self) -> Self:
        self._current()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @override
    def _after_fork(self) -> None:
        self._changing = threading.RLock()
        self._stop()
        self._start()


class AsyncConfiguration(BaseConfiguration[V]):
    """:class:`Configuration` for asyncio. It is live inside ``async with``."""

    is_async = True
    refresh = BaseConfiguration._refresh

    async def __aenter__(self) -> Self:
        await self._open()
        return self

    async def close(self) -> None:
        """Stop following changes; the view keeps its last values."""
        self._stop()

    async def __aexit__(self, *_: object) -> None:
        await self.close()
