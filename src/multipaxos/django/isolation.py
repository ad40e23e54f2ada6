"""
Keeps tests from real data: each test process gets a private cluster, or the tests do not start.

If the program is pytest or unittest, that happens as soon as the app loads, because a test module
may write at import. Under ``manage.py test``, our command does it. If tests start in any other way,
they fail when they use the cluster.
"""

import os
import sys

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from multipaxos.django import options
from multipaxos.joining.application.isolated_cluster import IsolatedTestCluster, private_cluster
from multipaxos.joining.application.isolation_guards import is_unittest, is_unittest_running
from multipaxos.joining.application.stores import supervisors
from multipaxos.joining.settings import is_isolated


def isolate() -> IsolatedTestCluster:
    """Give this process a private cluster, unless it has one. Raises ImproperlyConfigured."""
    if supervisors and not is_isolated():
        raise ImproperlyConfigured(
            "the tests would reach real data, because the project has joined its cluster while "
            "Django was loading. Replace join() and redis_url() with store and redis_url of "
            "multipaxos.django, and read or write only inside functions. Run the tests with "
            "manage.py test, or with pytest, whose plugin also isolates join()"
        )
    return private_cluster()


def is_test_program() -> bool:
    """Return whether this process is a run of pytest, or of ``python -m unittest``."""
    if is_unittest():
        return True
    plugin = sys.modules.get("pytest_multipaxos")
    # Our plugin may be turned off. The variable alone proves nothing, because children inherit it.
    runs_pytest_django = "PYTEST_VERSION" in os.environ and "pytest_django.plugin" in sys.modules
    return runs_pytest_django or bool(plugin and plugin.running_configs)


def isolate_if_test_program() -> None:
    """Isolate a test program. A process that a test has forked keeps that test's cluster."""
    if is_test_program() and not private_cluster.cache_info().currsize:
        isolate()


def refuse_tests_on_real_data() -> None:
    """Raise ImproperlyConfigured if tests run without isolation."""
    # Django has no public way to ask. This is only the last guard.
    django_state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    if (hasattr(django_state, "saved_data") or is_unittest_running()) and not is_isolated():
        raise ImproperlyConfigured(
            "the tests would reach real data. Run them with pytest or manage.py test, and put "
            f'"{options.APP}" into INSTALLED_APPS before any app with its own command "test"'
        )


class ClusterCleaner:
    """Empties the private cluster before each test, unless its class has stored data in set-up."""

    def __init__(self) -> None:
        self._has_class_data: bool | None = None
        """None until the first test of a class begins."""

    def before_class(self) -> None:
        """Call this before a class is set up."""
        isolate().reset_if_started()
        if settings.configured and options.channel_layers():
            # The test tools of Channels wait only for a second, which a start could use up.
            isolate().start_proxy(options.databases()["broker"])
        self._has_class_data = None

    def before_test(self) -> None:
        """Call this before each test, once its class is set up."""
        if self._has_class_data is None:
            self._has_class_data = isolate().has_data()
        elif not self._has_class_data:
            isolate().reset_if_started()
