"""What the tests of the recipes share."""

from collections.abc import Iterator

import pytest
from tests.recipes.simulation import RecipeSimulation


@pytest.fixture
def stage() -> Iterator[RecipeSimulation]:
    """Yield a simulated cluster."""
    stage = RecipeSimulation()
    yield stage
    for program in stage.programs:
        program.die()
