"""Programs of release 0.15.0 and of today share a queue, on the servers of either release."""

import time
from contextlib import closing
from functools import partial

import pytest
from harness.live.cluster import WAIT_SECONDS_MAX, LiveCluster
from tests.live.join_harness import machine, poll_until
from tests.live.releases.test_upgrade import (
    RELEASE_0_15_COMMIT,
    program_at_commit,
    source_at_commit,
)

from multipaxos import connect
from multipaxos.recipes import GiveUp, Queue
from multipaxos.recipes.queueing.inspection import QueueInspector

__all__ = ["machine"]

pytestmark = pytest.mark.live

OLD_PREAMBLE = """
import os, sys, time
from multipaxos import connect
from multipaxos.recipes import Queue
from multipaxos.recipes.queueing.inspection import QueueInspector, find_queues

store = connect(sys.argv[1], timeout_seconds=100)
queue = Queue(store, key=sys.argv[2])
assert queue.layout.waiting.endswith("#waiting"), "this is release 0.15.0"

def wait_until(condition):
    while not condition():
        time.sleep(0.02)

def read_status():
    return QueueInspector(store, queue.key).read_status(now=time.time(), failed_items_max=9)
"""
HOUR_SECONDS = 3600


@pytest.fixture(scope="module", params=["old servers", "new servers"])
def cluster(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("cluster")
    old = {"program": program_at_commit(RELEASE_0_15_COMMIT, folder)}
    with closing(LiveCluster(folder, master=True)) as cluster:
        cluster.start(*"ABC", options=["--quiet"], **(old if "old" in request.param else {}))
        cluster.wait_until_serving(*"ABC")
        yield cluster


@pytest.fixture
def queue(cluster, request):
    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        queue = Queue(store, key=request.node.originalname, lease_seconds=100)
        yield queue
        queue.stop()


@pytest.fixture
def start_old(machine, cluster, queue):
    """Return a function that starts a program of 0.15.0, which has its own ``queue``."""

    def start(program):
        source = str(source_at_commit(RELEASE_0_15_COMMIT))
        arguments = OLD_PREAMBLE + program, cluster.addresses, queue.key
        return machine.start("-c", *arguments, PYTHONPATH=source)

    return start


def drain(queue):
    """Finish all items that are due, and return them."""
    items = []
    while item := queue.take(timeout_seconds=0):
        items.append(item)
        assert queue.done(item)
    return items


def read_status(queue):
    return QueueInspector(queue.store, queue.key).read_status(now=time.time(), failed_items_max=9)


def count_states(queue):
    status = read_status(queue)
    return status.waiting, status.delayed, status.running, status.failed


def test_what_an_old_process_puts_abandons_retries_or_fails_is_kept(queue, start_old):
    printed = start_old("""
failing = Queue(store, key=queue.key, attempts=1)
failing.put("failed")
failing.start(lambda item: 1 / 0)
wait_until(lambda: read_status().failed)
failing.stop()

retrying = Queue(store, key=queue.key, retry_seconds=3600)
retried = retrying.put("retried")
retrying.start(lambda item: 1 / 0)
wait_until(lambda: read_status().delayed)
retrying.stop()

for text in "abandoned", "given back", "waiting":
    queue.put(text)
abandoned = Queue(store, key=queue.key, lease_seconds=2).take()
queue.give_back(queue.take())
print(retried, store.call("ZRANGE", queue.layout.delayed, 0, 0, "WITHSCORES")[1])
os._exit(0)
""").finish()
    retried, due_ms = map(int, printed.split()[-2:])

    poll_until(lambda: count_states(queue) == (3, 1, 0, 1))
    assert read_status(queue).failed_items[0].text == "failed"
    attempts = [(item.text, item.attempt) for item in drain(queue)]

    assert attempts == [("abandoned", 1), ("given back", 2), ("waiting", 1)]
    assert (queue.status(retried).state, queue.status(retried).attempts) == ("delayed", 1)
    assert int(float(queue.store.call("ZSCORE", queue.layout.delayed, retried))) == due_ms
    (failed,) = read_status(queue).failed_items
    assert (failed.text, failed.attempts) == ("failed", 1)
    assert "ZeroDivisionError" in failed.error
    assert QueueInspector(queue.store, queue.key).retry([failed.number]) == 1
    assert [item.text for item in drain(queue)] == ["failed"]


def test_an_old_worker_keeps_its_claim_and_finishes_it(queue, start_old, machine):
    old = start_old("""
queue = Queue(store, key=queue.key, lease_seconds=100)
queue.put("held")
queue.put("free")
item = queue.take()
print("has taken")
wait_until(lambda: os.path.exists("go on"))
assert queue.done(item)
""")
    old.wait_for("has taken")

    assert [item.text for item in drain(queue)] == ["free"]
    assert (queue.length(), count_states(queue)) == (1, (0, 0, 1, 0))
    (machine.folder / "go on").touch()
    old.finish()
    assert queue.length() == 0


def test_an_old_backlog_keeps_its_order_and_its_large_items(queue, start_old):
    start_old("""
store.atomic(lambda: [queue.put(str(number)) for number in range(300)])()
for letter in "aéb":
    queue.put(letter * 2**20)
""").finish()
    texts = []

    queue.start(lambda item: texts.append(item.text))
    poll_until(lambda: queue.length() == 0)

    assert texts == [*map(str, range(300)), *(letter * 2**20 for letter in "aéb")]


def test_old_and_new_workers_together_run_each_job_once(queue, start_old, machine):
    old = start_old("""
queue = Queue(store, key=queue.key, lease_seconds=100, retry_seconds=0)

def job(item):
    if item.attempt == 1 and item.text.endswith("0"):
        raise OSError
    with open("ran", "a") as file:
        print(item.text, file=file)

queue.start(job, concurrency=2)
print("has started")
wait_until(lambda: os.path.exists("go on"))
for number in range(100):
    queue.put(f"old-{number}", delay_seconds=number % 3 / 10)
queue.stop()
""")
    ran = machine.folder / "ran"
    ran.touch()
    texts = []
    old.wait_for("has started")

    queue.start(lambda item: texts.append(item.text), concurrency=2)
    (machine.folder / "go on").touch()
    for number in range(100):
        queue.put(f"new-{number}")
    old.finish()
    poll_until(lambda: queue.length() == 0)

    expected = [f"{release}-{number}" for release in ("old", "new") for number in range(100)]
    assert sorted(texts + ran.read_text().split()) == sorted(expected)
    assert "new" not in ran.read_text()


def test_after_going_back_moved_and_new_items_wait_for_the_next_upgrade(queue, start_old):
    def give_up(item):
        raise GiveUp(item.text)

    queue.put("failed")
    queue.start(give_up)
    poll_until(lambda: read_status(queue).failed)
    queue.stop()
    queue.put("claimed")
    start_old("queue.put('moved')").finish()
    claimed = queue.take()
    queue.put("urgent", priority=5, unique="once")
    queue.put("delayed", delay_seconds=HOUR_SECONDS)

    start_old("""
assert queue.take(timeout_seconds=0) is None
assert queue.length() == read_status().failed == 0
assert queue.key not in find_queues(store)
queue.put("done meanwhile")
queue.put("left over")
item = queue.take()
assert item.text == "done meanwhile" and queue.done(item)
""").finish()

    assert queue.give_back(claimed)
    assert [item.text for item in drain(queue)] == ["urgent", "claimed", "moved", "left over"]
    assert count_states(queue) == (0, 1, 0, 1)


def test_tasks_priorities_unique_items_and_cancelling_need_no_new_command(queue):
    sent = []

    @queue.task
    def send(order: int) -> None:
        sent.append(order)

    send.put(1)
    put_once = partial(send.using(unique="order 2", priority=1).put, 2)
    assert put_once() == put_once()
    assert queue.cancel(send.put(3))
    assert queue.status(unique="order 2").state == "waiting"
    send.using(delay_seconds=0.1).put(4)

    queue.start()
    poll_until(lambda: queue.length() == 0)

    assert sent == [2, 1, 4]
