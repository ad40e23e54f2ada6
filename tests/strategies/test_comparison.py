"""The "comparison" strategy detects diverged states by their digests."""

from dataclasses import replace

import pytest
from tests.chain.support import (
    CLUSTER_CONFIG,
    LINK_ELECTING_B,
    ManualReplica,
    events,
    link_with_updates,
    sent_messages,
    stored_state,
    timer_changes,
    write_update,
)
from tests.strategies.support import STRATEGIES_WITHOUT_MASTER, trace_events

from multipaxos.chain.effects import Outbox, Timer
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import DecidedLink, Snapshot
from multipaxos.chain.messages import Decided, Sync
from multipaxos.composition import compose
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.strategies.comparison import OFFER_HELD, Comparison, differing_peers

COMPARING = compose(("comparison",))
SNAPSHOT_WITH_MEMBERS = Snapshot(charter=CLUSTER_CONFIG)


def started_server() -> ManualReplica:
    """Return a server that has applied link 1."""
    server = ManualReplica(COMPARING, state=stored_state(snapshot=SNAPSHOT_WITH_MEMBERS))
    server.start()
    server.decide(link_with_updates(write_update("x")))
    return server


def receive_digest(server: ManualReplica, sender: str, instance: int, digest: int) -> Outbox:
    """Deliver the digest of the state that *sender* had before link *instance*."""
    # Sync is a position report. `votes_from` is the first link on which its sender may vote.
    return server.receive(Sync(votes_from=0, digest=(instance, digest)), sender=sender)


def link_and_digest(server: ManualReplica) -> tuple[int, int]:
    return server.replica.instance, server.replica.snapshot.digest


def test_a_server_sends_its_digest_periodically() -> None:
    server = started_server()

    first = server.timeout(Timer.COMPARE)
    second = server.timeout(Timer.COMPARE)

    message = Sync(votes_from=0, digest=link_and_digest(server))
    assert sent_messages(first) == [("B", message), ("C", message)]
    assert sent_messages(second) == []
    assert (
        timer_changes(first)
        == timer_changes(second)
        == {Timer.COMPARE: server.settings.compare_seconds}
    )


def test_under_a_master_digests_are_sent_when_idle_too() -> None:
    """Lease renewals add no links, and a restart may have replayed the log to a different state."""
    server = ManualReplica(
        COMPARING,
        state=stored_state(snapshot=replace(SNAPSHOT_WITH_MEMBERS, master=LINK_ELECTING_B)),
    )
    server.start()

    outboxes = server.timeout(Timer.COMPARE), server.timeout(Timer.COMPARE)

    message = Sync(votes_from=0, digest=link_and_digest(server))
    assert [sent_messages(outbox) for outbox in outboxes] == [[("B", message), ("C", message)]] * 2


def test_equal_digests_cause_nothing() -> None:
    server = started_server()
    instance, digest = link_and_digest(server)

    assert receive_digest(server, "B", instance, digest) == Outbox()
    assert receive_digest(server, "B", instance + 1, 7) == Outbox()
    assert receive_digest(server, "B", 0, 7) == Outbox()


def test_a_server_that_differs_from_one_peer_broadcasts_its_digest() -> None:
    """A third server is needed to show which of the two is wrong."""
    server = started_server()
    instance, _ = link_and_digest(server)

    outbox = receive_digest(server, "B", instance, 7)

    (event,) = events(outbox, EventKind.DIFFERS)
    assert event.text == "the state after link 1 differs from that of B"
    assert [receiver for receiver, _ in sent_messages(outbox)] == ["B", "C"]
    assert outbox.halt is None
    assert differing_peers(server.replica) == ("B",)
    assert sent_messages(receive_digest(server, "B", instance, 7)) == []


@pytest.mark.parametrize("digest_of_c, halts", [(7, True), (8, False)], ids=["alike", "apart"])
def test_a_server_that_differs_from_a_quorum_halts(digest_of_c: int, halts: bool) -> None:
    server = started_server()
    instance, _ = link_and_digest(server)
    receive_digest(server, "B", instance, 7)

    outbox = receive_digest(server, "C", instance, digest_of_c)

    assert (outbox.halt is not None) == halts
    if outbox.halt is not None:
        assert outbox.halt.startswith("The state after link 1 differs from that of B, C. ")
        assert "an old copy of a disk" in outbox.halt
        assert "First copy this server's files" in outbox.halt


