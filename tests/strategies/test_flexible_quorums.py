"""Flexible quorums: two acceptances decide, and all servers but one must promise."""

import pytest
from tests.strategies.support import instances

from multipaxos.chain.links import Chosen
from multipaxos.composition import compose, strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster

NAMES = strategy_names(master=False, extra=("flexible-quorums",))


@pytest.mark.parametrize(
    "servers, sizes", [("A", (0, 0)), ("ABC", (0, 0)), ("ABCD", (3, 2)), ("ABCDE", (4, 2))]
)
@pytest.mark.parametrize("founded", [True, False])
def test_the_first_link_sets_the_sizes(servers: str, sizes: tuple[int, int], founded: bool) -> None:
    """They are rules of the chain; 0 stands for majorities."""
    cluster = SimulatedCluster(tuple(servers), strategies=NAMES, founded=founded)
    cluster.start()
    cluster.run_for(3.0)

    for server in cluster.live():
        charter = server.replica.snapshot.charter
        assert charter is not None
        assert (charter.rules.promise_size, charter.rules.accept_size) == sizes


def test_servers_without_the_strategy_keep_the_rule() -> None:
    """The chain tells them: all count alike, whoever founded it."""
    cluster = SimulatedCluster("ABCDE", strategies=NAMES, founded=True)
    cluster.replica_class = compose(strategy_names(master=False))
    cluster.start()

    assert {server.replica.quorums.accept_size for server in cluster.live()} == {2}


def test_changed_quorum_sizes_take_effect() -> None:
    """As multipaxos rules changes it: 0 makes it a majority."""
    cluster = SimulatedCluster("ABCDE", strategies=NAMES, founded=True)
    cluster.start()
    for since, rule in enumerate(("accept_size", "promise_size")):
        command = ("MULTIPAXOS", "RULES", "SET", str(since), rule, "0")
        call = cluster.submit("A", command)
        assert cluster.run_until(lambda: call.answered, limit_seconds=5.0)  # noqa: B023 - runs now
        assert isinstance(call.outcome, Chosen)
        assert call.outcome.result is True
    cluster.run_for(1.0)

    assert {server.replica.quorums.accept_size for server in cluster.live()} == {3}
    assert {server.replica.quorums.promise_size for server in cluster.live()} == {3}
    assert len(set(instances(cluster))) == 1
