"""Comparison: a server whose state differs from that of the others finds it out."""

from dataclasses import replace

import pytest
from tests.chain.support import (
    CHARTER,
    MASTER_B,
    Hand,
    events,
    link_of,
    sent,
    stored,
    timers,
    write,
)
from tests.strategies.support import PLAIN, traced

from multipaxos.chain.effects import Outbox, Timer
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import Snapshot
from multipaxos.chain.messages import Sync
from multipaxos.composition import compose
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.strategies.comparison import Comparison, differing_peers

COMPARING = compose(("comparison",))
KNOWN = Snapshot(charter=CHARTER)


def server() -> Hand:
    """Return a server that has applied link 1."""
    hand = Hand(COMPARING, state=stored(snapshot=KNOWN))
    hand.start()
    hand.decide(link_of(write("x")))
    return hand


def tell(hand: Hand, sender: str, instance: int, digest: int) -> Outbox:
    """Let *sender* say what its state's digest is before *instance*."""
    return hand.receive(Sync(votes_from=0, digest=(instance, digest)), sender=sender)


def told(hand: Hand) -> tuple[int, int]:
    """Return the server's own digest, with its link."""
    return hand.value.instance, hand.value.snapshot.digest


def test_a_server_sends_its_digest_periodically() -> None:
    """Only if there is news."""
    hand = server()

    first, second = hand.timeout(Timer.COMPARE), hand.timeout(Timer.COMPARE)

    message = Sync(votes_from=0, digest=told(hand))
    assert sent(first) == [("B", message), ("C", message)]
    assert sent(second) == []
    assert timers(first) == timers(second) == {Timer.COMPARE: hand.settings.compare_seconds}


def test_under_a_master_digests_are_sent_at_rest_too() -> None:
    """No renewal is a link, and a restart may have replayed the links to another state."""
    hand = Hand(COMPARING, state=stored(snapshot=replace(KNOWN, master=MASTER_B)))
    hand.start()

    outboxes = hand.timeout(Timer.COMPARE), hand.timeout(Timer.COMPARE)

    message = Sync(votes_from=0, digest=told(hand))
    assert [sent(outbox) for outbox in outboxes] == [[("B", message), ("C", message)]] * 2


def test_equal_digests_cause_nothing() -> None:
    """Nor are those of links that this server does not know, or knows no more."""
    hand = server()
    instance, digest = told(hand)

    assert tell(hand, "B", instance, digest) == Outbox()
    assert tell(hand, "B", instance + 1, 7) == Outbox()
    assert tell(hand, "B", 0, 7) == Outbox()


def test_a_server_that_differs_from_one_peer_tells_all() -> None:
    """One of the two is wrong; a third one shows which."""
    hand = server()
    instance, _ = told(hand)

    outbox = tell(hand, "B", instance, 7)

    (event,) = events(outbox, EventKind.DIFFERS)
    assert event.text == "the state after link 1 differs from that of B"
    assert [receiver for receiver, _ in sent(outbox)] == ["B", "C"]
    assert outbox.halt is None
    assert differing_peers(hand.value) == ("B",)
    assert sent(tell(hand, "B", instance, 7)) == []


@pytest.mark.parametrize("other, halts", [(7, True), (8, False)], ids=["alike", "apart"])
def test_a_server_that_differs_from_a_quorum_halts(other: int, halts: bool) -> None:
    """As long as its members agree with each other."""
    hand = server()
    instance, _ = told(hand)
    tell(hand, "B", instance, 7)

    outbox = tell(hand, "C", instance, other)

    assert (outbox.halt is not None) == halts
    if outbox.halt is not None:
        assert outbox.halt.startswith("The state after link 1 differs from that of B, C, though")


def test_a_catch_up_resets_the_digests() -> None:
    """Those before it belong to other links."""
    hand = Hand(compose(("comparison", "sync")), state=stored(snapshot=KNOWN))
    hand.decide(link_of(write("x")))
    hand.catch_up(9, replace(KNOWN, digest=5))

    assert tell(hand, "B", 2, 7) == Outbox()
    assert events(tell(hand, "B", 9, 7), EventKind.DIFFERS) != []


def test_a_chain_without_members_has_no_digests() -> None:
    """Its servers may be of an older version, and refuse what they do not know."""
    hand = Hand(COMPARING)
    hand.start()
    hand.decide(link_of(write("x")))

    assert sent(hand.timeout(Timer.COMPARE)) == []


def test_a_server_whose_memory_is_faulty_stops_within_seconds() -> None:
    """The others go on."""
    cluster = SimulatedCluster(strategies=PLAIN, founded=True, tolerant=True)
    cluster.start()
    cluster.submit("A", ("SET", "x"))
    cluster.run_for(1.0)
    replica = cluster.servers["B"].replica
    assert isinstance(replica, Comparison)
    replica.snapshot = replace(replica.snapshot, value="y", digest=1)
    cluster.submit("A", ("SET", "z"))
    cluster.run_for(5.0)

    (halted,) = traced(cluster, "halted")
    assert halted.server == "B"
    assert "differs from that of A, C" in str(halted.fields["reason"])
