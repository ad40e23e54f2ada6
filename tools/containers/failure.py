"""How the play fails, and how long it waits before it does."""

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

TIMEOUT_SECONDS = 420
"""This only ends a wait that is stuck. Kubernetes alone may delay a restart by five minutes."""


class ScenarioError(Exception):
    """A command has failed, or the product has broken a promise."""


def wait_until(condition: Callable[[], T | None], what: str) -> T:
    """Return the first true result of *condition*, which may raise PlayError until then."""
    deadline, reason = time.monotonic() + TIMEOUT_SECONDS, ""
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except ScenarioError as error:
            reason = f": {error}"
        time.sleep(1)
    raise ScenarioError(f"waited in vain until {what}{reason}")
