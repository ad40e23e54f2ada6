"""Test jobs for taskiq, which uses a consumer group. ``notes`` records each job in a file."""

import asyncio

import notes
from taskiq_redis import RedisAsyncResultBackend, RedisStreamBroker

broker = RedisStreamBroker(notes.URL).with_result_backend(RedisAsyncResultBackend(notes.URL))


@broker.task
async def run(number: int) -> int:
    """Do a job."""
    return notes.run(number)


def send() -> None:
    """Send the jobs, and check their results."""
    asyncio.run(_send())


async def _send() -> None:
    await broker.startup()
    jobs = [await run.kiq(number) for number in notes.numbers()]
    notes.check([(await job.wait_result()).return_value for job in jobs])
    await broker.shutdown()
