"""Tests of the thrifty strategy: a proposer sends its Accept only to a quorum."""

from tests.chain.support import ManualReplica, sent_messages
from tests.strategies.support import current_link_numbers, message_counts

from composable_paxos import LOWEST, Accept, Promise, ProposalID
from multipaxos.chain.effects import Timer
from multipaxos.composition import compose, strategy_names, with_quorums
from multipaxos.instruments.simulation.cluster import SimulatedCluster

# "resolution" is the mixin that drives Paxos rounds to a decision.
THRIFTY = compose(("resolution", "thrifty"))


def accept_receivers_after_promises(server: ManualReplica, *acceptors: str) -> list[str]:
    """Deliver promises from *acceptors*, and return the receivers of the resulting Accepts."""
    receivers: list[str] = []
    for uid in acceptors:
        # LOWEST means that the acceptor has accepted nothing.
        promise = Promise(
            acceptor=uid, proposal_id=ProposalID(2, "A"), accepted_id=LOWEST, accepted_value=None
        )
        receivers += [
            receiver for receiver, _ in sent_messages(server.receive(promise, sender=uid), Accept)
        ]
    return receivers


def test_only_servers_that_promised_get_the_accept() -> None:
    server = ManualReplica(THRIFTY, servers="ABCDE")
    server.start()
    server.write("x")

    assert accept_receivers_after_promises(server, "D", "B") == ["B", "D"]

    repeated = sent_messages(server.timeout(Timer.RETRANSMIT), Accept)
    assert [uid for uid, _ in repeated] == ["B", "C", "D", "E"]


def test_all_get_the_accept_if_too_few_have_promised() -> None:
    """With flexible quorums, phase 2 can need more servers than phase 1."""
    server = ManualReplica(with_quorums(THRIFTY, promise_size=2, accept_size=4), servers="ABCDE")
    server.start()
    server.write("x")

    assert accept_receivers_after_promises(server, "B") == ["B", "C", "D", "E"]


def test_every_server_still_learns_the_link() -> None:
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
