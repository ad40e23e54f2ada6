"""``manage.py runschedules``."""

import signal
import time
from contextlib import suppress

from django.core.exceptions import ImproperlyConfigured
from django.core.management import BaseCommand, CommandError

from multipaxos.django import jobs
from multipaxos.django.stores import join_now
from multipaxos.joining.settings import is_isolated


class Command(BaseCommand):
    """Runs the schedules in a process of their own."""

    help = "Run the jobs of each app's schedules.py. At SIGTERM or Ctrl+C, let running jobs finish."

    def handle(self, **_: object) -> None:
        """Run until a signal arrives."""
        if is_isolated():
            raise CommandError("schedules never run in tests: call the job's function instead")
        if not (keys := jobs.declared_keys()):
            raise CommandError("no installed app declares a job in its schedules.py")
        try:
            join_now()
        except ImproperlyConfigured as error:
            raise CommandError(error) from None
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        with suppress(KeyboardInterrupt):
            jobs.start_all()
            self.stdout.write(f"Running the schedules: {', '.join(keys)}")
            self.stdout.flush()
            while True:
                time.sleep(1)
        # A second Ctrl+C ends the wait. A repeated SIGTERM must not cut a job short.
        signal.signal(signal.SIGTERM, lambda *_: None)
        self.stdout.write("Stopping, once the running jobs have finished.")
        self.stdout.flush()
        jobs.stop_all()
