"""
Loads all keys with a given prefix, for the client-side cache of an application's settings.

The keys are loaded on demand, or in the background before the application first reads a setting.
"""
# ruff: noqa: SLF001 - a client's session pool is not public

import os
from contextlib import suppress
from typing import NamedTuple
from weakref import WeakSet, ref

from multipaxos.client.sessions.pool import SessionPool
from multipaxos.client.transport.backend import run_blocking
from multipaxos.recipes.execution.calls import RecipeCall
from multipaxos.recipes.execution.thread_runner import ThreadRunner
from multipaxos.stores.store import Store
from multipaxos.system.forking import restart_after_fork
from multipaxos.system.threads import gevent_safe_sleep_function, may_gevent_patch, start_daemon

KEYS_PER_READ = 1000
"""The most keys that one request reads."""
POLL_SECONDS = 1.0
"""The pause between background loads, and between checks that the preloader is still needed."""


class LoadedKeys(NamedTuple):
    """The keys with one prefix."""

    raw_values: dict[str, str]
    """The stored strings, by key without the prefix."""
    read_link_by_key: dict[str, int]
    """The link at which each key was read."""
    from_link: int
    """A watch that starts at this link misses no change."""


async def load_prefix(prefix: str, call: RecipeCall) -> LoadedKeys:
    """Read all keys that start with *prefix*. *call* runs commands within one deadline."""
    start_link, _ = await call.execute("EXISTS", prefix)  # Any read returns the current link.
    loaded = LoadedKeys({}, {}, start_link)
    keys = [prefix + name for name in await call.key_suffixes(prefix)]
    for start in range(0, len(keys), KEYS_PER_READ):
        batch = keys[start : start + KEYS_PER_READ]
        link, values = await call.execute("MGET", *batch)
        for key, value in zip(batch, values, strict=True):
            loaded.read_link_by_key[key] = link
            if value is not None:
                loaded.raw_values[key.removeprefix(prefix)] = value
    return loaded


class Preloader:
    """
    Keeps the keys with *prefix* loaded, until it is garbage collected or *store* is closed.

    Its thread may begin before gevent patches the process. So that thread has a *pool* of its
    own, and shares nothing with the program but :attr:`loaded`.

    If ``gevent.monkey`` is imported but has not patched by the time of a fork, the child only
    inherits what its parent had loaded.
    """

    def __init__(self, store: Store, pool: SessionPool, prefix: str) -> None:
        self.loaded: LoadedKeys | None = None
        self._store = store
        self._prefix = prefix
        self._own_store = Store(pool, timeout_seconds=store.timeout_seconds)
        self._runner = ThreadRunner(self._own_store)
        _preloaders.add(self)
        self._start()

    def _start(self) -> None:
        # The thread must not refer to self, which would keep the preloader alive.
        weak_self = ref(self)
        pid = os.getpid()
        sleep = gevent_safe_sleep_function()
        pool = self._store._pool
        own_store = self._own_store
        runner = self._runner
        prefix = self._prefix

        def is_needed() -> bool:
            # Under gevent, the parent's thread keeps running in a forked child.
            return bool(weak_self()) and not pool.is_closed and os.getpid() == pid

        async def load_and_await_change(call: RecipeCall) -> None:
            loaded = await load_prefix(prefix, call)
            setattr(weak_self(), "loaded", loaded)  # noqa: B010 - no variable may keep it alive
            call.watch(loaded.from_link, prefix=prefix)
            while is_needed() and not await call.next_change(call.deadline.capped_at(POLL_SECONDS)):
                pass

        def preload_loop() -> None:
            while is_needed():
                # The application's first read will raise any error that persists.
                with suppress(Exception), RecipeCall(runner, runner.job_limiter) as call:
                    run_blocking(load_and_await_change(call))
                sleep(POLL_SECONDS)
            if os.getpid() == pid:
                with suppress(Exception):  # gevent cannot close a socket from before its patch.
                    own_store.close()

        with suppress(RuntimeError):  # The program is ending.
            start_daemon(preload_loop)


_preloaders: WeakSet[Preloader] = WeakSet()


def _restart_all() -> None:
    if may_gevent_patch():
        return  # An OS thread that connects during monkey-patching can hang the process.
    for preloader in [*_preloaders]:
        preloader._start()


restart_after_fork(_restart_all)
