"""``manage.py test``, with the project's own runner and a private cluster in each process."""

from typing import Any
from unittest import TestSuite

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError
from django.core.management.commands import test
from django.test.utils import get_runner

from multipaxos.django.isolation import isolate
from multipaxos.django.options import check_no_celery_urls
from multipaxos.django.test_suite import IsolatedSuite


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
        super().handle(*labels, **options)
