"""
Shared settings: each program keeps a local copy and is notified of changes.

>>> store.set("config/colour", "blue")
True
>>> with Configuration(store, prefix="config/") as settings:
...     settings["colour"]
'blue'
"""

import os
import threading
from collections.abc import Callable, ItemsView, Iterator, Mapping, ValuesView
from typing import Any, Generic, Self, overload

from typing_extensions import TypeVar, override

from multipaxos.client.codecs.plain import Codec
from multipaxos.client.codecs.typed import TypedCodec
from multipaxos.client.errors import ClosedError
from multipaxos.client.shell import finish
from multipaxos.client.watching import Change
from multipaxos.errors import MultipaxosError
from multipaxos.recipes.calls import Call, Job, log
from multipaxos.recipes.leases import logging_errors
from multipaxos.recipes.recipe import Recipe, Source
from multipaxos.system.forking import notice_fork, restart_after_fork

V = TypeVar("V", default=Any)

READ_TOGETHER = 1000
"""The most keys that one request reads."""
FALSE_IN_JSON = frozenset({"false", "null"})

_restarts: dict[Job, Callable[[], None]] = {}
"""What a forked process does about each job that follows changes."""


def _restart_all() -> None:
    for restart in tuple(_restarts.values()):
        restart()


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
        """The values. The dict is replaced but never mutated."""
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
        if not self.is_async and getattr(self.value, "_is_joined", False):
            self._first_use = {}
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
        return iter(self._current())

    @override
    def __len__(self) -> int:
        return len(self._current())

    def copy(self) -> dict[str, V]:
        """Return an ordinary dict of the settings, as they are now."""
        return {name: self._decode(name, text) for name, text in self._current().items()}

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
        return self._codec.decode(self._prefix + name, text)

    async def _open(self) -> None:
        with self._call() as call:
            self._texts = await self._read(call)
        self._start()

    async def _read(self, call: Call) -> dict[str, str]:
        """Return all values, and note from which link on changes are due."""
        begin, _ = await call.execute("EXISTS", self._prefix)
        keys = [self._prefix + name for name in await call.names_under(self._prefix)]
        texts: dict[str, str] = {}
        read_in: dict[str, int] = {}
        for at in range(0, len(keys), READ_TOGETHER):
            part = keys[at : at + READ_TOGETHER]
            link, found = await call.execute("MGET", *part)
            texts |= {key: text for key, text in zip(part, found, strict=True) if text is not None}
            read_in |= dict.fromkeys(part, link)
        self._from_link, self._read_in = max(self._from_link, begin), read_in
        return {key.removeprefix(self._prefix): text for key, text in texts.items()}

    async def _follow(self, call: Call) -> None:
        try:
            while True:
                call.watch(self._from_link, prefix=self._prefix)
                while (change := await call.next_change(call.deadline)) and not change.missed:
                    self._apply(change)
                assert change is not None, "there is no deadline"
                self._from_link = change.link + 1
                texts = await call.persist(lambda: self._read(call))
                self._replace(texts, sorted(self._texts.keys() | texts.keys()))
        except MultipaxosError as error:
            self._failure = f"no longer follows changes: {error}"
            if not isinstance(error, ClosedError):
                log.warning("the view of %r %s", self._prefix, self._failure)
            self._stop()

    def _apply(self, change: Change) -> None:
        self._from_link = change.link
        if change.key is not None and not self._was_read(change):
            name = change.key.removeprefix(self._prefix)
            texts = {**self._texts, name: change.value}
            if change.value is None:
                del texts[name]
            self._replace(texts, [name])

    def _was_read(self, change: Change) -> bool:
        # A read may precede writes in its own link, so it covers only the links before.
        return change.link < self._read_in.get(change.key, 0)

    def _replace(self, texts: dict[str, str], names: list[str]) -> None:
        """Show *texts*, and report those of the *names* that have changed."""
        before, self._texts = self._texts, texts
        for name in names:
            if before.get(name) != texts.get(name):
                with logging_errors():
                    self._on_change(name, self._decode(name, texts.get(name)))

    def _start(self) -> None:
        self._failure, self._follower = None, self.runner.job(self._follow)
        _restarts[self._follower] = self._after_fork
        self._follower.start()

    def _stop(self) -> None:
        follower, self._follower = self._follower, None
        if follower is not None:
            _restarts.pop(follower, None)
            follower.stop()

    def _after_fork(self) -> None:
        self._failure = "belongs to the event loop of the process that this one was forked from"
        self._follower = None


class Configuration(BaseConfiguration[V]):
    """
    A live view of all keys that start with *prefix*, indexed by the rest of the key.

    The view is read-only: to change a setting, set its key. A thread follows the changes and calls
    *on_change*, so the view may lag. A forked process gets a thread of its own.

    The view loads when it is created. On a store from ``join``, it loads at its first use instead.
    """

    def close(self) -> None:
        """Stop following changes; the view keeps its last values."""
        notice_fork()
        follower, self._first_use = self._follower, None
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
        self._stop()
        self._start()


class AsyncConfiguration(BaseConfiguration[V]):
    """:class:`Configuration` for asyncio. It is live inside ``async with``."""

    is_async = True

    async def __aenter__(self) -> Self:
        await self._open()
        return self

    async def close(self) -> None:
        """Stop following changes; the view keeps its last values."""
        self._stop()

    async def __aexit__(self, *_: object) -> None:
        await self.close()
