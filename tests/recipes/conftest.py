"""The fixture for testing recipes."""

from collections.abc import Iterator

import pytest
from tests.recipes.simulation import RecipeSimulation


@pytest.fixture
def simulation() -> Iterator[RecipeSimulation]:
    """Yield a simulated cluster, and kill its simulated client processes afterwards."""
    simulation = RecipeSimulation()
    yield simulation
    for client_process in simulation.programs:
        client_process.die()
