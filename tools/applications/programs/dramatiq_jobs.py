"""Test jobs for Dramatiq, which keeps no results. ``notes`` records each job in a file."""

import dramatiq
import notes
from dramatiq.brokers.redis import RedisBroker

dramatiq.set_broker(RedisBroker(url=notes.URL))


@dramatiq.actor
def run(number: int) -> None:
    """Do a job."""
    notes.run(number)


def send() -> None:
    """Send the jobs, and wait until the workers have acknowledged them."""
    for number in notes.numbers():
        run.send_with_options(args=(number,), delay=1000 if notes.is_delayed(number) else None)
    run.broker.join(run.queue_name)
