"""Loads all settings of a configuration: on demand, or in the background before its first read."""
# ruff: noqa: SLF001 - the pools of a joined store are not public

import os
from contextlib import suppress
from typing import NamedTuple
from weakref import WeakSet, ref

from multipaxos.client.pool import Pool
from multipaxos.client.shell import finish
from multipaxos.client.value import Value
from multipaxos.recipes.calls import Call
from multipaxos.recipes.thread_runner import ThreadRunner
from multipaxos.system.forking import restart_after_fork
from multipaxos.system.threads import may_gevent_patch, sleep_for_new_thread, start_daemon

READ_TOGETHER = 1000
"""The most keys that one request reads."""
LOOK_SECONDS = 1.0
"""The pause between two loads in the background, and between two checks that they are wanted."""


class Loaded(NamedTuple):
    """The *texts* by name, the link that each key was *read in*, and whence changes are due."""

    texts: dict[str, str]
    read_in: dict[str, int]
    from_link: int


async def load(prefix: str, call: Call) -> Loaded:
    """Read all keys that start with *prefix*."""
    loaded = Loaded({}, {}, (await call.execute("EXISTS", prefix)).link)
    keys = [prefix + name for name in await call.names_under(prefix)]
    for at in range(0, len(keys), READ_TOGETHER):
        part = keys[at : at + READ_TOGETHER]
        link, texts = await call.execute("MGET", *part)
        for key, text in zip(part, texts, strict=True):
            loaded.read_in[key] = link
            if text is not None:
                loaded.texts[key.removeprefix(prefix)] = text
    return loaded


class Preloader:
    """
    Keeps the keys with *prefix* loaded, until it is dropped or *store* is closed.

    Its thread may begin before gevent patches the process. So that thread has a *pool* of its
    own, and shares nothing with the program but :attr:`loaded`.
    """

    def __init__(self, store: Value, pool: Pool, prefix: str) -> None:
        self.loaded: Loaded | None = None
        self._store, self._prefix = store, prefix
        self._runner = ThreadRunner(Value(pool, timeout_seconds=store.timeout_seconds))
        _preloaders.add(self)
        self._start()

    def _start(self) -> None:
        weak, process, sleep = ref(self), os.getpid(), sleep_for_new_thread()
        pool, runner, prefix = self._store._pool, self._runner, self._prefix

        def is_wanted() -> bool:
            # Under gevent, the parent's thread goes on in a forked child.
            return bool(weak()) and not pool.is_closed and os.getpid() == process

        async def load_and_await_change(call: Call) -> None:
            loaded = await load(prefix, call)
            setattr(weak(), "loaded", loaded)  # noqa: B010 - no variable may keep it alive
            call.watch(loaded.from_link, prefix=prefix)
            while is_wanted() and not await call.next_change(call.deadline.within(LOOK_SECONDS)):
                pass

        def work() -> None:
            while is_wanted():
                # The first read reports what is wrong.
                with suppress(Exception), Call(runner, runner.jobs) as call:
                    finish(load_and_await_change(call))
                sleep(LOOK_SECONDS)
            if os.getpid() == process:
                with suppress(Exception):  # gevent cannot close a socket from before its patch.
                    runner.store.close()

        with suppress(RuntimeError):  # The program is ending.
            start_daemon(work)


_preloaders: WeakSet[Preloader] = WeakSet()


def _restart_all() -> None:
    if may_gevent_patch():
        return  # A real thread that connects during the patch can hang the worker.
    for preloader in [*_preloaders]:
        preloader._start()


restart_after_fork(_restart_all)
