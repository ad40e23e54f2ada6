"""The queue on real servers: with the items of 0.14.0, under asyncio, and embedded."""

import asyncio
import re
import subprocess
import sys
import threading
from queue import SimpleQueue

import pytest
from harness.live.cluster import WAIT_SECONDS_MAX
from tests.live.embedding.test_embedded_settings import make_server
from tests.live.embedding.test_embedding import make_config
from tests.live.join_harness import poll_until
from tests.live.recipes.test_recipes import LONG_LEASE_SECONDS, cluster, store
from tests.live.releases.test_upgrade import RELEASE_0_14_COMMIT, source_at_commit

from multipaxos import connect_async
from multipaxos.recipes import AsyncQueue, Queue

__all__ = ["cluster", "store"]

pytestmark = pytest.mark.live

OLD_PROGRAM = """
import sys
sys.path.insert(0, sys.argv[1])
from multipaxos import connect
from multipaxos.recipes import Queue
queue = Queue(connect(sys.argv[2], timeout_seconds=60), key="old", lease_seconds=3600)
assert not hasattr(queue, "start")
for text in ("held", "returned", "stored"):
    queue.put(text)
held, returned = queue.take(), queue.take()
assert queue.give_back(returned)
"""


def test_each_item_of_release_0_14_is_done_once(cluster, store):
    source = str(source_at_commit(RELEASE_0_14_COMMIT))
    subprocess.run([sys.executable, "-c", OLD_PROGRAM, source, cluster.addresses], check=True)
    queue = Queue(store, key="old", lease_seconds=LONG_LEASE_SECONDS)
    texts = []

    queue.start(lambda item: texts.append(item.text))
    poll_until(lambda: not queue.length())
    queue.stop()

    assert texts == ["held", "returned", "stored"]


@pytest.mark.parametrize("text", ["\udcff\x00é\r\n", 3_000_000 * "x"], ids=["binary", "long"])
def test_an_item_stays_whole_through_a_delay_and_a_retry(store, text):
    queue = Queue(
        store, key=f"whole {len(text)}", retry_seconds=0, lease_seconds=LONG_LEASE_SECONDS
    )
    are_whole = []

    def job(item):
        are_whole.append(item.text == text)
        assert item.attempt == 2

    for delay_seconds in (0, 0, 0.01):
        queue.put(text, delay_seconds=delay_seconds)
    queue.start(job, concurrency=4)
    poll_until(lambda: not len(queue))
    queue.stop()

    assert are_whole == 6 * [True]


FORKING_PROGRAM = """
import os, queue, sys
from multipaxos import connect
from multipaxos.recipes import Queue
jobs = Queue(connect(sys.argv[1], timeout_seconds=60), key="forking", lease_seconds=3600)
statuses = queue.SimpleQueue()

def job(item):
    if pid := os.fork():
        statuses.put(os.waitpid(pid, 0)[1])
    elif item.text == "exit":
        sys.exit(0)

for text in ("exit", "return"):
    jobs.put(text)
jobs.start(job)
print(statuses.get(), statuses.get())
jobs.stop()
print(len(jobs))
"""


def test_a_child_that_a_job_has_forked_ends_with_the_job(cluster):
    command = [sys.executable, "-W", "ignore", "-c", FORKING_PROGRAM, cluster.addresses]

    output = subprocess.check_output(command, stderr=subprocess.STDOUT, timeout=WAIT_SECONDS_MAX)

    assert output.split() == [b"0", b"0", b"0"]


HANGING_PROGRAM = """
import asyncio, sys, threading
from multipaxos import connect, connect_async
from multipaxos.recipes import AsyncQueue, Queue
addresses, kind, ending = sys.argv[1:]
options = {"key": kind + ending, "attempts": 1, "lease_seconds": 3600}
options["time_limit_seconds"] = 0.2 if ending == "limit" else None
has_begun = threading.Event()

def hang_in_thread():
    has_begun.set()
    threading.Event().wait()

async def hang_in_loop():
    has_begun.set()
    try:
        await asyncio.Event().wait()
    finally:
        print("cancelled")

async def main():
    queue = AsyncQueue(await connect_async(addresses, timeout_seconds=60), **options)
    number = await queue.task(hang_in_loop if kind == "loop" else hang_in_thread).put()
    queue.start()
    await asyncio.to_thread(has_begun.wait)
    print(await queue.stop(None if ending == "limit" else 0.1), (await queue.status(number)).state)

if kind == "blocking":
    queue = Queue(connect(addresses, timeout_seconds=60), **options)
    number = queue.task(hang_in_thread).put()
    queue.start()
    has_begun.wait()
    print(queue.stop(None if ending == "limit" else 0.1), queue.status(number).state)
else:
    asyncio.run(main())
"""


@pytest.mark.parametrize("kind", ["blocking", "thread", "loop"])
@pytest.mark.parametrize("ending", ["limit", "timeout"])
def test_neither_stop_nor_the_exit_waits_for_a_hung_job(cluster, kind, ending):
    command = [sys.executable, "-c", HANGING_PROGRAM, cluster.addresses, kind, ending]

    run = subprocess.run(
        command, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX, check=True
    )

    assert ("True failed" if ending == "limit" else "False running") in run.stdout
    assert ("cancelled" in run.stdout) == (kind == "loop")
    if ending == "limit":
        assert re.search(r"The job was here:.*in hang_in_", run.stderr, re.DOTALL)


def test_under_asyncio_coroutines_run_as_tasks_and_plain_functions_in_threads(cluster):
    async def main():
        async with connect_async(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
            queue = AsyncQueue(store, key="async", type=int, lease_seconds=LONG_LEASE_SECONDS)
            all_run = asyncio.Barrier(4)
            queue.start(lambda _: all_run.wait(), concurrency=3)
            await asyncio.gather(*map(queue.put, range(3)))
            await all_run.wait()
            await queue.stop()

            threads = SimpleQueue()
            queue.start(lambda _: threads.put(threading.current_thread()))
            await queue.put(3)
            assert await asyncio.to_thread(threads.get) is not threading.current_thread()
            await queue.stop()
            assert await queue.length() == 0

    asyncio.run(main())


def test_an_embedded_store_runs_jobs(tmp_path):
    values = SimpleQueue()
    with make_server(tmp_path, "A", make_config("A")) as store:
        store.wait_until_ready(timeout_seconds=WAIT_SECONDS_MAX)
        queue = Queue(store, key="embedded", type=int, lease_seconds=LONG_LEASE_SECONDS)
        queue.start(lambda item: values.put(item.value))

        store.atomic(queue.put)(1)
        assert values.get(timeout=WAIT_SECONDS_MAX) == 1
        queue.put(2, delay_seconds=0.01)
        assert values.get(timeout=WAIT_SECONDS_MAX) == 2
        queue.stop()

        number = queue.put(3, unique="u")
        assert queue.put(4, unique="u") == queue.status(unique="u").number == number
        assert queue.cancel(number)
        assert len(queue) == 0
