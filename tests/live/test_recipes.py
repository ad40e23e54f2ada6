"""
The recipes on real servers.

They are tested against the client library of release 0.2, under asyncio and gevent, and after a
fork.
"""

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from math import inf
from pathlib import Path
from queue import SimpleQueue

import pytest
import redis
from harness.live.cluster import WAIT_SECONDS_MAX, LiveCluster, running_quiet_cluster
from tests.client.forked import FORKING_TEST_MARKS, run_in_child
from tests.live.test_embedding import make_config
from tests.live.test_upgrade import RELEASE_0_2_COMMIT, source_at_commit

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
    Party,
    Queue,
    ReadLock,
    Semaphore,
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
session = Session(store, name="old", lease_seconds=3600)
lock, hasty = Lock(store, key="job", name="old"), Lock(store, key="job", lease_seconds=0.01)
election, queue = Election(session, key="leader"), Queue(session, key="queue")
semaphore, party = Semaphore(session, key="room", permits=1), Party(session, key="party")
for line in sys.stdin:
    try:
        print(repr(eval(line)), flush=True)
    except ValueError:
        print("'refused'", flush=True)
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


class LegacyClient:
    """Evaluates expressions in a process that uses the library of release 0.2."""

    def __init__(self, process: "subprocess.Popen[str]") -> None:
        self._process = process

    def __call__(self, expression: str) -> object:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        print(expression, file=self._process.stdin, flush=True)
        return eval(self._process.stdout.readline())  # noqa: S307 - our own program's answer


@pytest.fixture(scope="module")
def legacy_client(cluster: LiveCluster) -> Iterator[LegacyClient]:
    command = [
        sys.executable,
        "-c",
        LEGACY_CLIENT_PROGRAM,
        str(source_at_commit(RELEASE_0_2_COMMIT)),
        cluster.addresses,
    ]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as child:
        yield LegacyClient(child)


def test_an_older_and_a_newer_library_never_hold_a_lock_together(
    store: Store, legacy_client: LegacyClient
) -> None:
    lock = Lock(store, key="job", lease_seconds=LONG_LEASE_SECONDS)
    # The token is the lock's fencing token.
    assert legacy_client("lock.acquire(), lock.token") == (True, 1)
    assert not lock.acquire(timeout_seconds=0)
    assert lock.holder() == "old"
    legacy_client("lock.renew(), lock.release()")

    with lock as token:
        assert token > 1
        assert legacy_client("hasty.acquire(timeout_seconds=1)") == "refused"

    assert legacy_client("lock.acquire(), lock.token, lock.release()") == (True, token + 1, None)
    with lock as later_token:
        assert later_token > token + 1


def test_an_older_writer_stays_out_while_a_reader_holds_the_lock(
    store: Store, legacy_client: LegacyClient
) -> None:
    """Release 0.2 has no read locks."""
    with ReadLock(store, key="job", lease_seconds=LONG_LEASE_SECONDS):
        assert legacy_client("hasty.acquire(timeout_seconds=1)") == "refused"

    assert legacy_client("lock.acquire(), lock.release()") == (True, None)


def test_an_unrenewed_legacy_lock_is_taken_only_after_older_lease_seconds(
    store: Store, legacy_client: LegacyClient
) -> None:
    legacy_client("(silent := Lock(store, key='silent', lease_seconds=0.1)).acquire()")
    # Release 0.2 stores no lease duration, so older_lease_seconds says how long to assume.
    waiter = Lock(store, key="silent", lease_seconds=0.01, older_lease_seconds=inf)
    assert not waiter.acquire(timeout_seconds=0.3)

    with Lock(store, key="silent", lease_seconds=LONG_LEASE_SECONDS, older_lease_seconds=0.1):
        # It is exactly 0 if a busy machine let the lease run out within acquire().
        assert legacy_client("silent.seconds_left <= 0")


def test_elections_semaphores_parties_and_queues_work_across_releases(
    store: Store, legacy_client: LegacyClient
) -> None:
    legacy_client(
        "election.campaign(), semaphore.acquire(), party.join(), queue.put('a'), queue.put('b')"
    )
    assert legacy_client("queue.take().text") == "a"

    with Session(store, name="new", lease_seconds=LONG_LEASE_SECONDS) as session:
        election = Election(session, key="leader")
        queue = Queue(session, key="queue")
        semaphore = Semaphore(session, key="room", permits=1)
        assert (election.campaign(timeout_seconds=0), election.leader()) == (None, "old")
        assert not semaphore.acquire(timeout_seconds=0)
        assert Party(session, key="party").join()
        assert legacy_client("party.members()") == ["new", "old"]
        item = queue.take()
        assert item is not None
        assert (item.text, len(queue)) == ("b", 2)
        legacy_client("election.resign(), semaphore.release()")
        with election as term, semaphore:
            attempts = (
                f"{method}(timeout_seconds=0)" for method in ("election.campaign", "queue.take")
            )
            assert legacy_client(", ".join(attempts)) == (None, None)
            result = legacy_client("semaphore.acquire(timeout_seconds=0), election.leader()")
            assert result == (False, "new")

    assert legacy_client("election.campaign(), queue.take().text") == (term + 1, "b")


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
