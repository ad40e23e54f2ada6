"""Tests how ``multipaxos demo`` spells the program's name in the commands that it suggests."""

import sys
from pathlib import Path

import pytest

from multipaxos.instruments.cli.demo import _program_command


@pytest.mark.parametrize(
    "started_as, typed",
    [
        (".venv/bin/multipaxos", ".venv/bin/multipaxos"),
        ("{here}/.venv/bin/multipaxos", ".venv/bin/multipaxos"),
        ("{here}/on-path/multipaxos", "multipaxos"),
        ("/elsewhere/bin/multipaxos", "/elsewhere/bin/multipaxos"),
        ("/elsewhere/multipaxos/__main__.py", "python -m multipaxos"),
    ],
)
def test_the_demo_names_the_program_as_it_can_be_typed(
    started_as: str, typed: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """``make demo`` runs .venv/bin/multipaxos, and that is not on the path."""
    for directory in (".venv/bin", "on-path"):
        program = tmp_path / directory / "multipaxos"
        program.parent.mkdir(parents=True)
        program.touch(mode=0o755)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path / "on-path"))
    monkeypatch.setattr(sys, "argv", [started_as.format(here=tmp_path), "demo"])

    assert _program_command() == typed
