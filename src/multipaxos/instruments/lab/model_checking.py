"""Run the model checker for the web UI, with the default bounds of ``multipaxos explore``."""

from collections.abc import Mapping
from typing import Any

from multipaxos.instruments.bugs import Bug, find_bug
from multipaxos.instruments.bugs.bug import Model
from multipaxos.instruments.exploration.chain.case import chain_case
from multipaxos.instruments.exploration.engine import explore
from multipaxos.instruments.exploration.result import Exploration
from multipaxos.instruments.exploration.roles.case import role_case
from multipaxos.instruments.lab.run_json import trace_to_json
from multipaxos.instruments.lab.trace_files import add_choices_and_violation
from multipaxos.trace.descriptions.values import pluralize

STATES_MAX = 200_000
"""Exceeds the state space of correct servers. Unlike a time limit, a count is reproducible."""


def explore_bug(bug_name: str, *, states_max: int = STATES_MAX) -> Mapping[str, Any]:
    """
    Explore servers with the bug *bug_name*, or correct ones if it is empty.

    Return the *bounds* of the search, its result in words (*said*), and the shortest *run* that
    breaks an invariant, or None. Raises ValueError for a bug that is unknown or cannot be explored.
    """
    bug = _find_explorable_bug(bug_name) if bug_name else None
    # Model either the whole replicated log, or only the roles of single-decree Paxos.
    needs_log = bug is not None and bug.model is Model.CHAIN
    case = chain_case({}, bug) if needs_log else role_case({}, bug)  # {}: override no bounds.
    result = explore(case.model, states_max=states_max)
    run = None
    if result.violation is not None:
        # Mark the moments at which values were chosen, and the violation.
        events = add_choices_and_violation(case.build_trace(result), result.violation)
        title = f"The shortest failure of {bug_name or 'correct servers'}"
        run = trace_to_json(events, title=title)
    return {"bounds": dict(case.bounds), "said": _describe_result(result), "run": run}


def _find_explorable_bug(bug_name: str) -> Bug:
    bug = find_bug(bug_name)
    if bug.not_explored:
        raise ValueError(f"The explorer cannot find the bug {bug_name}: {bug.not_explored}")
    return bug


def _describe_result(result: Exploration[Any, Any]) -> str:
    if result.violation is not None:
        steps = pluralize(len(result.path), "step")
        _invariant_id, _, invariant = result.violation.name.partition(" ")
        return (
            f"{invariant} breaks after {steps}, and in no shorter "
            f"run. The search visited {result.states:,} states."
        )
    if result.complete:
        return f"No invariant breaks in any of the {result.states:,} reachable states."
    return (
        f"No invariant breaks in the first {result.states:,} states, but there are more. "
        "`multipaxos explore` searches them all."
    )
