"""``manage.py runschedules``."""

import signal
import time
from argparse import ArgumentParser
from contextlib import suppress

from django.core.exceptions import ImproperlyConfigured
from django.core.management import BaseCommand, CommandError

from multipaxos.django import options
from multipaxos.django.scheduling import jobs
from multipaxos.django.stores import join_now
from multipaxos.joining.settings import is_isolated


class Command(BaseCommand):
    """Runs the schedules and tasks in a process of their own."""

    help = (
        "Run the jobs of each app's schedules.py, and Django's tasks. At SIGTERM or Ctrl+C, let "
        "running jobs finish."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Declare the options."""
        parser.add_argument(
            "--queue",
            action="append",
            dest="queue_names",
            metavar="NAME",
            help="Run only the tasks of this queue. May be repeated. Default: all queues.",
        )
        parser.add_argument(
            "--concurrency",
            type=int,
            help="Run this many tasks of each queue at a time. Default: the option CONCURRENCY.",
        )

    def handle(
        self, *, queue_names: list[str] | None, concurrency: int | None, **_: object
    ) -> None:
        """Run until a signal arrives."""
        if is_isolated():
            raise CommandError("schedules never run in tests: call the job's function instead")
        try:
            keys = jobs.declared_keys()
            queues = _chosen_queues(queue_names or [], concurrency)
            if not (keys or queues):
                raise CommandError(
                    "no installed app declares a job in its schedules.py, and no entry of TASKS "
                    f"uses {options.TASK_BACKEND}"
                )
            join_now()
        except ImproperlyConfigured as error:
            raise CommandError(error) from None
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        with suppress(KeyboardInterrupt):
            jobs.start_all(queues)
            if keys:
                self.stdout.write(f"Running the schedules: {', '.join(keys)}")
            if queues:
                self.stdout.write(f"Running the queues: {', '.join(each.key for each in queues)}")
            self.stdout.flush()
            while True:
                time.sleep(1)
        # The end of the process waits for the jobs, and a repeated SIGTERM must not end that wait.
        signal.signal(signal.SIGTERM, lambda *_: None)
        self.stdout.write("Stopping, once the running jobs have finished.")
        self.stdout.flush()


def _chosen_queues(names: list[str], concurrency: int | None) -> list[options.TaskQueueOptions]:
    if concurrency is not None and concurrency < 1:
        raise CommandError(f"--concurrency must be at least 1, not {concurrency}")
    queues = options.task_queues()
    if unknown_names := set(names).difference(queue.name for queue in queues):
        raise CommandError(f"the setting TASKS has no queue {min(unknown_names)!r}")
    return [
        queue._replace(concurrency=concurrency or queue.concurrency)
        for queue in queues
        if queue.name in names or not names
    ]
