"""Tests of exporting a simulator script as a scenario file: the script and its golden trace."""

from pathlib import Path

import pytest

from multipaxos.instruments.lab.regression_export import generate_scenario_file
from multipaxos.instruments.lab.script import ScriptError
from multipaxos.instruments.simulation.scenario import read_scenario

# "bug own-value" makes proposers ignore accepted values, and "show" prints each server's state.
SCRIPT = """\
# Two servers want to propose.
bug own-value
propose A x
propose B y
deliver all
show
"""


def test_a_scenario_is_written_back_unchanged(scenario_paths: list[Path]) -> None:
    for path in scenario_paths:
        text = path.read_text(encoding="utf-8")

        assert generate_scenario_file(read_scenario(path).script) == text
        assert generate_scenario_file(text) == text


def test_a_custom_script_is_exported_as_a_passing_scenario(tmp_path: Path) -> None:
    path = tmp_path / "mine.txt"
    path.write_text(generate_scenario_file(SCRIPT), encoding="utf-8")

    scenario = read_scenario(path)

    assert scenario.script == SCRIPT
    assert "> deliver all\n" in scenario.golden
    assert scenario.run() == scenario.golden


def test_an_invalid_script_gives_no_scenario() -> None:
    with pytest.raises(ScriptError, match="line 1, jump"):
        generate_scenario_file("jump\n")
