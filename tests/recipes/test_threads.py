"""Tests of the blocking recipes: their arguments, their examples, threads, and forks."""

import asyncio
import doctest
import linecache
import os
import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue
from types import ModuleType
from typing import Any

import pytest
from tests.client.fake_cluster import SocketCluster
from tests.client.forked import FORKING_TEST_MARKS, run_in_child

from multipaxos import Store, connect, recipes
from multipaxos.client import ClosedError, Watch
from multipaxos.embedding.event_loop import NotRunningError
from multipaxos.recipes import (
    AsyncLock,
    Barrier,
    Configuration,
    Counter,
    Election,
    Lock,
    LockLostError,
    Queue,
    Semaphore,
    Session,
    configuration,
    counter,
    election,
    groups,
    session,
)
from multipaxos.recipes.execution import thread_runner
from multipaxos.recipes.locking import lock, lock_handoff
from multipaxos.recipes.queueing import queue

pytestmark = FORKING_TEST_MARKS

LONG_SECONDS = 3600.0
"""A lease or timeout that does not expire even on a busy machine."""


@pytest.fixture
def store() -> Iterator[Store]:
    """Yield a blocking client of a server in which no time passes."""
    endpoint = ("10.0.0.1", 7001)
    cluster = SocketCluster(endpoint)
    cluster.set_members(endpoint)
    with connect("10.0.0.1:7001", open_socket=cluster.connect, timeout_seconds=600) as store:
        yield store
    cluster.close()


def join_recipe_threads(before: set[threading.Thread]) -> None:
    """Join the recipes' threads, except those in *before*."""
    for thread in set(threading.enumerate()) - before:
        if thread.name == "multipaxos recipe" and thread.is_alive():
            thread.join()


@pytest.mark.parametrize("module", [configuration, counter, election, groups, lock, queue, session])
def test_docstring_examples_pass(module: ModuleType, store: Store) -> None:
    linecache.clearcache()  # For each example, doctest looks at every file in it.
    failed, tried = doctest.testmod(module, extraglobs={**vars(recipes), "store": store})

    assert (failed, tried > 0) == (0, True)


@pytest.mark.parametrize(
    "make, message",
    [
        (lambda store: Lock(store, lease_seconds=0), "lease_seconds must be above 0"),
        (lambda store: Session(store, lease_seconds=float("inf")), "lease_seconds must be above"),
        (lambda store: Lock(store, clock_rate_error=-0.5), "clock_rate_error must be from 0"),
        (lambda store: Lock(store).acquire(timeout_seconds=float("nan")), "must be a number"),
        (lambda store: Lock(Session(store), lease_seconds=5), "lease_seconds belongs to the sess"),
        (lambda store: Semaphore(store, key="k", permits=0), "permits must be at least 1"),
        (lambda store: Barrier(store, key="k", parties=0), "parties must be at least 1"),
        (lambda store: Counter(store, key="k", window_seconds=0), "window_seconds must be above"),
        (lambda _: Lock("localhost:7001"), "needs a connected store"),  # type: ignore[arg-type]
        (lambda store: Barrier(store, key="k", parties=1, open_seconds=0), "open_seconds must be"),
        (lambda store: Lock(store).run_once(int, period_seconds=0), "period_seconds must be above"),
        (lambda store: Lock(store).run_once(asyncio.sleep), "the job cannot be <function sleep"),
        (
            lambda store: Lock(store).acquire(5),
            r"^Lock.acquire\(\) .*\(\*, timeout_seconds=None, auto_renew=True\)$",
        ),
        (lambda store: store.increment(), r"^Store.increment\(\) missing"),
        (lambda store: store.status(1), r"^Store.status\(\) .* Call Store.status\("),
        (AsyncLock, "this store blocks: use Lock instead of AsyncLock"),
    ],
)
def test_a_bad_argument_is_named(store: Store, make: Callable[[Store], Any], message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        make(store)

    assert store.size() == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "make",
    [
        lambda store: Lock(store, key="job", lease_seconds=LONG_SECONDS),
        lambda store: Lock(store, lease_seconds=LONG_SECONDS),
        lambda store: Election(Session(store, lease_seconds=LONG_SECONDS), key="job"),
    ],
)
def test_threads_that_share_an_object_enter_one_at_a_time(
    store: Store, make: Callable[[Store], Any]
) -> None:
    """No lease expires here, so the waiters must be woken by their watches."""
    shared = make(store)
    tokens = list[int]()
    before = set(threading.enumerate())

    def work(_: int) -> None:
        with shared as token:  # A fencing token.
            tokens.append(token)
            store.get("anything")
            tokens.append(token)

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(work, range(12)))

    assert tokens == sorted(tokens)
    assert len(set(tokens)) == 12
    join_recipe_threads(before)


def test_a_waiter_gives_up_after_its_timeout(store: Store) -> None:
    with Lock(store, key="job", lease_seconds=LONG_SECONDS):
        assert not Lock(store, key="job", lease_seconds=LONG_SECONDS).acquire(timeout_seconds=0.05)


