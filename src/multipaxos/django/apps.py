"""The app's configuration, which Django finds by this module's name."""

import sys
from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec
from typing import Any

from django.apps import AppConfig
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.signals import connection_created

from multipaxos.django import isolation, options, settings_url, workers
from multipaxos.django.atomic_guard import guard_sql_connection
from multipaxos.django.checks import check_deployment, check_settings
from multipaxos.joining.application.api import reserve_databases
from multipaxos.joining.application.stores import supervisors
from multipaxos.recipes.hosting.jobs import PREPARATIONS


class MultipaxosConfig(AppConfig):
    """Loads the app, without joining the cluster."""

    name = options.APP
    label = "multipaxos"

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        isolation.isolate_if_test_program()  # Django has not imported any app's models yet.

    def ready(self) -> None:
        self.had_joined = bool(supervisors) and not settings_url.joined_stores
        connection_created.connect(guard_sql_connection)
        for connection in connections.all(initialized_only=True):
            guard_sql_connection(connection)
        PREPARATIONS.append(workers.use_script_name)
        checks.register(check_settings)
        checks.register(check_deployment, deploy=True)
        if isolation.is_test_program():  # It runs no system checks.
            options.check_no_celery_urls()
        # A worker under gevent, and a spawned process of a pool, load our transport too late.
        if "celery.concurrency" in sys.modules and find_spec("redis"):
            import_module("multipaxos.django.celery.worker")
        with suppress(ImproperlyConfigured):  # The checks report an invalid value.
            reserve_databases(options.occupied_databases())
