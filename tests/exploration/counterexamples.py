"""Runs the model checker once for each injectable bug, and caches the result for all tests."""

from functools import cache
from typing import Any

from multipaxos.instruments.bugs import BUGS, Model
from multipaxos.instruments.exploration.chain.case import chain_case
from multipaxos.instruments.exploration.engine import explore
from multipaxos.instruments.exploration.result import Exploration, ExplorationCase
from multipaxos.instruments.exploration.roles.case import role_case


def case_for_bug(name: str) -> ExplorationCase:
    """Return the model and bounds that reveal the bug *name*."""
    bug = BUGS[name]
    return role_case({}, bug) if bug.model is Model.ROLES else chain_case({}, bug)


@cache
def find_counterexample(name: str) -> Exploration[Any, Any]:
    """Return the result of the search for a violation caused by the bug *name*."""
    return explore(case_for_bug(name).model)
