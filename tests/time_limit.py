"""
A plugin that fails a test which hangs, with the line at which it waits, and goes on to the next.

pytest-timeout interrupts a test only once, and not in its teardown after a failure. A test that
hangs on a process usually hangs again there, or on leaving ``with Popen(...)``.
"""

import signal
from collections.abc import Generator

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    """Take the limit from ``pyproject.toml``, or from ``-o time_limit=SECONDS``."""
    parser.addini("time_limit", "seconds for a test's setup, call or teardown; 0 for no limit")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """Interrupt *item* at the time limit, and then repeatedly until it ends."""
    seconds = float(item.config.getini("time_limit"))

    def interrupt(*_: object) -> None:
        __tracebackhide__ = True
        pytest.fail(f"{item.nodeid} did not end within {seconds:g} s.")

    signal.signal(signal.SIGALRM, interrupt)
    signal.setitimer(signal.ITIMER_REAL, seconds, seconds / 10)
    try:
        return (yield)
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


pytest_runtest_setup = pytest_runtest_teardown = pytest_runtest_call


def pytest_enter_pdb() -> None:
    """Cancel the time limit when the debugger starts."""
    signal.setitimer(signal.ITIMER_REAL, 0)
