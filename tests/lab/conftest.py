"""Fixtures for the browser UI's tests: scenarios, the scripts that drive a simulated cluster."""

from pathlib import Path

import pytest

from multipaxos.instruments.simulation.scenario import read_scenario

SCENARIO_DIRECTORY = Path(__file__).parents[2] / "src/multipaxos/instruments/scenarios"


@pytest.fixture
def scenario_paths() -> list[Path]:
    return sorted(SCENARIO_DIRECTORY.glob("*.txt"))


@pytest.fixture
def scenario_files(scenario_paths: list[Path]) -> list[str]:
    """Return the script of every scenario."""
    return [read_scenario(path).script for path in scenario_paths]
