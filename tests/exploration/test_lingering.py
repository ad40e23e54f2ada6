"""A write that lingers at an explored master, whose timer may fire at any moment or never."""

from multipaxos.composition import NEEDLESS_IN_EXPLORATION, compose, strategy_names
from multipaxos.instruments.exploration.chain.bounds import ChainBounds
from multipaxos.instruments.exploration.chain.model import ChainModel
from multipaxos.instruments.exploration.engine import explore


def test_lingering_is_safe_in_every_order_of_events() -> None:
    """The write may come from either server, and leases may run out while it waits."""
    strategies = strategy_names(master=True, without=NEEDLESS_IN_EXPLORATION)
    patient = "tests.simulation.machines:PatientBids"
    bounds = ChainBounds(state=patient, master=True, elected=1, writes=1, firings=1)

    found = explore(ChainModel(bounds, compose(strategies)))

    assert (found.complete, found.violation, found.missing) == (True, None, ())
    assert (found.states, found.transitions, found.depth) == (77_248, 337_156, 20)
