"""Thrift: a proposer asks no more servers to accept than it takes."""

from tests.chain.support import ManualReplica, sent
from tests.strategies.support import current_link_numbers, message_counts

from composable_paxos import LOWEST, Accept, Promise, ProposalID
from multipaxos.chain.effects import Timer
from multipaxos.composition import compose, strategy_names, with_quorums
from multipaxos.instruments.simulation.cluster import SimulatedCluster

THRIFTY = compose(("resolution", "thrifty"))


def accept_receivers_after_promises(server: ManualReplica, *acceptors: str) -> list[str]:
    """Let *acceptors* promise what the server asked for; return whom it asks to accept then."""
    receivers: list[str] = []
    for uid in acceptors:
        promise = Promise(
            acceptor=uid, proposal_id=ProposalID(2, "A"), accepted_id=LOWEST, accepted_value=None
        )
        receivers += [receiver for receiver, _ in sent(server.receive(promise, sender=uid), Accept)]
    return receivers


def test_only_servers_that_promised_get_the_accept() -> None:
    """With this server they are a quorum; only if that is in vain, all are asked."""
    server = ManualReplica(THRIFTY, servers="ABCDE")
    server.start()
    server.write("x")

    assert accept_receivers_after_promises(server, "D", "B") == ["B", "D"]

    repeated = sent(server.timeout(Timer.RETRANSMIT), Accept)
    assert [uid for uid, _ in repeated] == ["B", "C", "D", "E"]


def test_all_get_the_accept_if_too_few_have_promised() -> None:
    """Two promises of five may do, where four acceptances must."""
    server = ManualReplica(with_quorums(THRIFTY, promise_size=2, accept_size=4), servers="ABCDE")
    server.start()
    server.write("x")

    assert accept_receivers_after_promises(server, "B") == ["B", "C", "D", "E"]


def test_every_server_still_learns_the_link() -> None:
    """From those who accepted it, with fewer requests."""
    counts = []
    for extra in ((), ("thrifty",)):
        names = strategy_names(master=False, extra=extra)
        cluster = SimulatedCluster("ABCDE", strategies=names, founded=True)
        cluster.start()
        call = cluster.submit("A", ("SET", "x"))
        assert cluster.run_until(lambda: call.answered, limit_seconds=5.0)  # noqa: B023 - runs now
        cluster.run_for(1.0)
        assert current_link_numbers(cluster) == [2] * 5
        counts.append(message_counts(cluster)["Accept"])

    assert counts == [4, 2]
