"""The "courtesy" strategy keeps optimized servers compatible with textbook peers."""

import pytest
from tests.chain.support import (
    FIRST_PROPOSAL_OF_B,
    ManualReplica,
    link_with_updates,
    sent_messages,
    write_update,
)
from tests.strategies.support import chosen_link_number, message_counts

from composable_paxos import Accept, Accepted, ProposalID
from multipaxos.chain.messages import Envelope
from multipaxos.chain.settings import Settings
from multipaxos.composition import NON_TEXTBOOK_GROUP, compose, strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.servers.server import ReplicaSpec
from multipaxos.speed.hooks import SpeedHooks

OPTIMIZED_REPLICA = compose(strategy_names(master=True))
TEXTBOOK_REPLICA = compose(strategy_names(master=False, without=(NON_TEXTBOOK_GROUP,)))
TEXTBOOK_MASTER = compose(strategy_names(master=True, without=(NON_TEXTBOOK_GROUP,)))
X = link_with_updates(write_update("x"))
B2 = ProposalID(2, "B")


def receive_accepted(
    server: ManualReplica, accepted: Accepted, decided_by: ProposalID | None
) -> None:
    """Deliver *accepted*, with the proposal id that decided the previous link."""
    server.replica.receive(
        Envelope(
            cluster="test",
            chain_id=server.replica.chain_id,
            instance=1,
            sender=accepted.acceptor,
            receiver="A",
            message=accepted,
            decided_by=decided_by,
        )
    )
    server.replica.take_outbox()


def test_a_newly_detected_textbook_peer_gets_the_acceptance_that_it_missed() -> None:
    """Without the acceptance, the peer's clients would wait for the next link."""
    server = ManualReplica(compose(("courtesy", "brevity")))
    server.start()
    server.receive(Accept(proposal_id=B2, value=X))
    full_acceptance = Accepted(acceptor="C", proposal_id=ProposalID(2, "A"), value=X)

    first, second = (server.receive(full_acceptance, sender="C") for _ in range(2))

    assert sent_messages(first) == [("C", Accepted(acceptor="A", proposal_id=B2, value=X))]
    assert sent_messages(second) == []


@pytest.mark.parametrize(
    "receivers, value, decided_by",
    [
        (["B", "C"], X, None),  # a textbook server
        (["B"], None, None),  # an optimized server that has just started
        (["B"], X, B2),  # an optimized server that itself sends full acceptances
    ],
)
def test_a_textbook_peer_gets_full_acceptances(
    receivers: list[str], value: object, decided_by: ProposalID | None
) -> None:
    server = ManualReplica(compose(("courtesy", "brevity")))
    server.start()
    receive_accepted(
        server, Accepted(acceptor="C", proposal_id=FIRST_PROPOSAL_OF_B, value=value), decided_by
    )

    outbox = server.receive(Accept(proposal_id=B2, value=X))

    assert [uid for uid, _ in sent_messages(outbox)] == receivers
    if "C" in receivers:
        assert ("C", Accepted(acceptor="A", proposal_id=B2, value=X)) in sent_messages(outbox)


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize("textbook_uids", ["C", "BC", "A", "AB"])
def test_textbook_and_optimized_servers_work_together(textbook_uids: str) -> None:
    settings = Settings(clock_rate_error=0.01)  # The writes then fall between two renewals.
    replica_specs = {
        uid: ReplicaSpec(TEXTBOOK_MASTER if uid == "A" else TEXTBOOK_REPLICA, settings)
        for uid in textbook_uids
    }
    cluster = SimulatedCluster(
        replica_class=OPTIMIZED_REPLICA,
        equipment=replica_specs,
        settings=settings,
        founded=True,
        seed=4,
    )
    cluster.start()
    assert cluster.run_until(lambda: bool(cluster.trusting()), limit_seconds=5.0)
    cluster.run_for(1.0)
    since = cluster.time.now

    calls = []
    for number in range(60):
        calls.append(cluster.submit("ABC"[number % 3], ("SET", str(number))))
        assert cluster.run_until(lambda: calls[-1].answered, limit_seconds=0.1), number

    assert len({chosen_link_number(call) for call in calls}) == 60
    assert message_counts(cluster, since=since)["Prepare"] <= 6
    assert message_counts(cluster, since=since)["CatchUp"] <= 6


def test_optimized_servers_count_a_textbook_proposers_votes_themselves() -> None:
    """
    A textbook proposer announces no decision, and two votes out of five are no quorum.

    Without the other votes, servers would learn each link from a snapshot, which cannot answer the
    reads in that link.
    """
    replica_specs = {"A": ReplicaSpec(TEXTBOOK_REPLICA, Settings())}
    cluster = SimulatedCluster(
        "ABCDE",
        replica_class=compose(("courtesy", "brevity", "sync")),
        equipment=replica_specs,
        founded=True,
    )
    cluster.start()
    cluster.submit("A", ("SET", "so they know how it speaks"))
    cluster.run_for(10.0)
    since = cluster.time.now

    calls = []
    for number in range(10):
        calls.append(cluster.submit("A", ("SET", str(number))))
        cluster.run_for(0.1)

    assert [chosen_link_number(call) for call in calls] == [*range(2, 12)]
    assert message_counts(cluster, since=since)["CatchUp"] <= 6


@pytest.mark.parametrize(
    "strategies",
    [
        strategy_names(master=True, without=["master", "courtesy"]),
        strategy_names(master=False, extra=["brevity"]),
    ],
    ids=["left out", "not asked for"],
)
def test_the_brevity_strategy_always_enables_the_courtesy_strategy(
    strategies: tuple[str, ...],
) -> None:
    """A proposer without brevity could not otherwise count the votes of these servers."""
    replica_specs = {"A": ReplicaSpec(TEXTBOOK_REPLICA, Settings())}
    cluster = SimulatedCluster(
        "ABCDE", strategies=strategies, equipment=replica_specs, founded=True
    )
    cluster.start()
    cluster.run_for(1.0)

    call = cluster.submit("A", ("SET", "x"))

    assert cluster.run_until(lambda: call.answered, limit_seconds=2.0)


def test_no_peer_counts_as_textbook_by_default() -> None:
    server = ManualReplica(SpeedHooks)

    assert isinstance(server.replica, SpeedHooks)
    assert not server.replica.speaks_plainly("B")
