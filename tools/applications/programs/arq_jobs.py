"""Test jobs for arq, whose workers compete with WATCH. ``notes`` records each job in a file."""

import asyncio

import notes
from arq import create_pool
from arq.connections import RedisSettings


async def run(_context: object, number: int) -> int:
    """Do a job."""
    return notes.run(number)


class WorkerSettings:
    """The configuration of arq's worker."""

    functions = (run,)
    redis_settings = RedisSettings.from_dsn(notes.URL)


def send() -> None:
    """Send the jobs, and check their results."""
    asyncio.run(_send())


async def _send() -> None:
    pool = await create_pool(WorkerSettings.redis_settings)
    jobs = [await pool.enqueue_job("run", number) for number in notes.numbers()]
    notes.check([await job.result() for job in jobs])
