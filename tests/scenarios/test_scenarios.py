"""Tests the scenario files: each has a script for a simulated cluster, and its golden trace."""

from pathlib import Path

import pytest

from multipaxos.instruments.simulation.scenario import read_scenario

FILES = sorted((Path(__file__).parents[2] / "src/multipaxos/instruments/scenarios").glob("*.txt"))


@pytest.mark.slow
@pytest.mark.parametrize("path", FILES, ids=[path.stem for path in FILES])
def test_a_scenario_gives_its_golden_trace(path: Path, request: pytest.FixtureRequest) -> None:
    scenario = read_scenario(path)

    trace = scenario.run()

    if request.config.getoption("--rewrite-scenarios"):
        scenario.rewrite(trace)
    else:
        assert trace == scenario.golden, "after a wanted change: pytest --rewrite-scenarios"


@pytest.mark.parametrize("path", FILES, ids=[path.stem for path in FILES])
def test_a_scenario_begins_with_a_comment(path: Path) -> None:
    header = path.read_text(encoding="utf-8").splitlines()[:3]

    assert all(line.startswith("# ") for line in header)
