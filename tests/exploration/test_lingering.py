"""Model checking of a master that delays a write, in order to batch it with the next write."""

from multipaxos.composition import NOT_EXPLORED, compose, strategy_names
from multipaxos.instruments.exploration.chain.bounds import ChainBounds
from multipaxos.instruments.exploration.chain.model import ChainModel
from multipaxos.instruments.exploration.engine import explore


def test_delaying_a_write_for_batching_is_safe_in_every_order_of_events() -> None:
    strategies = strategy_names(master=True, without=NOT_EXPLORED)
    machine_name = "tests.simulation.machines:PatientBids"
    bounds = ChainBounds(
        state=machine_name,
        master=True,
        elected=1,  # A master is already elected at the start.
        writes=1,
        firings=1,  # The number of timeouts in a run.
    )

    result = explore(ChainModel(bounds, compose(strategies)))

    unreached_coverage_goals = result.missing
    assert (result.complete, result.violation, unreached_coverage_goals) == (True, None, ())
    assert (result.states, result.transitions, result.depth) == (77_248, 337_156, 20)