def test_an_interrupted_waiter_has_left_the_wait_queue_when_its_call_raises(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The interrupted program may exit at once."""

    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(Watch, "next", interrupt)
    monkeypatch.setattr(thread_runner, "GRACE_SECONDS", LONG_SECONDS)
    with Semaphore(store, key="k", permits=1, lease_seconds=LONG_SECONDS):
        with pytest.raises(KeyboardInterrupt):
            Semaphore(store, key="k", permits=1, lease_seconds=LONG_SECONDS).acquire()

        assert store.keys() == ["k/0"]


def test_the_default_name_is_host_and_process(store: Store) -> None:
    job_lock = Lock(store, key="job", lease_seconds=LONG_SECONDS)

    def check() -> None:
        assert job_lock.name == f"{socket.gethostname()}:{os.getpid()}"

    with job_lock:
        assert job_lock.holder() == job_lock.name
        check()
        run_in_child(check)


def test_a_job_that_raises_releases_the_lock(store: Store) -> None:
    job = Lock(store, key="job", lease_seconds=LONG_SECONDS)

    with pytest.raises(ZeroDivisionError):
        job.run_once(lambda token: token / 0, period_seconds=1e10)

    assert (job.run_once(int, period_seconds=1e10), job.run_once(int)) == (False, True)


def test_a_thread_renews_and_reports_a_loss(store: Store) -> None:
    """The fake clock keeps the lease from expiring, however busy the machine is."""
    lost: SimpleQueue[str] = SimpleQueue()
    now = [0.0]
    job_lock = Lock(store, key="job", lease_seconds=0.04, on_lost=lost.put, clock=lambda: now[0])

    with pytest.raises(LockLostError), job_lock:  # noqa: PT012 - the end of the block raises
        store.delete("job")
        now[0] = 0.02
        assert lost.get(timeout=LONG_SECONDS) == "job"


def test_a_lost_lock_does_not_hide_an_error_of_the_work(store: Store) -> None:
    with pytest.raises(KeyError), Lock(store, key="job"):  # noqa: PT012 - two things go wrong
        store.delete("job")
        raise KeyError


def test_a_queue_has_a_length_but_is_always_true(store: Store) -> None:
    """Programs write ``if queue:`` to check whether they have a queue object."""
    letters = Queue(store, key="letters")
    assert letters

    letters.put("to Ada")

    assert len(letters) == 1


def test_a_forked_process_does_not_hold_what_its_parent_holds(store: Store) -> None:
    job_lock = Lock(store, key="job", lease_seconds=LONG_SECONDS)

    def check() -> None:
        assert job_lock.seconds_left == 0
        with pytest.raises(LockLostError, match="not held"):
            job_lock.release()

    with job_lock:
        run_in_child(check)


def test_a_configuration_raises_once_its_store_is_closed(store: Store) -> None:
    store.set("c/a", "1")
    with Configuration(store, prefix="c/", json=False) as closed:
        pass
    before = set(threading.enumerate())
    config = Configuration(store, prefix="c/", json=False)

    store.close()
    join_recipe_threads(before)

    assert dict(closed) == {"a": "1"}
    with pytest.raises(ClosedError, match="no longer follows changes"):
        config.get("a")
    config.close()


def test_a_poll_with_a_timeout_takes_over_the_lock_of_an_exited_thread(store: Store) -> None:
    """A program that polls with threading.Timer uses a new thread each time."""
    lock = Lock(store, key="polled", lease_seconds=600)
    tokens = list[int]()

    def poll() -> None:
        if lock.acquire(timeout_seconds=0, auto_renew=False):
            tokens.append(lock.token)

    for timer in (threading.Timer(0, poll), threading.Timer(0, poll)):
        timer.start()
        timer.join()

    assert tokens == [tokens[0]] * 2


def test_each_recipe_has_the_same_methods_under_asyncio() -> None:
    for name in (name for name in recipes.__all__ if name.startswith("Async")):
        classes = getattr(recipes, name), getattr(recipes, name.removeprefix("Async"))
        async_names, blocking_names = (
            {attribute for attribute in dir(recipe_class) if attribute[0] != "_"}
            for recipe_class in classes
        )
        assert async_names == blocking_names, name


def test_the_job_that_watches_a_wakeup_key_ends_with_its_store(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An in-process server may be stopped before the job's thread has started."""

    def watch(*_: object, **__: object) -> None:
        raise NotRunningError("server A is not running: it was stopped")

    # A waiter watches its wake-up key to learn that the lock was handed to it.
    wakeup_key = lock_handoff.WakeupKey("bell", last_enqueue_link=1)
    runner = Lock(store, key="job").runner
    before = set(threading.enumerate())
    monkeypatch.setattr(store, "watch", watch)

    runner.new_job(wakeup_key.keep_watch_open).start()
    join_recipe_threads(before)

    assert wakeup_key.last_enqueue_link == 0
