"""Explore every order of events for the page, as ``multipaxos explore`` does by default."""

from collections.abc import Mapping
from typing import Any

from multipaxos.instruments.bugs import Bug, find_bug
from multipaxos.instruments.bugs.bug import Model
from multipaxos.instruments.exploration.chain.case import chain_case
from multipaxos.instruments.exploration.engine import explore
from multipaxos.instruments.exploration.result import Exploration
from multipaxos.instruments.exploration.roles.case import role_case
from multipaxos.instruments.lab.run import run_of_trace
from multipaxos.instruments.lab.trace_files import with_findings
from multipaxos.trace.words.values import counted

STATES_MAX = 200_000
"""More than correct servers have. A count, unlike a time limit, gives one result everywhere."""


def explored(name: str, *, states_max: int = STATES_MAX) -> Mapping[str, Any]:
    """
    Explore servers with the bug *name*, or correct ones if it is empty.

    Return the *bounds* of the search, its result in words (*said*), and the shortest *run* that
    breaks an invariant, or None. Raises ValueError for a bug that is unknown or cannot be explored.
    """
    bug = _explorable(name) if name else None
    case = chain_case({}, bug) if bug and bug.model is Model.CHAIN else role_case({}, bug)
    found = explore(case.model, states_max=states_max)
    run = None
    if found.violation is not None:
        events = with_findings(case.tell(found), found.violation)
        run = run_of_trace(events, title=f"The shortest failure of {name or 'correct servers'}")
    return {"bounds": dict(case.bounds), "said": _in_words(found), "run": run}


def _explorable(name: str) -> Bug:
    bug = find_bug(name)
    if bug.not_explored:
        raise ValueError(f"The explorer cannot find the bug {name}: {bug.not_explored}")
    return bug


def _in_words(found: Exploration[Any, Any]) -> str:
    if found.violation is not None:
        steps = counted(len(found.path), "step")
        return (
            f"{found.violation.name.partition(' ')[2]} breaks after {steps}, and in no shorter "
            f"run. The search visited {found.states:,} states."
        )
    if found.complete:
        return f"No invariant breaks in any of the {found.states:,} reachable states."
    return (
        f"No invariant breaks in the first {found.states:,} states, but there are more. "
        "`multipaxos explore` searches them all."
    )
