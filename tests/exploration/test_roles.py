"""Model checking of single-decree Paxos, with and without injected bugs."""

from collections.abc import Sequence
from dataclasses import replace

import pytest

from composable_paxos import AcceptorState, PaxosInstance, PeerID, Quorums
from multipaxos.instruments.bugs import BUGS, Bug
from multipaxos.instruments.bugs.bug import Model
from multipaxos.instruments.exploration.engine import explore
from multipaxos.instruments.exploration.roles.bounds import BoundsError, RoleBounds
from multipaxos.instruments.exploration.roles.case import role_case
from multipaxos.instruments.exploration.roles.model import RolesModel
from multipaxos.instruments.exploration.state_keys import clone, paxos_instance_key
from multipaxos.instruments.invariants.names import (
    AGREEMENT,
    INVARIANT_NAMES,
    QUORUMS_INTERSECT,
    VALUE_IS_SAFE,
)

ROLE_BUGS = [bug for bug in BUGS.values() if bug.model is Model.ROLES]


class FlexibleQuorums(Quorums):
    """Phase 1 needs all acceptors, and phase 2 needs any one."""

    @classmethod
    def of(cls, acceptors: Sequence[PeerID]) -> "FlexibleQuorums":
        return cls(acceptors=frozenset(acceptors), promise_size=len(acceptors), accept_size=1)


def model_with_bug(
    bug: Bug, bounds: RoleBounds, *, reduced: bool, checked: Sequence[str]
) -> RolesModel:
    return RolesModel(
        bounds,
        roles=bug.roles or PaxosInstance,
        quorums_of=bug.quorums or Quorums.majority,
        checked=checked,
        separate_learners=reduced,
        value_symmetry=reduced,
    )


# -- the correct roles -----------------------------------------------------------------------------


@pytest.mark.parametrize(
    "bounds, counts",
    [
        (RoleBounds(), (126_795, 604_569, 21)),
        (RoleBounds(proposers=1, rounds=2), (15_876, 56_626, 20)),
        (RoleBounds(servers=2), (527, 1_252, 13)),
    ],
    ids=str,
)
def test_no_order_of_events_breaks_the_roles(
    bounds: RoleBounds, counts: tuple[int, int, int]
) -> None:
    result = explore(RolesModel(bounds))

    assert result.violation is None
    assert result.complete
    assert result.missing == ()
    assert (result.states, result.transitions, result.depth) == counts
    assert result.bytes_per_state < 300


def test_parallel_search_gives_the_same_counts() -> None:
    """Each worker numbers local states and messages independently."""
    bounds = RoleBounds(proposers=1, rounds=2)

    result = explore(RolesModel(bounds), jobs=2)

    assert (result.states, result.transitions, result.depth) == (15_876, 56_626, 20)
    assert result.complete
    assert result.missing == ()


def test_parallel_search_finds_an_equally_short_counterexample() -> None:
    bug = BUGS["forgotten-promise"]

    result = explore(role_case({}, bug).model, jobs=2)

    assert result.violation is not None
    assert result.violation.name == AGREEMENT
    assert len(result.path) == 9


def test_flexible_quorums_that_intersect_are_safe() -> None:
    result = explore(RolesModel(RoleBounds(crashes=0), quorums_of=FlexibleQuorums.of))

    assert result.complete
    assert result.violation is None


# -- injected bugs ---------------------------------------------------------------------------------


def test_skipping_phase_one_is_safe_if_the_number_has_one_owner() -> None:
    """Nothing can have been accepted below the first number of the only proposer."""
    bug = BUGS["no-phase-one"]
    bounds = RoleBounds(proposers=1, crashes=0)
    invariants = [name for name in INVARIANT_NAMES if name != VALUE_IS_SAFE]

    result = explore(model_with_bug(bug, bounds, reduced=True, checked=invariants))

    assert result.complete
    assert result.violation is None


def test_quorums_without_a_common_acceptor_are_named() -> None:
    bug = BUGS["half-is-enough"]

    result = explore(
        model_with_bug(bug, RoleBounds(servers=4), reduced=True, checked=[QUORUMS_INTERSECT])
    )

    assert result.violation is not None
    assert result.path == ()
    assert "promises of A and B for a quorum" in result.violation.explanation
    assert "acceptances of C and D for one" in result.violation.explanation


# -- the reductions --------------------------------------------------------------------------------


@pytest.mark.parametrize("bug", [None, *ROLE_BUGS], ids=lambda bug: bug.name if bug else "correct")
def test_reduced_and_unreduced_searches_agree(bug: Bug | None) -> None:
    correct = replace(BUGS["own-value"], roles=None)  # Any bug, without its faulty role classes.
    bounds = RoleBounds(servers=2, crashes=1)

    for checked in (INVARIANT_NAMES, [AGREEMENT]):
        reduced, unreduced = (
            explore(model_with_bug(bug or correct, bounds, reduced=is_reduced, checked=checked))
            for is_reduced in (True, False)
        )

        assert unreduced.states >= reduced.states
        if reduced.violation is None or unreduced.violation is None:
            assert reduced.violation is unreduced.violation is None
            assert reduced.complete
            assert unreduced.complete
            return  # With fewer invariants it would be the same search again.
        assert reduced.violation.name == unreduced.violation.name
        assert len(reduced.path) <= len(unreduced.path)


def test_three_servers_are_safe_without_the_learner_reduction() -> None:
    bounds = RoleBounds(proposers=1)

    result = explore(RolesModel(bounds, separate_learners=False, value_symmetry=False))

    assert result.complete
    assert result.violation is None


# -- cloning and bounds ----------------------------------------------------------------------------


def test_a_copy_shares_nothing_mutable() -> None:
    original = PaxosInstance("A", Quorums.majority("ABC"), AcceptorState())
    before = paxos_instance_key(original)

    copy = clone(original)
    copy.promised_by.add("B")
    copy.prepare()

    assert paxos_instance_key(original) == before
    assert paxos_instance_key(copy) != before


@pytest.mark.parametrize(
    "bounds, error",
    [
        ({"servers": 0}, "servers must be from 1 to 7 here, not 0"),
        ({"servers": 3, "proposers": 4}, "proposers must be from 1 to 3 here, not 4"),
        ({"values": 9}, "values must be from 1 to 6 here, not 9"),
        ({"rounds": 0}, "rounds must be from 1 to 9 here, not 0"),
        ({"crashes": 16}, "crashes must be from 0 to 15 here, not 16"),
    ],
)
def test_impossible_bounds_are_refused_with_a_clear_error(
    bounds: dict[str, int], error: str
) -> None:
    with pytest.raises(BoundsError, match=error):
        RoleBounds(**bounds)
