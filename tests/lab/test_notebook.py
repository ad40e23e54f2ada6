"""Tests of ``Simulation``, which runs and displays a simulated cluster in a Jupyter notebook."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from tests.lab.pages import ParsedPage, use_fake_static_files
from typing_extensions import override

from multipaxos.instruments.lab import Simulation
from multipaxos.instruments.lab.script import ScriptError
from multipaxos.instruments.lab.script_runner import run_script


@pytest.fixture(autouse=True)
def small_page(monkeypatch: pytest.MonkeyPatch) -> None:
    use_fake_static_files(monkeypatch)


def test_a_simulation_is_a_script_that_gives_the_same_run_again() -> None:
    simulation = Simulation(servers=5, seed=7, master=True, faults="rough", seconds=3)

    run = simulation.run()

    assert run.script == simulation.script
    title = "A simulation: 5 servers, seed 7, with a master, rough faults"
    assert run.explained["title"] == title
    assert run.events == run_script(run.script).stage.events
    assert run.events != Simulation(servers=5, seed=8, master=True, faults="rough").run().events
    assert {event.server for event in run.events} >= {"A", "B", "C", "D", "E"}


def test_a_simulation_reports_decisions_and_violations() -> None:
    correct_run = Simulation(seconds=5).run()
    buggy_run = Simulation(
        bug="forgetful-acceptor", faults="cruel", seed=3, seconds=20, rate=5.0
    ).run()

    assert correct_run.decisions
    assert correct_run.violations == []
    assert buggy_run.violations
    assert buggy_run.violations[0]["name"] in {
        event.fields.get("name") for event in buggy_run.events
    }


def test_numbers_are_written_exactly() -> None:
    simulation = Simulation(seconds=1.23456789, rate=0.015625, settings={"lease_seconds": 2.0})

    assert simulation.script.splitlines()[3:] == [
        "set lease_seconds 2",
        "faults none 1.23456789s",
        "clients 2 0.015625 1.23456789s",  # Count, requests per second, duration.
        "advance 1.23456789s",
    ]


def test_settings_strategies_and_commands_appear_in_the_script() -> None:
    simulation = Simulation(
        clients=0,
        seconds=1,
        extra=["thrifty"],
        without=["brevity"],
        settings={"retransmit_seconds": 0.25},
        commands=["crash B", "show"],  # "show" prints each server's state.
    )

    assert simulation.script.splitlines() == [
        "# A simulation: 3 servers, seed 0, with thrifty, without brevity",
        "servers A B C",
        "seed 0",
        "with thrifty",
        "without brevity",
        "set retransmit_seconds 0.25",
        "faults none 1s",
        "advance 1s",
        "crash B",
        "show",
    ]
    assert "crashed" in [event.kind for event in simulation.run().events]


@pytest.mark.parametrize(
    "make, error_text",
    [
        (lambda: Simulation(servers=0), "1 to 9 servers, not 0"),
        (lambda: Simulation(servers=10), "1 to 9 servers, not 10"),
        (lambda: Simulation(bug="no-such"), "no-such"),
        (lambda: Simulation(faults="wild"), "wild"),
        (lambda: Simulation(seconds=1e9), "600 s"),
        (lambda: Simulation(seconds=-1), "line"),
        (lambda: Simulation(seconds=float("nan")), "nan"),
        (lambda: Simulation(seed=-1), "seed"),
        (lambda: Simulation(rate=0), "requests a second"),
        (lambda: Simulation(settings={"no_such": 1.0}), "no_such"),
        (lambda: Simulation(rate=1e4), "requests a second"),
        # "The lab" is the browser UI that displays a run.
        (lambda: Simulation(faults="rough", seconds=600), "too long for the lab"),
    ],
)
def test_invalid_arguments_give_a_clear_error(
    make: Callable[[], Simulation], error_text: str
) -> None:
    with pytest.raises(ScriptError, match=error_text):
        make().run()


@pytest.mark.parametrize(
    "arguments, error_text",
    [
        ({"servers": None}, "servers must be a whole number, not None"),
        ({"servers": 3.0}, "servers must be a whole number, not 3.0"),
        ({"servers": ["A"]}, r"servers must be a whole number, not \['A'\]"),
        ({"seed": True}, "seed must be a whole number, not True"),
        ({"clients": None}, "clients must be a whole number, not None"),
        ({"seconds": "5s"}, "seconds must be a number, not '5s'"),
        ({"rate": None}, "rate must be a number, not None"),
        ({"master": "yes"}, "master must be True or False, not 'yes'"),
        ({"faults": None}, "faults must be a level by name, not None"),
        ({"bug": 7}, "bug must be a name, not 7"),
        # "sync" is the catch-up strategy.
        ({"without": "sync"}, r"without must be a list of names, as in \[\"sync\"\], not 'sync'"),
        ({"without": None}, "without must be a list of names"),
        ({"without": [7]}, "without must be a list of names"),
        ({"commands": "show"}, "commands must be a list of texts"),
        ({"commands": None}, "commands must be a list of texts"),
        ({"commands": (line for line in ["show"])}, "commands must be a list of texts"),
        ({"settings": "lease_seconds"}, "settings must be a dict of numbers"),
        ({"settings": ["lease_seconds"]}, "settings must be a dict of numbers"),
        ({"settings": {"lease_seconds": "2"}}, "settings must be a dict of numbers"),
    ],
)
def test_arguments_of_the_wrong_type_give_a_clear_error(
    arguments: dict[str, Any], error_text: str
) -> None:
    with pytest.raises(ScriptError, match=error_text):
        Simulation(**arguments)


def test_numbers_may_come_from_another_library() -> None:
    """The repr of a numpy number includes its type, which is not valid in a script."""

    class Foreign(float):
        @override
        def __repr__(self) -> str:
            return f"foreign({float(self)})"

    simulation = Simulation(seconds=Foreign(0.5), rate=Foreign(2.0))

    assert simulation.script == Simulation(seconds=0.5, rate=2.0).script


def test_a_notebook_shows_the_run_in_a_sandboxed_frame() -> None:
    run = Simulation(clients=0, seconds=0.1, commands=["propose A </iframe><b>"]).run()

    cell_output = ParsedPage(run._repr_html_())

    assert cell_output.scripts == []
    (frame,) = cell_output.frames
    assert set((frame["sandbox"] or "").split()) == {"allow-scripts", "allow-downloads"}
    page = ParsedPage(frame["srcdoc"] or "")
    embedded_run: Any = json.loads(page.scripts[0][1])
    assert embedded_run["events"] == json.loads(json.dumps(run.explained["events"]))


def test_a_run_is_saved_as_a_page(tmp_path: Path) -> None:
    run = Simulation(seconds=1).run()

    run.save_html(tmp_path / "run.html")

    page = ParsedPage((tmp_path / "run.html").read_text(encoding="utf-8"))
    embedded_run: Any = json.loads(page.scripts[0][1])
    assert embedded_run["script"] == run.script
