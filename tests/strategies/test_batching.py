"""Batching: a link takes all that waits, in order, up to a bound."""

import pytest
from tests.chain.support import Hand, link_of, read, request, write
from tests.strategies.support import link_of_call, messages, others, running_with_master

from multipaxos.chain.effects import Timer
from multipaxos.chain.links import NewMaster, Updates
from multipaxos.composition import compose
from multipaxos.speed.batching import DATAGRAM_CHARACTERS, LINK_CHARACTERS_MAX

BATCHING = compose(("batching", "resolution"))


def waiting(*values: str) -> Hand:
    """Return a server whose link 1 is under way, and at which a client for each value waits."""
    hand = Hand(BATCHING)
    hand.start()
    hand.write("first", client="first")
    for number, value in enumerate(values):
        hand.write(value, client=f"client-{number}")
    return hand


def batch_of(hand: Hand) -> Updates:
    """Decide the link under way, and return what is proposed for the next."""
    hand.decide(link_of(write("first", client="first")))
    wish = hand.value.paxos.wish
    assert isinstance(wish, Updates)
    return wish


def test_all_queued_updates_go_into_the_next_link() -> None:
    """The oldest first: whoever asked earlier is not applied later."""
    hand = waiting("a", "b", "c")

    batch = batch_of(hand)

    assert batch == link_of(*(write(v, client=f"client-{n}") for n, v in enumerate("abc")))


def test_a_lone_update_is_proposed_at_once() -> None:
    """Where nothing is under way, what comes in is proposed at once, alone."""
    hand = Hand(BATCHING)
    hand.start()

    hand.write("x")

    assert hand.value.paxos.wish == link_of(write("x"))


def test_a_link_in_flight_takes_no_more_updates() -> None:
    """Its value may be accepted somewhere: a number stands for one value."""
    hand = waiting("a")

    assert hand.value.paxos.wish == link_of(write("first", client="first"))


def test_updates_that_arrive_together_share_a_link() -> None:
    """Also where nothing was under way."""
    hand = Hand(BATCHING)
    hand.start()

    hand.value.propose_updates(
        (request(1, client), ("SET", client), None) for client in ("ann", "bob")
    )
    hand.value.take_outbox()

    assert hand.value.paxos.wish == link_of(write("ann", client="ann"), write("bob", client="bob"))


def test_reads_that_go_through_the_chain_share_it_as_well() -> None:
    """They are applied in their place."""
    hand = waiting("a")
    hand.read(client="reader")

    assert batch_of(hand).updates[-1] == read()


def test_short_updates_are_bounded_as_well() -> None:
    """Each counts for what it takes on the wire; the rest goes into the link after it."""
    hand = waiting()
    for number in range(DATAGRAM_CHARACTERS // 50):
        update = write("x", client=f"client-{number}")
        hand.value.queue[update.request_id] = update

    batch = batch_of(hand)

    queued = list(hand.value.queue)
    assert 100 < len(batch.updates) < len(queued)
    assert [update.request_id for update in batch.updates] == queued[: len(batch.updates)]


def test_a_link_is_limited_in_characters() -> None:
    """So that a request to accept mostly is one datagram."""
    third = "x" * (DATAGRAM_CHARACTERS // 3)
    hand = waiting(third, third, third, third)

    assert len(batch_of(hand).updates) == 2


def test_an_oversized_update_gets_its_own_link() -> None:
    """It must get through; whoever waits behind it comes next."""
    hand = waiting("x" * (DATAGRAM_CHARACTERS + 1), "small")

    assert len(batch_of(hand).updates) == 1


def sizes_of_links(*seconds: float) -> list[int]:
    """Return how many of 900 waiting values of 4 KiB go into links that take so many *seconds*."""
    hand = waiting(*["x" * 4096] * 900)
    links = [batch_of(hand)]
    for took in seconds:
        hand.value.now += took
        hand.decide(links[-1])
        links.append(hand.value.paxos.wish)
    return [len(link.updates) for link in links]


def test_links_grow_under_load_up_to_a_limit() -> None:
    """Otherwise a cluster writes one datagram in a round trip."""
    most = LINK_CHARACTERS_MAX // write("x" * 4096).characters

    assert sizes_of_links(0.04, 0.04, 0.04, 0.04) == [11, 44, 176, most, most]


def test_links_stay_as_small_as_a_slow_network_needs() -> None:
    """A link that took twice its time is followed by one of half its size."""
    assert sizes_of_links(0.04, 0.04, 0.5, 0.25) == [11, 44, 176, 88, 88]


@pytest.mark.parametrize("seconds", [2.0, 60.0])
def test_links_start_small_again_after_a_retransmission_or_a_pause(seconds: float) -> None:
    """What the network carried before says nothing about now."""
    assert sizes_of_links(0.04, 0.04, seconds) == [11, 44, 176, 11]


def test_links_stay_in_a_datagram_where_tcp_would_endanger_the_lease() -> None:
    """A new connection takes several round trips, and a renewal would wait behind it."""
    assert sizes_of_links(0.2, 0.2) == [11, 11, 11]


def test_a_bid_for_mastership_is_not_mixed_with_updates() -> None:
    """Another strategy's link stays what it is."""
    hand = Hand(compose(("master", "batching", "resolution")))
    hand.start()
    hand.write("first", client="first")
    hand.write("a")
    hand.timeout(Timer.ELECTION)

    hand.decide(link_of(write("first", client="first")))

    assert isinstance(hand.value.paxos.wish, NewMaster)
    assert list(hand.value.queue) == [request()]


@pytest.mark.uncounted
def test_a_hundred_clients_of_a_master_need_few_links() -> None:
    """While one link is under way the next one fills; every update is in one of them."""
    cluster, master = running_with_master()
    cluster.run_for(0.1)
    since = cluster.time.now
    (other, _) = others(cluster, master)

    calls = [cluster.submit(uid, ("SET", "x")) for _ in range(50) for uid in (master, other)]
    cluster.run_for(0.3)

    assert all(call.answered for call in calls)
    assert len({link_of_call(call) for call in calls}) < 10
    assert messages(cluster, server=master, since=since)["Accept"] < 40
