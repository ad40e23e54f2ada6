"""
A replica for ``queue_rates.py``: ``job_replica.py idle|work|put FIRST COUNT|put_many COUNT``.

The variables ``JOBS_SYSTEM``, ``JOBS_QUEUE`` and ``JOBS_THREADS`` describe the run. A job appends
its number to the file that has the queue's name. Celery's and Dramatiq's workers import this file.
"""

# ruff: noqa: PLC0415 - a replica imports only the system that it measures

import os
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from threading import Event
from typing import Any

SYSTEM = os.environ.get("JOBS_SYSTEM", "")
QUEUE = os.environ.get("JOBS_QUEUE", "")
THREADS = int(os.environ.get("JOBS_THREADS", "1"))
REDIS_URL = os.environ.get("JOBS_REDIS_URL", "")
TIMEOUT_SECONDS = 60


def job(number: str) -> None:
    """Note that the job *number* has run."""
    with Path(QUEUE).open("a", encoding="ascii") as file:
        file.write(f"{number}\n")


def join_cluster() -> Any:
    """Return this replica's store."""
    from multipaxos import join

    return join(timeout_seconds=TIMEOUT_SECONDS)


def set_up_django(app: str, backend: str, **more_settings: object) -> Callable[[str], object]:
    """Configure Django, and return the function that enqueues a task."""
    import django
    from django.conf import settings

    tasks = {"default": {"BACKEND": backend, "QUEUES": [QUEUE]}}
    settings.configure(INSTALLED_APPS=[app], TASKS=tasks, SECRET_KEY=QUEUE, **more_settings)
    django.setup()
    from django.tasks import task

    # A worker finds a task under the name of its function.
    task_of_job = globals()["run_job"] = task(queue_name=QUEUE)(run_job)
    enqueue: Callable[[str], object] = task_of_job.enqueue
    return enqueue


def run_job(number: str) -> None:
    """Run :func:`job` as a task of Django."""
    job(number)


def manage(*arguments: str) -> None:
    """Run a management command of Django."""
    from django.core.management import call_command

    call_command(*arguments, verbosity=0)


put: Callable[[str], object]
work: Callable[[], object]
match SYSTEM:
    case "queue":
        from multipaxos.recipes import Queue

        queue = Queue(join_cluster(), key=QUEUE)
        put = queue.put
        work = partial(queue.start, lambda item: job(item.text), concurrency=THREADS)
    case "tasks":
        put = set_up_django("multipaxos.django", "multipaxos.django.task_backend.TaskBackend")
        work = partial(manage, "runschedules", f"--concurrency={THREADS}")
    case "tasks-db":
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}
        backend = "django_tasks_db.DatabaseBackend"
        put = set_up_django("django_tasks_db", backend, DATABASES={"default": database})
        work = partial(manage, "db_worker", f"--queue-name={QUEUE}", "--no-startup-delay")
    case "celery":
        from celery import Celery

        app = Celery(broker=REDIS_URL)
        app.conf.update(task_acks_late=True, task_default_queue=QUEUE, task_ignore_result=True)
        put = app.task(name="job")(job).delay
    case "dramatiq":
        import dramatiq
        from dramatiq.brokers.redis import RedisBroker

        dramatiq.set_broker(RedisBroker(url=REDIS_URL))
        put = dramatiq.actor(job, actor_name="job", queue_name=QUEUE).send


def time_puts(first: int, count: int) -> float:
    """Put the job *first*, and return the rate at which the next *count* jobs are put."""
    if SYSTEM == "tasks-db":
        manage("migrate")
    put(str(first))
    with ThreadPoolExecutor(THREADS) as pool:
        began = time.monotonic()
        list(pool.map(put, map(str, range(first + 1, first + count + 1))))
        return count / (time.monotonic() - began)


def time_put_many(count: int) -> float:
    """Return the rate at which one call puts *count* jobs. Delete them afterwards."""
    put("0")
    began = time.monotonic()
    queue.put_many(map(str, range(1, count + 1)))
    rate = count / (time.monotonic() - began)
    if queue.length() != count + 1:
        sys.exit("A job of put_many was lost or doubled.")
    store = join_cluster()
    store.call("DEL", *store.keys(f"{QUEUE}/*"))
    return rate


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["put", first, count]:
            print(time_puts(int(first), int(count)))  # noqa: T201 - the benchmark reads it
        case ["put_many", count]:
            print(time_put_many(int(count)))  # noqa: T201 - the benchmark reads it
        case ["work"]:
            work()
            Event().wait()
        case _:
            with join_cluster():
                Event().wait()
