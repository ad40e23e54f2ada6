"""What the tests of the explorer share."""

import gc
from collections.abc import Iterator

import pytest


@pytest.fixture(autouse=True)
def _collecting_afterwards() -> Iterator[None]:
    """Scan a search's objects once, when they are garbage: until it ends, it keeps them all."""
    gc.disable()
    yield
    gc.collect(0)
    gc.enable()
