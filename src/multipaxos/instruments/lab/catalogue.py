"""Lists, as JSON for the simulator's web UI, the strategies, bugs and settings."""

from collections.abc import Mapping
from itertools import chain
from typing import Any

from multipaxos.composition import (
    MASTER_ONLY_STRATEGIES,
    OPT_IN,
    STRATEGIES,
    UNREMOVABLE_STRATEGIES,
)
from multipaxos.instruments.bugs import BUGS, Bug
from multipaxos.instruments.bugs.registry import bugs_by_topic
from multipaxos.instruments.invariants.names import INVARIANT_NAMES
from multipaxos.instruments.simulation.nemesis.fault_plan import FAULT_LEVELS
from multipaxos.instruments.simulation.stage import SETTINGS
from multipaxos.instruments.simulation.stage.setup import OPT_IN_STRATEGIES

LAB_BUGS = [
    name for name, bug in BUGS.items() if bug.plant is None and bug.breaks[0] in INVARIANT_NAMES
]
"""
The injectable bugs that the web UI (the "lab") can show.

A bug with a ``plant`` function patches a server's client port, which the UI's servers lack. The UI
checks only the invariants in INVARIANT_NAMES.
"""


def build_catalogue() -> dict[str, Any]:
    """Return the options that the page's controls can write into a scenario script."""
    bugs = chain.from_iterable(bugs_by_topic().values())  # Those for beginners come first.
    return {
        "strategies": [_strategy_to_json(name) for name in STRATEGIES],
        "bugs": [_bug_to_json(bug) for bug in bugs if bug.name in LAB_BUGS],
        "settings": sorted(SETTINGS),
        "levels": list(FAULT_LEVELS),
    }


def _strategy_to_json(name: str) -> Mapping[str, object]:
    # OPT_IN is off by default everywhere, and OPT_IN_STRATEGIES only in scenario scripts.
    is_opt_in = name in (*OPT_IN, *OPT_IN_STRATEGIES)
    docstring = str(STRATEGIES[name].__doc__).strip()
    return {
        "name": name,
        "says": docstring.splitlines()[0],
        "removable": not is_opt_in and name not in UNREMOVABLE_STRATEGIES,
        "master_only": name in MASTER_ONLY_STRATEGIES,
        "on_request": is_opt_in,
    }


def _bug_to_json(bug: Bug) -> Mapping[str, object]:
    return {
        "name": bug.name,
        "summary": bug.summary,
        "mistake": bug.mistake,
        "rule": bug.rule,
        "met": bug.met,  # Where the mistake occurs in practice.
        "breaks": [invariant.partition(" ")[0] for invariant in bug.breaks],
        "master": bug.master,  # Whether the bug needs servers that elect a master.
    }
