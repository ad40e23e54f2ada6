"""``manage.py test``, with the project's own runner and a private cluster in each process."""

import os
from typing import Any
from unittest import TestSuite

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError
from django.core.management.commands import test
from django.test.utils import get_runner

from multipaxos.django.isolation import isolate
from multipaxos.django.management.test_suite import IsolatedSuite
from multipaxos.django.options import check_no_celery_urls
from multipaxos.joining import settings as join_settings


class Command(test.Command):
    """Replaces Django's command of this name."""

    def handle(self, *labels: str, **options: Any) -> None:
        """Isolate this process before any test is imported, and run the tests."""
        try:
            isolate()
            check_no_celery_urls()
        except ImproperlyConfigured as error:
            raise CommandError(error) from None
        runner_class = get_runner(settings, options["testrunner"])
        if getattr(runner_class, "test_suite", None) is TestSuite:
            runner_class.test_suite = IsolatedSuite
        os.environ[join_settings.ISOLATED_VARIABLE] = join_settings.isolated_directory
        try:
            super().handle(*labels, **options)
        finally:
            # A script may have called this command, and go on.
            os.environ[join_settings.ISOLATED_VARIABLE] = join_settings.TESTS_ENDED