def test_a_catch_up_resets_the_digests() -> None:
    # "sync" is the catch-up strategy.
    server = ManualReplica(
        compose(("comparison", "sync")), state=stored_state(snapshot=SNAPSHOT_WITH_MEMBERS)
    )
    server.decide(link_with_updates(write_update("x")))
    server.catch_up(9, replace(SNAPSHOT_WITH_MEMBERS, digest=5))

    assert receive_digest(server, "B", 2, 7) == Outbox()
    assert events(receive_digest(server, "B", 9, 7), EventKind.DIFFERS) != []


def server_with_held_links() -> ManualReplica:
    """Return a restarted server with data, to which B has offered the next link."""
    snapshot = replace(SNAPSHOT_WITH_MEMBERS, digest=5)
    server = ManualReplica(compose(("comparison", "sync")), state=stored_state(snapshot=snapshot))
    server.start()
    offer = Decided(links=(DecidedLink(1, link_with_updates(write_update("x"))),))
    outbox = server.receive(offer, sender="B", instance=2)
    assert sent_messages(outbox) == [(uid, Sync(votes_from=0, digest=(1, 5))) for uid in "BC"]
    return server


def test_only_a_peer_that_is_ahead_confirms_a_digest() -> None:
    server = server_with_held_links()

    receive_digest(server, "C", 1, 5)
    assert server.replica.instance == 1

    server.receive(Sync(votes_from=0, digest=(1, 5)), sender="B", instance=2)
    assert server.replica.instance == 2


@pytest.mark.parametrize("is_confirmed", [False, True])
def test_one_contradiction_halts_unless_another_peer_confirms(is_confirmed: bool) -> None:
    server = server_with_held_links()
    server.receive(Sync(votes_from=0, digest=(1, 7)), sender="C", instance=2)

    if is_confirmed:
        outbox = server.receive(Sync(votes_from=0, digest=(1, 5)), sender="B", instance=2)
    else:
        outbox = server.timeout(OFFER_HELD)

    assert (outbox.halt is None, server.replica.instance) == (is_confirmed, 1 + is_confirmed)


def test_a_server_that_one_peer_contradicts_neither_halts_nor_takes_its_offers() -> None:
    server = server_with_held_links()
    offer = Decided(links=(DecidedLink(1, link_with_updates(write_update("x"))),))
    server.receive(Sync(votes_from=0, digest=(1, 7)), sender="B", instance=2)

    assert server.timeout(OFFER_HELD).halt is None
    server.receive(offer, sender="B", instance=2)
    server.receive(Sync(votes_from=0, digest=(1, 5)), sender="C", instance=2)
    assert server.replica.instance == 1

    server.receive(offer, sender="C", instance=2)
    assert server.replica.instance == 2


def test_a_confirmation_without_an_offer_changes_nothing() -> None:
    server = started_server()
    instance, digest = link_and_digest(server)

    message = Sync(votes_from=0, digest=(instance, digest))

    assert server.receive(message, sender="B", instance=instance + 1) == Outbox()


def test_an_offer_is_taken_if_no_peer_has_the_digest() -> None:
    server = server_with_held_links()

    outbox = server.timeout(OFFER_HELD)

    assert (outbox.halt, server.replica.instance) == (None, 2)


def test_a_chain_without_members_has_no_digests() -> None:
    """Such a chain may have servers of an older release, which reject unknown fields."""
    server = ManualReplica(COMPARING)
    server.start()
    server.decide(link_with_updates(write_update("x")))

    assert sent_messages(server.timeout(Timer.COMPARE)) == []


def test_a_server_whose_memory_is_faulty_stops_within_seconds() -> None:
    # A tolerant cluster records invariant violations instead of raising them.
    cluster = SimulatedCluster(strategies=STRATEGIES_WITHOUT_MASTER, founded=True, tolerant=True)
    cluster.start()
    cluster.submit("A", ("SET", "x"))
    cluster.run_for(1.0)
    replica = cluster.servers["B"].replica
    assert isinstance(replica, Comparison)
    replica.snapshot = replace(replica.snapshot, value="y", digest=1)
    cluster.submit("A", ("SET", "z"))
    cluster.run_for(5.0)

    (halted,) = trace_events(cluster, "halted")
    assert halted.server == "B"
    assert "differs from that of A, C" in str(halted.fields["reason"])
