"""Test jobs for RQ, which keeps results in streams. ``notes`` records each job in a file."""

import notes
from redis import Redis
from rq import Queue, Retry


def send() -> None:
    """Send the jobs, and check their results."""
    queue = Queue(connection=Redis.from_url(notes.URL))
    retry = Retry(max=1) if notes.HAS_DETOURS else None
    jobs = [queue.enqueue(notes.run, number, retry=retry) for number in notes.numbers()]
    for job in jobs:
        while job.latest_result(timeout=1) is None:
            pass
    notes.check([job.return_value() for job in jobs])
    assert all(job.is_finished for job in jobs)
