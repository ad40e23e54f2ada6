"""
The recipes on real servers.

They are tested on the keys that release 0.2 has left, under asyncio and gevent, and after a fork.
"""

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from queue import SimpleQueue

import pytest
import redis
from harness.live.cluster import WAIT_SECONDS_MAX, LiveCluster, running_quiet_cluster
from tests.client.forked import FORKING_TEST_MARKS, run_in_child
from tests.live.embedding.test_embedding import make_config
from tests.live.releases.test_upgrade import RELEASE_0_2_COMMIT, source_at_commit

from multipaxos import BlockingReplicatedValue, Store, connect, connect_async
from multipaxos.client import ClosedError
from multipaxos.recipes import (
    AsyncConfiguration,
    AsyncLock,
    AsyncSession,
    Configuration,
    Election,
    Lock,
    LockLostError,
    Queue,
    Session,
)

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked"), *FORKING_TEST_MARKS]

LONG_LEASE_SECONDS = 3600.0
"""Long enough never to expire during a test, even on a busy machine."""

LEGACY_CLIENT_PROGRAM = """
import sys
sys.path.insert(0, sys.argv[1])
from multipaxos import connect
from multipaxos.recipes import *
from multipaxos.recipes import wishes  # Only that library has this module.
store = connect(sys.argv[2], timeout_seconds=60)
session = Session(store, lease_seconds=3600)
lock = Lock(store, key="job")
election, queue = Election(session, key="leader"), Queue(session, key="q")
lock.acquire()
term = election.campaign()
election.resign()
queue.put("a")
queue.put("b")
queue.done(queue.take())
print(lock.token, term)
"""

LATE_PATCH_PROGRAM = """
import sys, threading
from multipaxos import connect
from multipaxos.recipes import Configuration, Lock

class Patched:
    '''Stands in for a class that gevent replaces: the original must not be used any more.'''
    def __init__(self, *arguments, **options):
        raise SystemExit("a class from before the patch is in use")

for name in ("Event", "Thread"):
    original = getattr(threading, name)
    body = {key: value for key, value in vars(original).items() if key != "__dict__"}
    setattr(threading, name, type(name, (original,), {"__init__": body["__init__"]}))
    original.__init__ = Patched.__init__
store = connect(sys.argv[1], timeout_seconds=60)
with Lock(store, key="patched", lease_seconds=3600), Configuration(store, prefix="c/", json=False):
    pass
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    with running_quiet_cluster(
        tmp_path_factory.mktemp("recipes"), state_machine="dictionary"
    ) as cluster:
        yield cluster


@pytest.fixture
def store(cluster: LiveCluster) -> Iterator[Store]:
    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        yield store


def test_the_recipes_continue_on_the_keys_of_release_0_2(
    cluster: LiveCluster, store: Store
) -> None:
    """Its program ends while it holds the lock."""
    source = str(source_at_commit(RELEASE_0_2_COMMIT))
    command = [sys.executable, "-c", LEGACY_CLIENT_PROGRAM, source, cluster.addresses]
    old_token, old_term = map(int, subprocess.check_output(command).split())

    with Session(store, lease_seconds=LONG_LEASE_SECONDS) as session:
        with Lock(session, key="job") as token, Election(session, key="leader") as term:
            assert token > old_token
            assert term > old_term
        item = Queue(session, key="q").take()
        assert item is not None
        assert item.text == "b"


def test_scripts_keep_keys_attached_to_a_session_and_flushall_revokes_them(
    store: Store, cluster: LiveCluster
) -> None:
    """Lua scripts work on copies of the keys, which must preserve the attachment."""
    with (
        redis.Redis(port=cluster.config.servers["A"].client.port) as client,
        Session(store, lease_seconds=LONG_LEASE_SECONDS) as session,
    ):
        # hold() creates a key that expires with the session, like an ephemeral znode.
        assert all(session.hold(f"tied/{number}") for number in range(20))
        session.renew()

        client.eval("redis.call('RENAME', 'tied/0', 'moved')", 0)
        assert (client.exists("moved"), client.ttl("moved")) == (1, -1)
        client.eval("redis.call('GET', 'tied/1') redis.call('FLUSHALL')", 0)
        session.renew()

        assert not session.holds("tied/1")
        assert 0 < store.call("TTL", "tied/1") <= LONG_LEASE_SECONDS


def test_async_lock_serializes_tasks_and_a_cancelled_waiter_leaves_the_queue(
    cluster: LiveCluster,
) -> None:
    """No lease expires here, so only watches can wake the waiting tasks."""

    async def main() -> None:
        async with connect_async(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
            lock = AsyncLock(store, key="tasks", lease_seconds=LONG_LEASE_SECONDS)
            tokens = list[int]()

            async def work() -> None:
                async with lock as token:
                    tokens.append(token)
                    await store.get("anything")
                    tokens.append(token)

            async with lock, store.watch("tasks#line") as queue_changes:
                cancelled = asyncio.create_task(work())
                await anext(queue_changes)
                others = asyncio.gather(*(work() for _ in range(5)))
                cancelled.cancel()
            await others
            assert (tokens, len(set(tokens))) == (sorted(tokens), 5)

    asyncio.run(main())


def test_an_asyncio_job_is_cancelled_when_its_lock_is_lost(cluster: LiveCluster) -> None:
    async def main() -> None:
        async with connect_async(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
            session = AsyncSession(store, lease_seconds=LONG_LEASE_SECONDS)

            async def job(_token: int) -> None:
                await store.delete("cancelled")
                await session.renew()
                await asyncio.Event().wait()

            with pytest.raises(LockLostError):
                await AsyncLock(session, key="cancelled").run_once(job)

    asyncio.run(main())


def test_a_configuration_keeps_updating_in_a_forked_process(store: Store) -> None:
    changes: SimpleQueue[object] = SimpleQueue()

    def check() -> None:
        store.set("forked/mode", "on")
        assert changes.get(timeout=WAIT_SECONDS_MAX) == ("mode", "on")
        assert settings["mode"] == "on"

    with Configuration(
        store, prefix="forked/", json=False, on_change=lambda *change: changes.put(change)
    ) as settings:
        run_in_child(check)


def test_an_async_configuration_raises_in_a_forked_process(cluster: LiveCluster) -> None:
    """The event loop that updates the configuration does not run in the child."""

    def check(settings: AsyncConfiguration) -> None:
        with pytest.raises(ClosedError, match="forked from"):
            settings.get("mode")

    async def main() -> None:
        async with (
            connect_async(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store,
            AsyncConfiguration(store, prefix="forked/", json=False) as settings,
        ):
            run_in_child(lambda: check(settings))

    asyncio.run(main())


def test_threading_may_be_patched_after_the_import(cluster: LiveCluster) -> None:
    """A web server that preloads the application applies gevent's patches after the import."""
    subprocess.run([sys.executable, "-c", LATE_PATCH_PROGRAM, cluster.addresses], check=True)


def test_locks_work_on_a_blocking_embedded_server(tmp_path: Path) -> None:
    with (
        BlockingReplicatedValue(
            "A", make_config("A"), directory=tmp_path, timeout_seconds=60
        ) as store,
        Lock(store, key="job", lease_seconds=LONG_LEASE_SECONDS),
    ):
        assert not Lock(store, key="job").acquire(timeout_seconds=0.2)
