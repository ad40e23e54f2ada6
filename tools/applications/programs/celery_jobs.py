"""Celery, with results."""

import notes
from celery import Celery

app = Celery(broker=notes.URL, backend=notes.URL)
run = app.task(notes.run)


def send() -> None:
    """Send the jobs, and check their results."""
    jobs = [run.delay(number) for number in notes.numbers()]
    notes.check([job.get() for job in jobs])
