"""
Generates load on "hall", the project of docs/django.md, during the container tests.

Writer threads increment counters in a session and in a dict, and send Celery and RQ tasks.
``write`` repeats a call forever, and reports each outcome to the test driver.
"""

import os
import threading
import uuid
from contextlib import suppress
from functools import partial
from pathlib import Path

import django
import redis
import rq
from careful import CarefulWorker
from fastapi import FastAPI
from hall.tasks import app as celery
from writer import ReportingHandler, write

from multipaxos import ReplicatedDict, redis_url
from multipaxos.django import store
from multipaxos.django.sessions import SessionStore

PAUSE_SECONDS = 2.0
"""The pause between two tasks. RQ forks for each, and must keep up on a busy machine."""

django.setup()
booked = ReplicatedDict(store, "booked/", type=int)
client = redis.Redis.from_url(redis_url(store, database=4), socket_timeout=None)
"""For RQ, and for the writers' own records."""


def finish(task: str) -> None:
    """Record that *task* has run. Retry through an outage, or the task would seem to be lost."""
    while True:
        with suppress(redis.ResponseError):
            client.sadd("done", task)
            return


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
    """Run the manual's worker for RQ. Restart it only if it ends in the act with a long outage."""
    while True:
        with suppress(redis.ResponseError):
            CarefulWorker(["default"], connection=client).work(logging_level="WARNING")
        if not (Path.home() / "restart-rq").exists():
            return


@store.atomic
def count_in_dict(key: str) -> int:
    """Increment *key* with an atomic function, which is how the project books a seat."""
    count = booked[key] = booked.get(key, 0) + 1
    return count


def count_in_session(key: str) -> int:
    """Increment a number in the session that *key* stands for."""
    session = session_of(key)
    count = session["count"] = int(session.get("count", 0)) + 1
    session.save()
    client.hset("sessions", key, session.session_key)
    return count


def session_of(key: str) -> SessionStore:
    """Return the session that *key* stands for, or a new session."""
    return SessionStore(os.fsdecode(client.hget("sessions", key) or ""))


def send(queue: str, key: str) -> int:
    """Send a task to *queue*. Once that is acknowledged, record the task, and increment *key*."""
    task = f"{queue}/{uuid.uuid4().hex}"
    SENDERS[queue](task)
    client.sadd("sent", task)
    return int(client.hincrby("counters", key))


def with_writers() -> FastAPI:
    """Start the writers, and return an application that lists counters and unfinished tasks."""
    ReportingHandler.install()
    for count in (count_in_session, count_in_dict):
        threading.Thread(target=write, args=(count, 0.5), daemon=True).start()
    for step in (partial(send, queue) for queue in SENDERS):
        threading.Thread(target=write, args=(step, PAUSE_SECONDS), daemon=True).start()
    app = FastAPI()
    app.get("/rq/{job_id}")(locate_in_rq)

    @app.get("/counters")
    def counters() -> dict[str, int]:
        counts = dict(booked.items())
        for queue_key, sent_count in client.hgetall("counters").items():
            counts[os.fsdecode(queue_key)] = int(sent_count)
        for key in map(os.fsdecode, client.hkeys("sessions")):
            counts[key] = session_of(key).get("count", 0)
        return counts

    @app.get("/unfinished")
    def unfinished() -> list[str]:
        return [*map(os.fsdecode, client.sdiff(["sent", "done"]))]

    return app
