"""
The "flexible-quorums" strategy bootstraps with Flexible Paxos.

Two acceptances decide a link, and all servers but one must promise. A quorum size of 0 means a
majority.
"""

import pytest
from tests.strategies.support import current_link_numbers

from multipaxos.chain.links import Chosen
from multipaxos.composition import compose, strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster

STRATEGY_NAMES = strategy_names(master=False, extra=("flexible-quorums",))


@pytest.mark.parametrize(
    "servers, sizes", [("A", (0, 0)), ("ABC", (0, 0)), ("ABCD", (3, 2)), ("ABCDE", (4, 2))]
)
@pytest.mark.parametrize("founded", [True, False])
def test_the_first_link_sets_the_quorum_sizes(
    servers: str, sizes: tuple[int, int], founded: bool
) -> None:
    cluster = SimulatedCluster(tuple(servers), strategies=STRATEGY_NAMES, founded=founded)
    cluster.start()
    cluster.run_for(3.0)

    for server in cluster.live():
        config = server.replica.snapshot.charter
        assert config is not None
        assert (config.rules.promise_size, config.rules.accept_size) == sizes


def test_servers_without_the_strategy_use_the_chains_quorum_sizes() -> None:
    cluster = SimulatedCluster("ABCDE", strategies=STRATEGY_NAMES, founded=True)
    cluster.replica_class = compose(strategy_names(master=False))
    cluster.start()

    assert {server.replica.quorums.accept_size for server in cluster.live()} == {2}


def test_changed_quorum_sizes_take_effect() -> None:
    cluster = SimulatedCluster("ABCDE", strategies=STRATEGY_NAMES, founded=True)
    cluster.start()
    for last_change_link, rule in enumerate(("accept_size", "promise_size")):
        command = ("MULTIPAXOS", "RULES", "SET", str(last_change_link), rule, "0")
        call = cluster.submit("A", command)
        assert cluster.run_until(lambda: call.answered, limit_seconds=5.0)  # noqa: B023 - runs now
        assert isinstance(call.outcome, Chosen)
        assert call.outcome.result is True
    cluster.run_for(1.0)

    assert {server.replica.quorums.accept_size for server in cluster.live()} == {3}
    assert {server.replica.quorums.promise_size for server in cluster.live()} == {3}
    assert len(set(current_link_numbers(cluster))) == 1
