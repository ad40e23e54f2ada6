"""
Generates load on "hall", the project of docs/django.md, during the container tests.

Writer threads increment counters in the cache and in a session, and send Celery and RQ tasks.
``write`` repeats a call forever, and reports each outcome to the test driver.
"""

import os
import threading
import uuid
from functools import partial

import redis
import rq
from careful import CarefulWorker
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import caches
from django.utils.connection import ConnectionProxy
from fastapi import FastAPI
from hall.shared import store
from hall.tasks import app as celery
from writer import ReportingHandler, write

from multipaxos import redis_url

PAUSE_SECONDS = 2.0
"""The pause between two tasks. RQ forks for each, and must keep up on a busy machine."""

cache = ConnectionProxy(caches, "sessions")
"""The default cache would evict the counters."""
client = redis.Redis.from_url(redis_url(store, database=4), socket_timeout=None)


def finish(task: str) -> None:
    """Record that *task* has run."""
    client.sadd("done", task)


def send_to_rq(task: str) -> None:
    """Send *task* as a job with the task's own id."""
    rq.Queue(connection=client).enqueue(finish, task, job_id=task.removeprefix("rq/"))


SENDERS = {"celery": celery.task(finish).delay, "rq": send_to_rq}


def locate_in_rq(job_id: str) -> dict[str, object]:
    """Return the status of a job, and the queues and registries that list it."""
    queue = rq.Queue(connection=client)
    job = queue.fetch_job(job_id)
    places = {
        "queue": queue.get_job_ids(),
        "intermediate queue": queue.intermediate_queue.get_job_ids(),
        "started jobs": queue.started_job_registry.get_job_ids(cleanup=False),
        "finished jobs": queue.finished_job_registry.get_job_ids(cleanup=False),
        "failed jobs": queue.failed_job_registry.get_job_ids(cleanup=False),
    }
    result = job.latest_result() if job else None
    return {
        "status": job.get_status() if job else "no such job",
        "listed in": [place for place, job_ids in places.items() if job_id in job_ids],
        "error": result.exc_string if result else None,
    }


def work() -> None:
    """Run the manual's worker for RQ."""
    CarefulWorker(["default"], connection=client).work(logging_level="WARNING")


def count_in_cache(key: str) -> int:
    """Increment *key* in Django's cache."""
    client.sadd("counters", key)
    cache.add(key, 0, timeout=None)
    return int(cache.incr(key))


def count_in_session(key: str) -> int:
    """Increment a number in the session that *key* stands for."""
    session = SessionStore(cache.get(f"session/{key}"))
    count = session["count"] = int(session.get("count", 0)) + 1
    session.save()
    cache.set(f"session/{key}", session.session_key, timeout=None)
    client.sadd("counters", key)
    return count


def send(queue: str, key: str) -> int:
    """Send a task to *queue*. Once that is acknowledged, record the task, and increment *key*."""
    task = f"{queue}/{uuid.uuid4().hex}"
    SENDERS[queue](task)
    client.sadd("sent", task)
    return count_in_cache(key)


def with_writers() -> FastAPI:
    """Start the writers, and return an application that lists counters and unfinished tasks."""
    ReportingHandler.install()
    threading.Thread(target=write, args=(count_in_session, 0.5), daemon=True).start()
    for step in (partial(send, queue) for queue in SENDERS):
        threading.Thread(target=write, args=(step, PAUSE_SECONDS), daemon=True).start()
    app = FastAPI()
    app.get("/rq/{job_id}")(locate_in_rq)

    @app.get("/counters")
    def counters() -> dict[str, int]:
        return {
            key: cache.get(key) or SessionStore(cache.get(f"session/{key}")).get("count", 0)
            for key in map(os.fsdecode, client.smembers("counters"))
        }

    @app.get("/unfinished")
    def unfinished() -> list[str]:
        return [*map(os.fsdecode, client.sdiff(["sent", "done"]))]

    return app
