"""
Model checking of a master that delays a write, in order to batch it with the next write.

PatientBids is a test state machine whose BID commands all allow this delay. Strategies are the
mixins that make up a server; NOT_EXPLORED lists those that the model checker omits by default. The
bounds limit a run: *firings* counts timeouts, and *elected* starts it with a master. A result's
*missing* lists the expected situations that no run reached.
"""

from multipaxos.composition import NOT_EXPLORED, compose, strategy_names
from multipaxos.instruments.exploration.chain.bounds import ChainBounds
from multipaxos.instruments.exploration.chain.model import ChainModel
from multipaxos.instruments.exploration.engine import explore


def test_delaying_a_write_for_batching_is_safe_in_every_order_of_events() -> None:
    strategies = strategy_names(master=True, without=NOT_EXPLORED)
    machine_name = "tests.simulation.machines:PatientBids"
    bounds = ChainBounds(state=machine_name, master=True, elected=1, writes=1, firings=1)

    result = explore(ChainModel(bounds, compose(strategies)))

    assert (result.complete, result.violation, result.missing) == (True, None, ())
    assert (result.states, result.transitions, result.depth) == (77_248, 337_156, 20)
