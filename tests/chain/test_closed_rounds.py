"""Tests a single event in which a server starts a Paxos round and then learns that link's value."""

from tests.strategies.support import STRATEGIES_WITHOUT_MASTER

from composable_paxos import Prepare
from multipaxos.chain.links import Nothing, RequestID
from multipaxos.instruments.simulation.cluster import SimulatedCluster


def test_no_prepare_is_sent_without_its_senders_own_promise() -> None:
    """The promise for the decided link is never saved, so its Prepare must not be sent."""
    cluster = SimulatedCluster(
        ("A", "B", "C"), seed=0, strategies=STRATEGIES_WITHOUT_MASTER, founded=True
    )
    cluster.start()
    cluster.run_for(2)
    replica = cluster.servers["A"].replica

    replica.propose_update(RequestID("client", 1), ("SET", "x"))
    replica.learn_link(Nothing())
    replica.propose_next()
    sent = replica.take_outbox().send

    prepared_links = {
        envelope.instance for envelope in sent if isinstance(envelope.message, Prepare)
    }
    assert prepared_links == {replica.instance}
