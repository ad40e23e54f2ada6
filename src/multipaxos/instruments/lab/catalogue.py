"""The strategies, bugs and settings of a run, as plain data for the page."""

from collections.abc import Mapping
from typing import Any

from multipaxos.composition import INDISPENSABLE, MASTER_ONLY, OPT_IN, STRATEGIES
from multipaxos.instruments.bugs import BUGS, Bug
from multipaxos.instruments.invariants.names import INVARIANT_NAMES
from multipaxos.instruments.simulation.nemesis.fault_plan import FAULT_LEVELS
from multipaxos.instruments.simulation.stage import SETTINGS
from multipaxos.instruments.simulation.stage.setup import OPT_IN_STRATEGIES

LAB_BUGS = [
    name for name, bug in BUGS.items() if bug.plant is None and bug.breaks[0] in INVARIANT_NAMES
]
"""The bugs that the lab can show. Its servers have no client port, and it checks I1 to I14."""


def build_catalogue() -> dict[str, Any]:
    """Return what the switches of the page can write into a script."""
    return {
        "strategies": [_strategy_to_json(name) for name in STRATEGIES],
        "bugs": [_bug_to_json(BUGS[name]) for name in LAB_BUGS],
        "settings": sorted(SETTINGS),
        "levels": list(FAULT_LEVELS),
    }


def _strategy_to_json(name: str) -> Mapping[str, object]:
    is_opt_in = name in (*OPT_IN, *OPT_IN_STRATEGIES)
    return {
        "name": name,
        "says": str(STRATEGIES[name].__doc__).strip().splitlines()[0],
        "removable": not is_opt_in and name not in INDISPENSABLE,
        "master_only": name in MASTER_ONLY,
        "on_request": is_opt_in,
    }


def _bug_to_json(bug: Bug) -> Mapping[str, object]:
    return {
        "name": bug.name,
        "summary": bug.summary,
        "mistake": bug.mistake,
        "rule": bug.rule,
        "met": bug.met,
        "breaks": [invariant.partition(" ")[0] for invariant in bug.breaks],
        "master": bug.master,
    }
