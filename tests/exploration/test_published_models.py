"""Our model checker finds as many states as TLC and Stateright do in their Paxos models."""

import pytest
from tests.exploration.lamport import LamportPaxos, LamportVoting
from tests.exploration.stateright import StaterightPaxos

from multipaxos.instruments.exploration.engine import explore


@pytest.mark.parametrize("jobs", [1, 2])
def test_lamports_paxos_with_two_ballots(jobs: int) -> None:
    """3 acceptors, 2 values, ballots 0 and 1: TLC finds 3,921 distinct states, at depth 17."""
    result = explore(LamportPaxos(ballots=2), jobs=jobs)

    assert (result.states, result.depth) == (3_921, 17)
    assert result.complete
    assert result.violation is None


def test_lamports_paxos_with_three_ballots() -> None:
    result = explore(LamportPaxos(ballots=3))

    assert (result.states, result.depth) == (185_369, 25)
    assert result.complete
    assert result.violation is None
    assert result.bytes_per_state < 300


def test_lamports_voting() -> None:
    result = explore(LamportVoting(ballots=3))

    assert result.states == 6_752
    assert result.complete
    assert result.violation is None


@pytest.mark.parametrize("clients, states", [(1, 265), (2, 16_668)])
def test_staterights_single_decree_paxos(clients: int, states: int) -> None:
    result = explore(StaterightPaxos(clients=clients))

    assert result.states == states
    assert result.complete
    assert result.violation is None
    assert result.missing == ()
