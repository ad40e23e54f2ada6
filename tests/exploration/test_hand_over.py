"""Model checking of a hand-over: the transfer of mastership at an operator's request."""

from multipaxos.instruments.exploration.chain.case import chain_case
from multipaxos.instruments.exploration.engine import explore


def test_a_hand_over_never_leaves_two_masters() -> None:
    bounds = {"master": 1, "elected": 1, "handovers": 1, "links": 3, "writes": 0, "firings": 0}

    result = explore(chain_case(bounds).model)

    assert result.complete
    assert result.violation is None
    assert not result.missing
    assert (result.states, result.transitions, result.depth) == (21_976, 116_856, 20)
