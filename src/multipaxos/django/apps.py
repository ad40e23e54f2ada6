"""The app's configuration, which Django finds by this module's name."""

import sys
from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec
from typing import Any

from django.apps import AppConfig
from django.core import checks
from django.core.exceptions import ImproperlyConfigured

from multipaxos.django import isolation, options
from multipaxos.django.checks import check_deployment, check_settings
from multipaxos.joining.api import reserve_databases, supervisors


class MultipaxosConfig(AppConfig):
    """Loads the app, without joining the cluster."""

    name = options.APP
    label = "multipaxos"

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        isolation.isolate_if_test_program()  # Django has not imported any app's models yet.

    def ready(self) -> None:
        self.had_joined = bool(supervisors)
        checks.register(check_settings)
        checks.register(check_deployment, deploy=True)
        if isolation.is_test_program():  # It runs no system checks.
            options.check_no_broker_url()
        if "celery.concurrency" in sys.modules and find_spec("redis"):  # It may become a worker.
            import_module("multipaxos.django.celery_worker")
        with suppress(ImproperlyConfigured):  # The checks report an invalid value.
            reserve_databases(options.occupied_databases())
