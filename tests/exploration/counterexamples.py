"""What `multipaxos explore --bug` finds: each bug is searched once for all tests that look."""

from functools import cache
from typing import Any

from multipaxos.instruments.bugs import BUGS, Model
from multipaxos.instruments.exploration.chain.case import chain_case
from multipaxos.instruments.exploration.engine import explore
from multipaxos.instruments.exploration.result import Exploration, ExplorationCase
from multipaxos.instruments.exploration.roles.case import role_case


def case_for_bug(name: str) -> ExplorationCase:
    """Return the case of the bug with *name*, within the bounds that it needs."""
    bug = BUGS[name]
    return role_case({}, bug) if bug.model is Model.ROLES else chain_case({}, bug)


@cache
def find_counterexample(name: str) -> Exploration[Any, Any]:
    """Return the search that ends with the disaster of the bug with *name*."""
    return explore(case_for_bug(name).model)
