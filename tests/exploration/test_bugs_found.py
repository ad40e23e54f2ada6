"""The model checker finds each injectable bug, and finds no violation without the bug."""

from functools import cache

import pytest
from tests.exploration.counterexamples import case_for_bug, find_counterexample

from composable_paxos import PaxosInstance, Quorums
from multipaxos.composition import NOT_EXPLORED, compose, strategy_names
from multipaxos.instruments.bugs import BUGS, Bug, Counterexample, Model
from multipaxos.instruments.exploration.chain.bounds import ChainBounds
from multipaxos.instruments.exploration.chain.model import ChainModel
from multipaxos.instruments.exploration.engine import explore
from multipaxos.instruments.exploration.roles.bounds import RoleBounds
from multipaxos.instruments.exploration.roles.model import RolesModel
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.trace import check_trace

ROLE_BUGS = [
    pytest.param(bug, disaster, id=f"{bug.name}-{disaster.breaks.split()[0]}")
    for bug in BUGS.values()
    if bug.model is Model.ROLES
    for disaster in bug.shortest
]
CHAIN_BUGS = [
    pytest.param(bug, disaster, id=bug.name)
    for bug in BUGS.values()
    if bug.model is Model.CHAIN
    for disaster in bug.shortest
]


@pytest.mark.parametrize("bug, disaster", ROLE_BUGS)
def test_the_shortest_counterexample_of_a_role_bug_is_found(
    bug: Bug, disaster: Counterexample
) -> None:
    result = find_counterexample(bug.name)
    assert result.violation is not None
    if result.violation.name != disaster.breaks:
        result = explore(
            RolesModel(
                RoleBounds(**{"crashes": 0, **bug.bounds}),
                roles=bug.roles or PaxosInstance,
                quorums_of=bug.quorums or Quorums.majority,
                checked=(disaster.breaks,),
            )
        )

    assert result.violation is not None
    assert result.violation.name == disaster.breaks
    assert (len(result.path), result.states) == (disaster.steps, disaster.states)


@pytest.mark.parametrize("bounds", [{"servers": 4}, {"servers": 5}, {"rounds": 2}], ids=str)
def test_the_correct_roles_pass_within_each_bugs_bounds(bounds: dict[str, int]) -> None:
    """test_roles.py searches the bounds of the remaining bugs exhaustively."""
    result = explore(RolesModel(RoleBounds(crashes=0, **bounds)), states_max=10_000)

    assert result.violation is None


@pytest.mark.release
@pytest.mark.parametrize("bug, disaster", CHAIN_BUGS)
def test_the_shortest_counterexample_of_a_chain_bug_is_found(
    bug: Bug, disaster: Counterexample
) -> None:
    result = find_counterexample(bug.name)

    assert result.violation is not None
    assert result.violation.name == disaster.breaks
    assert (len(result.path), result.states) == (disaster.steps, disaster.states)
    # `unexplored` names the strategies that would hide this bug.
    without = (*NOT_EXPLORED, *bug.unexplored)
    strategies = strategy_names(master=bug.master, without=without)
    bounds = ChainBounds(**{"master": bug.master, **bug.bounds})  # type: ignore[arg-type]
    assert violation_without_bug(strategies, bounds) is None


@pytest.mark.release
@pytest.mark.parametrize("bug", [bug.name for bug in BUGS.values() if "sessions" in bug.bounds])
def test_a_session_counterexample_is_replayed_to_its_end(bug: str) -> None:
    """The trace includes the wrong link, even if choosing it is what breaks the invariant."""
    result = find_counterexample(bug)

    events = case_for_bug(bug).build_trace(result)

    check_trace(events)
    assert result.violation is not None
    chosen = [event.fields["instance"] for event in events if event.kind == "chosen"]
    assert chosen[-1] == result.violation.link


@cache
def violation_without_bug(
    strategies: tuple[str, ...], bounds: ChainBounds
) -> InvariantViolation | None:
    """Return any violation by correct servers in a short search. Several bugs share bounds."""
    return explore(ChainModel(bounds, compose(strategies)), states_max=1_000).violation
