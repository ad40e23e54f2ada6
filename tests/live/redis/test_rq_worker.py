"""Runs the RQ worker class of docs/reference/redis.md through the proxy of ``join``."""

import os
import signal
from collections.abc import Iterator
from datetime import timedelta

import pytest
import redis
import rq
from rq.suspension import suspend
from tests.live.join_harness import Host, Program, machine, poll_until
from tests.live.joining.test_join import single_peer_list
from tools.containers.manual import REDIS_REFERENCE, python_files_in

__all__ = ["machine"]

pytestmark = pytest.mark.live

CLUSTER_PROGRAM = """
import pathlib, signal
from multipaxos import join, redis_url
store = join(timeout_seconds=100)
store.get("key")
pathlib.Path("url").write_text(redis_url(store))
print("started")
signal.pause()
"""
HELPERS = """
import os, signal, threading, time, careful, rq

class InterruptedQueue(rq.Queue):
    "The worker gets SIGTERM just after a job has left the queue."

    @classmethod
    def dequeue_any(cls, *arguments, **options):
        fetched = super().dequeue_any(*arguments, **options)
        signal.raise_signal(signal.SIGTERM)
        return fetched

class WorkerWithStuckListener(careful.CarefulWorker):
    "Its pub/sub thread never notices a request to stop."

    def handle_payload(self, message):
        print("the listener is stuck")
        threading.Event().wait()

def wait_for_file(name):
    print("the job waits")
    parent = os.getppid()
    while not os.path.exists(name) and os.getppid() == parent:
        time.sleep(0.05)
"""
INTERRUPTED = "--queue-class helpers.InterruptedQueue"


@pytest.fixture
def queue(machine: Host) -> Iterator[rq.Queue]:
    for name, text in (python_files_in(REDIS_REFERENCE) | {"helpers.py": HELPERS}).items():
        (machine.folder / name).write_text(text)
    machine.start("-c", CLUSTER_PROGRAM, peers=single_peer_list(machine)).wait_for("started")
    url = (machine.folder / "url").read_text()
    with redis.Redis.from_url(url, socket_timeout=None) as connection:
        yield rq.Queue(connection=connection)


def start_worker(
    machine: Host, options: str = "", *, worker_class: str = "careful.CarefulWorker"
) -> Program:
    command = f"-m rq.cli worker --worker-class {worker_class} {options}"
    return machine.start(*command.split(), "--url", (machine.folder / "url").read_text())


def test_the_default_worker_abandons_the_job_that_it_is_fetching(machine, queue):
    """Once RQ has fixed this, the manual needs no worker class."""
    job = queue.enqueue(os.getpid)

    start_worker(machine, INTERRUPTED, worker_class="rq.Worker").finish()

    assert queue.intermediate_queue.get_job_ids() == [job.id]


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize("options", ["", "--burst", "--max-idle-time 999", "default other"])
def test_a_stop_during_a_fetch_runs_that_job_and_no_other(machine, queue, options):
    first, second = queue.enqueue(os.getpid), queue.enqueue(os.getpid)

    start_worker(machine, f"{INTERRUPTED} {options}").finish()

    assert first.is_finished
    assert queue.job_ids == [second.id]


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("options", ["--burst", "--max-idle-time 1"])
def test_a_worker_can_still_end_when_the_queue_is_empty(machine, queue, options):
    jobs = [queue.enqueue(os.getpid) for _ in range(2)]

    start_worker(machine, options).finish()

    assert all(job.is_finished for job in jobs)


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("options", ["", "--max-idle-time 999"])
def test_an_idle_worker_stops(machine, queue, options):
    worker = start_worker(machine, f"--verbose {options}")
    worker.wait_for("dequeueing jobs")

    worker.process.terminate()

    worker.finish()
    assert rq.Worker.all(queue=queue) == []


def test_a_stop_does_not_wait_for_the_pubsub_thread(machine, queue):
    """If that thread sees the reply to UNSUBSCRIBE before its stop flag, it sleeps for a minute."""
    worker = start_worker(machine, "--name one", worker_class="helpers.WorkerWithStuckListener")
    worker.wait_for("cleaning registries")  # The signal handlers are installed by now.
    poll_until(lambda: queue.connection.publish("rq:pubsub:one", "") and "stuck" in worker.printed)

    worker.process.terminate()

    worker.finish()


def test_a_suspended_worker_stops_without_taking_a_job(machine, queue):
    job = queue.enqueue("helpers.wait_for_file", "go")
    later = queue.enqueue(os.getpid)
    worker = start_worker(machine)
    worker.wait_for("the job waits")
    suspend(queue.connection)
    (machine.folder / "go").touch()
    worker.wait_for("suspended")

    worker.process.terminate()

    worker.finish()
    assert job.is_finished
    assert queue.job_ids == [later.id]


def test_a_busy_worker_finishes_its_job_and_stops_its_scheduler(machine, queue):
    job = queue.enqueue_in(timedelta(0), "helpers.wait_for_file", "go")
    worker = start_worker(machine, "--with-scheduler")
    worker.wait_for("the job waits")

    worker.process.terminate()
    worker.wait_for("warm shut down")
    (machine.folder / "go").touch()

    worker.finish()
    assert job.is_finished
    assert queue.scheduler_pid is None


def test_a_second_signal_interrupts_the_job(machine, queue):
    job = queue.enqueue("helpers.wait_for_file", "never")
    worker = start_worker(machine)
    worker.wait_for("the job waits")

    def is_forced_to_stop() -> bool:
        # RQ ignores the signals that follow the first within a second.
        worker.process.send_signal(signal.SIGTERM)
        return "cold shut down" in worker.printed

    poll_until(is_forced_to_stop)

    poll_until(lambda: worker.process.poll() is not None)
    assert not job.is_finished
