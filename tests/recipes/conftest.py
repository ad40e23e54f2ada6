"""What the tests of the recipes share."""

from collections.abc import Iterator

import pytest
from tests.recipes.stage import Stage


@pytest.fixture
def stage() -> Iterator[Stage]:
    """Yield a simulated cluster."""
    stage = Stage()
    yield stage
    for program in stage.programs:
        program.die()
