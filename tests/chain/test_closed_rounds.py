"""One event may begin a round and close its link."""

from tests.strategies.support import WITHOUT_MASTER

from composable_paxos import Prepare
from multipaxos.chain.links import Nothing, RequestID
from multipaxos.instruments.simulation.cluster import SimulatedCluster


def test_no_prepare_is_sent_without_its_senders_own_promise() -> None:
    """The closed link's Prepare stays here: its promise is never saved (SavedBeforeSent, I8)."""
    cluster = SimulatedCluster(("A", "B", "C"), seed=0, strategies=WITHOUT_MASTER, founded=True)
    cluster.start()
    cluster.run_for(2)
    replica = cluster.servers["A"].replica

    replica.propose_update(RequestID("client", 1), ("SET", "x"))
    replica.learn_link(Nothing())
    replica.propose_next()
    sent = replica.take_outbox().send

    assert {envelope.instance for envelope in sent if isinstance(envelope.message, Prepare)} == {
        replica.instance
    }
