"""The suite with which ``manage.py test`` empties the private cluster."""

import os
from functools import cache
from multiprocessing import parent_process
from multiprocessing.util import Finalize
from unittest import TestCase, TestResult, TestSuite

from multipaxos.django.isolation import ClusterCleaner
from multipaxos.joining.application.isolated_cluster import private_cluster

_cleaner = ClusterCleaner()


class IsolatedSuite(TestSuite):
    """With ``--parallel``, Django sends suites of this same class to its workers."""

    def _handleClassSetUp(self, test: TestCase, result: TestResult) -> None:  # noqa: N802
        # unittest calls this before every test. It has no public hook before a class's set-up.
        if parent_process() is not None:
            _leave_parents_cluster(os.getpid())
        if type(test) is not getattr(result, "_previousTestClass", None):
            _cleaner.before_class()
        super()._handleClassSetUp(test, result)  # type: ignore[misc]
        _cleaner.before_test()


@cache
def _leave_parents_cluster(pid: int) -> None:
    private_cluster.cache_clear()
    # A forked worker skips the handlers of atexit.
    Finalize(None, private_cluster().clean_up, (pid,), exitpriority=0)
