"""A write that lingers at an explored master, whose timer may fire at any moment or never."""

from multipaxos.composition import NOT_EXPLORED, compose, strategy_names
from multipaxos.instruments.exploration.chain.bounds import ChainBounds
from multipaxos.instruments.exploration.chain.model import ChainModel
from multipaxos.instruments.exploration.engine import explore


def test_delaying_a_write_for_batching_is_safe_in_every_order_of_events() -> None:
    """The write may come from either server, and leases may run out while it waits."""
    strategies = strategy_names(master=True, without=NOT_EXPLORED)
    machine_name = "tests.simulation.machines:PatientBids"
    bounds = ChainBounds(state=machine_name, master=True, elected=1, writes=1, firings=1)

    result = explore(ChainModel(bounds, compose(strategies)))

    assert (result.complete, result.violation, result.missing) == (True, None, ())
    assert (result.states, result.transitions, result.depth) == (77_248, 337_156, 20)
