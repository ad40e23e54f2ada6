"""The error that fails a container test, and a polling helper that raises it on a timeout."""

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

TIMEOUT_SECONDS = 420
"""This only ends a wait that is stuck. Kubernetes alone may delay a restart by five minutes."""


class ScenarioError(Exception):
    """A command has failed, or multipaxos has violated a guarantee."""


def wait_until(condition: Callable[[], T | None], what: str) -> T:
    """Return the first true result of *condition*, which may raise ScenarioError until then."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    reason = ""
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except ScenarioError as error:
            reason = f": {error}"
        time.sleep(1)
    raise ScenarioError(f"waited in vain until {what}{reason}")
