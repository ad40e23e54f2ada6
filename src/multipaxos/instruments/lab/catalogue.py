"""The strategies, bugs, settings and commands of a run, as plain data for the page."""

from collections.abc import Mapping
from dataclasses import fields
from typing import Any

from multipaxos.chain.effects import Timer
from multipaxos.chain.settings import Settings
from multipaxos.composition import INDISPENSABLE, MASTER_ONLY, ON_REQUEST, STRATEGIES, TIMERS
from multipaxos.instruments.bugs import BUGS, Bug
from multipaxos.instruments.simulation.nemesis.fault_plan import LEVELS
from multipaxos.instruments.simulation.stage import COMMANDS, SETTINGS
from multipaxos.instruments.simulation.stage.setup import ONLY_IF_NAMED


def catalogue() -> dict[str, Any]:
    """Return everything that a script can use."""
    return {
        "strategies": [_strategy(name) for name in STRATEGIES],
        "bugs": [_bug(bug) for bug in BUGS.values()],
        "settings": _defaults(),
        "commands": [_command(name) for name in COMMANDS],
        "levels": list(LEVELS),
        "timers": [timer.value for timer in dict.fromkeys((*Timer, *TIMERS))],
    }


def _strategy(name: str) -> Mapping[str, object]:
    is_on_request = name in (*ON_REQUEST, *ONLY_IF_NAMED)
    return {
        "name": name,
        "says": _first_line(STRATEGIES[name]),
        "removable": not is_on_request and name not in INDISPENSABLE,
        "master_only": name in MASTER_ONLY,
        "on_request": is_on_request,
    }


def _bug(bug: Bug) -> Mapping[str, object]:
    return {
        "name": bug.name,
        "summary": bug.summary,
        "mistake": bug.mistake,
        "rule": bug.rule,
        "met": bug.met,
        "breaks": [invariant.partition(" ")[0] for invariant in bug.breaks],
        "master": bug.master,
        "shortest": [
            {"breaks": example.breaks.partition(" ")[0], "steps": example.steps}
            for example in bug.shortest
        ],
    }


def _defaults() -> list[Mapping[str, object]]:
    standard = Settings()
    return [
        {"name": field.name, "default": getattr(standard, field.name)} for field in fields(Settings)
    ]


def _command(name: str) -> Mapping[str, object]:
    return {
        "name": name,
        "doc": _first_line(COMMANDS[name]).replace("``", ""),
        "is_setting": name in SETTINGS,
    }


def _first_line(documented: Any) -> str:
    return str(documented.__doc__).strip().splitlines()[0]
