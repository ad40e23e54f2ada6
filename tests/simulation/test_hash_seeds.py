"""``multipaxos simulate`` detects a user's state machine that depends on ``PYTHONHASHSEED``."""

import os
from pathlib import Path

import pytest
from click.testing import CliRunner

from multipaxos.instruments.cli.simulate import simulate

MACHINES = """
import os
from multipaxos import CommandForm, Map, StateMachine

class Sorted(StateMachine):
    kind = "seats"
    forms = {"BOOK": CommandForm(usage="BOOK name", arguments_min=1, arguments_max=1)}

    def initial(self):
        return Map({"aisle": "", "window": ""})

    def apply(self, state, command):
        print("a machine may print")
        return state.set(seat := min(state), command[1]), seat

class Result(Sorted):
    def apply(self, state, command):
        return state, next(iter(state))

class State(Sorted):
    def apply(self, state, command):
        return state.set(next(iter({"aisle", "window"})), command[1]), True

class Initial(Sorted):
    def initial(self):
        return Map(seats=tuple({"aisle", "window"}))

class Changes(Sorted):
    def changes(self, before, after, command):
        return tuple(after.items())

class Crashing(Sorted):
    def initial(self):
        if os.getpid() != int(os.environ["SIMULATOR"]):
            raise OSError("not here")
        return Map(seat="")
"""


@pytest.mark.release
@pytest.mark.slow
@pytest.mark.parametrize(
    "arguments, expected",
    [
        ("Sorted", "the machine does the same under 8"),
        ("Result", "'aisle' or 'window'|'window' or 'aisle'"),
        ("State --runs 2 --jobs 1", "state it differs"),
        ("Initial", "in `initial`"),
        ("Changes", "changes ['"),
        ("Crashing", "could not be run in another process"),
    ],
)
def test_a_dependence_on_the_hash_seed_fails(
    arguments: str, expected: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "seat_machines.py").write_text(MACHINES)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("SIMULATOR", str(os.getpid()))

    result = CliRunner().invoke(
        simulate, f"--seed 1 --seconds 3 --state-machine seat_machines:{arguments}"
    )

    printed = " ".join(result.output.split())
    assert any(alternative in printed for alternative in expected.split("|"))
    assert result.exit_code == (arguments != "Sorted")
