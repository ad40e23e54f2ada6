"""Stops the clusters that a test has started. This plugin imports no server, so it loads fast."""

from collections.abc import Callable, Iterator

import pytest

closers: list[Callable[[], None]] = []
"""Each cluster that runs has its ``close`` in this list."""


@pytest.fixture(autouse=True)
def _close_clusters() -> Iterator[None]:
    """Spare the clusters of fixtures with a wider scope, which were started earlier."""
    earlier = [*closers]
    yield
    for close in [closer for closer in closers if closer not in earlier]:
        close()
