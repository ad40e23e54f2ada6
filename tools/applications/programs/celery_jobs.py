"""Test jobs for Celery, with a result backend. ``notes`` records each job in a file."""

import notes
from celery import Celery

app = Celery(broker=notes.URL, backend=notes.URL)
retries: dict[str, object] = {}
if notes.HAS_DETOURS:
    retries = {"autoretry_for": [RuntimeError], "default_retry_delay": 1}
run = app.task(notes.run, **retries)


def send() -> None:
    """Send the jobs, and check their results."""
    jobs = [
        run.apply_async([number], countdown=1) if notes.is_delayed(number) else run.delay(number)
        for number in notes.numbers()
    ]
    notes.check([job.get() for job in jobs])
