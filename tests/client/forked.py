"""A helper for tests that run assertions in a forked process."""

import os
import traceback
from collections.abc import Callable

import pytest

FORKING_TEST_MARKS = [
    pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork here"),
    # Newer Pythons warn about forking a process that has threads, which these tests do on purpose.
    pytest.mark.filterwarnings("ignore:This process:DeprecationWarning"),
]
"""The marks of a test that forks."""


def run_in_child(check: Callable[[], object]) -> None:
    """Run *check* in a forked process, and fail if it raises there."""
    child = os.fork()
    if child == 0:
        code = 1
        try:
            check()
            code = 0
        except BaseException:  # noqa: BLE001 - nothing may leave the child
            traceback.print_exc()
        finally:
            os._exit(code)
    _, status = os.waitpid(child, 0)
    assert os.waitstatus_to_exitcode(status) == 0
