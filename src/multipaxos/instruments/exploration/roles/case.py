"""Sets up the model checking of single-decree Paxos from command-line options."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from functools import partial
from typing import Any

from composable_paxos import PaxosInstance, Quorums
from multipaxos.instruments.bugs import Bug
from multipaxos.instruments.exploration.result import Exploration, ExplorationCase, ViolationAtStep
from multipaxos.instruments.exploration.roles.bounds import RoleBounds
from multipaxos.instruments.exploration.roles.model import RolesModel
from multipaxos.instruments.exploration.roles.replay import RoleReplay
from multipaxos.instruments.invariants.names import AGREEMENT, INVARIANT_NAMES, VALUE_IS_SAFE
from multipaxos.trace import TraceEvent


def role_case(bounds: Mapping[str, int], bug: Bug | None = None) -> ExplorationCase:
    """
    Return the exploration of proposers, acceptors and learners within *bounds*. Raises BoundsError.

    An injected *bug* supplies defaults for the bounds. If it is known to break agreement, the
    search continues until it does, and the invariants that broke earlier are reported afterwards.
    """
    # Without a crash there is less to search, and most bugs need none.
    defaults = {} if bug is None else {"crashes": 0, **bug.bounds}
    role_bounds = RoleBounds(**{**defaults, **bounds})
    known_counterexamples = () if bug is None else bug.shortest
    can_break_agreement = any(run.breaks == AGREEMENT for run in known_counterexamples)
    checked = (AGREEMENT,) if can_break_agreement else INVARIANT_NAMES
    size_warning = role_bounds.warning if bug is None else ""
    return ExplorationCase(
        model=_build_model(role_bounds, bug, checked),
        title="one link, agreed on by the roles of composable_paxos",
        bounds=asdict(role_bounds),
        warning=size_warning,
        build_trace=partial(_counterexample_trace, role_bounds, bug),
        violations_on_path=partial(_violations_on_path, role_bounds, bug),
    )


def _build_model(bounds: RoleBounds, bug: Bug | None, checked: Sequence[str]) -> RolesModel:
    if bug is None:
        return RolesModel(bounds, checked=checked)
    roles = bug.roles or PaxosInstance
    quorums = bug.quorums or Quorums.majority
    return RolesModel(bounds, roles=roles, quorums_of=quorums, checked=checked)


def _counterexample_trace(
    bounds: RoleBounds, bug: Bug | None, exploration: Exploration[int, Any]
) -> list[TraceEvent]:
    violation = exploration.violation
    bug_name = bug.name if bug else None
    broken_invariant = violation.name if violation else None
    metadata = {"model": "roles", **asdict(bounds), "bug": bug_name, "broken": broken_invariant}
    checked = INVARIANT_NAMES if violation is None else (violation.name,)
    model = _build_model(bounds, bug, checked)
    replay = RoleReplay(model, metadata)
    replay.replay(exploration.path)
    if violation is not None:
        final_state = _states_on_path(model, exploration.path)[-1]
        # Add the events in which learners wrongly declare a value chosen.
        replay.trace_wrong_resolutions(model.verdict(final_state).wrong_resolutions)
    return replay.trace.events


def _violations_on_path(
    bounds: RoleBounds, bug: Bug | None, exploration: Exploration[int, Any]
) -> list[ViolationAtStep]:
    """Return each invariant that breaks on the path, where it breaks first."""
    violations = []
    for name in INVARIANT_NAMES:
        model = _build_model(bounds, bug, (name,))
        states = _states_on_path(model, exploration.path)
        for step, state in enumerate(states):
            violation = model.violation(state)
            # VALUE_IS_SAFE: no other value can be chosen by a lower proposal. If that held when the
            # Accept was sent, the fault is a broken promise.
            if violation and (
                name != VALUE_IS_SAFE or model.has_new_accept(states[step - 1], state)
            ):
                violations.append(ViolationAtStep(step=step, violation=violation))
                break
    return sorted(violations, key=lambda item: item.step)


def _states_on_path(model: RolesModel, path: Sequence[Any]) -> list[int]:
    """Return the states of *model* along *path*, which another copy of it found."""
    (state,) = model.initial()
    states = [state]
    for event in path:
        state = next(after for action, after in model.successors(state) if action == event)
        states.append(state)
    return states
