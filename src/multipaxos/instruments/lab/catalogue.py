"""The strategies, bugs and settings of a run, as plain data for the page."""

from collections.abc import Mapping
from typing import Any

from multipaxos.composition import INDISPENSABLE, MASTER_ONLY, ON_REQUEST, STRATEGIES
from multipaxos.instruments.bugs import BUGS, Bug
from multipaxos.instruments.invariants.names import NAMES
from multipaxos.instruments.simulation.nemesis.fault_plan import LEVELS
from multipaxos.instruments.simulation.stage import SETTINGS
from multipaxos.instruments.simulation.stage.setup import ONLY_IF_NAMED

LAB_BUGS = [name for name, bug in BUGS.items() if bug.plant is None and bug.breaks[0] in NAMES]
"""The bugs that the lab can show. Its servers have no client port, and it checks I1 to I14."""


def catalogue() -> dict[str, Any]:
    """Return what the switches of the page can write into a script."""
    return {
        "strategies": [_strategy(name) for name in STRATEGIES],
        "bugs": [_bug(BUGS[name]) for name in LAB_BUGS],
        "settings": sorted(SETTINGS),
        "levels": list(LEVELS),
    }


def _strategy(name: str) -> Mapping[str, object]:
    is_on_request = name in (*ON_REQUEST, *ONLY_IF_NAMED)
    return {
        "name": name,
        "says": str(STRATEGIES[name].__doc__).strip().splitlines()[0],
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
    }
