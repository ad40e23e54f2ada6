"""Test jobs for SAQ, which publishes results by Pub/Sub. ``notes`` records each job in a file."""

import asyncio

import notes
from saq import Queue


async def run(_context: object, *, number: int) -> int:
    """Do a job."""
    return notes.run(number)


queue = Queue.from_url(notes.URL)
settings = {"queue": queue, "functions": [run]}


def send() -> None:
    """Send the jobs, and check their results."""
    asyncio.run(_send())


async def _send() -> None:
    # SAQ counts a broken connection as an attempt, as when the primary of a Valkey dies.
    jobs = [await queue.enqueue("run", number=number, retries=3) for number in notes.numbers()]
    for job in jobs:
        await job.refresh(until_complete=0)
    notes.check([job.result for job in jobs])
    await queue.disconnect()
