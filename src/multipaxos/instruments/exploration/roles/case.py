"""Builds an exploration of the roles from a command's options."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from functools import partial
from typing import Any

from composable_paxos import PaxosInstance, Quorums
from multipaxos.instruments.bugs import Bug
from multipaxos.instruments.exploration.result import Broken, Case, Exploration
from multipaxos.instruments.exploration.roles.bounds import RoleBounds
from multipaxos.instruments.exploration.roles.model import RolesModel
from multipaxos.instruments.exploration.roles.replay import RoleReplay
from multipaxos.instruments.invariants.names import AGREEMENT, NAMES, VALUE_IS_SAFE
from multipaxos.trace import TraceEvent


def role_case(bounds: Mapping[str, int], bug: Bug | None = None) -> Case:
    """
    Return the exploration of the roles within *bounds*. Raises BoundsError.

    A *bug* supplies defaults for the bounds. If two chosen values are known to be in reach, the
    search continues until then, and the invariants that broke earlier are reported afterwards.
    """
    # Without a crash there is less to search, and most bugs need none.
    usual = {} if bug is None else {"crashes": 0, **bug.bounds}
    whole = RoleBounds(**{**usual, **bounds})
    is_in_reach = bug is not None and any(run.breaks == AGREEMENT for run in bug.shortest)
    checked = (AGREEMENT,) if is_in_reach else NAMES
    return Case(
        model=_model(whole, bug, checked),
        title="one link, agreed on by the roles of composable_paxos",
        bounds=asdict(whole),
        warning=whole.warning if bug is None else "",
        tell=partial(_tell, whole, bug),
        on_the_way=partial(_on_the_way, whole, bug),
    )


def _model(bounds: RoleBounds, bug: Bug | None, checked: Sequence[str]) -> RolesModel:
    roles = (bug and bug.roles) or PaxosInstance
    quorums = (bug and bug.quorums) or Quorums.majority
    return RolesModel(bounds, roles=roles, quorums_of=quorums, checked=checked)


def _tell(bounds: RoleBounds, bug: Bug | None, found: Exploration[int, Any]) -> list[TraceEvent]:
    """Return the trace of the path that was *found*."""
    violation = found.violation
    about = {
        "model": "roles",
        **asdict(bounds),
        "bug": bug and bug.name,
        "broken": violation and violation.name,
    }
    model = _model(bounds, bug, NAMES if violation is None else (violation.name,))
    replay = RoleReplay(model, about)
    replay.play(found.path)
    if violation is not None:
        replay.lead_astray(model.verdict(_walk(model, found.path)[-1]).beliefs)
    return replay.trace.events


def _on_the_way(bounds: RoleBounds, bug: Bug | None, found: Exploration[int, Any]) -> list[Broken]:
    """Return each invariant that breaks on the path, where it breaks first."""
    broken = []
    for name in NAMES:
        model = _model(bounds, bug, (name,))
        states = _walk(model, found.path)
        for step, state in enumerate(states):
            violation = model.violation(state)
            # If the value was safe when it was sent, the fault is a broken promise.
            if violation and (
                name != VALUE_IS_SAFE or model.is_request_new(states[step - 1], state)
            ):
                broken.append(Broken(step=step, violation=violation))
                break
    return sorted(broken, key=lambda each: each.step)


def _walk(model: RolesModel, path: Sequence[Any]) -> list[int]:
    """Return the states of *model* along *path*, which another copy of it found."""
    (state,) = model.initial()
    states = [state]
    for event in path:
        states.append(next(after for each, after in model.successors(states[-1]) if each == event))
    return states
