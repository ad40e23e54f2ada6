"""A pytest plugin that closes each test's clusters. It imports no server, so it loads fast."""

from collections.abc import Callable, Iterator

import pytest

closers: list[Callable[[], None]] = []
"""Each cluster that runs has its ``close`` in this list."""


@pytest.fixture(autouse=True)
def _close_clusters() -> Iterator[None]:
    """Close the test's own clusters, but not those of fixtures with a wider scope."""
    earlier = [*closers]
    yield
    for close in [closer for closer in closers if closer not in earlier]:
        close()
