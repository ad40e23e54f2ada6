"""The "batching" strategy packs queued client requests into one link."""

import pytest
from tests.chain.support import (
    ManualReplica,
    link_with_updates,
    make_request_id,
    read_update,
    write_update,
)
from tests.strategies.support import (
    chosen_link_number,
    cluster_with_master,
    message_counts,
    other_uids,
)

from multipaxos.chain.effects import Timer
from multipaxos.chain.links import NewMaster, Updates
from multipaxos.composition import compose
from multipaxos.speed.batching import DATAGRAM_CHARACTERS, LINK_CHARACTERS_MAX

BATCHING = compose(("batching", "resolution"))
"""A replica class with batching, and with the mixin that drives Paxos rounds."""


def server_with_queued_writes(*values: str) -> ManualReplica:
    """Return a server with link 1 in flight, and a queued write for each of *values*."""
    server = ManualReplica(BATCHING)
    server.start()
    server.write("first", client="first")
    for number, value in enumerate(values):
        server.write(value, client=f"client-{number}")
    return server


def next_batch(server: ManualReplica) -> Updates:
    """Decide the link in flight, and return the value proposed for the next link."""
    server.decide(link_with_updates(write_update("first", client="first")))
    proposed = server.replica.paxos.wish
    assert isinstance(proposed, Updates)
    return proposed


def test_all_queued_updates_go_into_the_next_link() -> None:
    server = server_with_queued_writes("a", "b", "c")

    batch = next_batch(server)

    assert batch == link_with_updates(
        *(write_update(v, client=f"client-{n}") for n, v in enumerate("abc"))
    )


def test_a_lone_update_is_proposed_at_once() -> None:
    server = ManualReplica(BATCHING)
    server.start()

    server.write("x")

    assert server.replica.paxos.wish == link_with_updates(write_update("x"))


def test_a_link_in_flight_takes_no_more_updates() -> None:
    """The value may already be accepted, and a proposal number must have only one value."""
    server = server_with_queued_writes("a")

    assert server.replica.paxos.wish == link_with_updates(write_update("first", client="first"))


def test_updates_that_arrive_together_share_a_link() -> None:
    server = ManualReplica(BATCHING)
    server.start()

    server.replica.propose_updates(
        (make_request_id(1, client), ("SET", client), None) for client in ("ann", "bob")
    )
    server.replica.take_outbox()

    assert server.replica.paxos.wish == link_with_updates(
        write_update("ann", client="ann"), write_update("bob", client="bob")
    )


def test_reads_that_go_through_the_chain_are_batched_too() -> None:
    server = server_with_queued_writes("a")
    server.read(client="reader")

    assert next_batch(server).updates[-1] == read_update()


def test_a_batch_of_small_updates_is_limited_in_size() -> None:
    server = server_with_queued_writes()
    for number in range(DATAGRAM_CHARACTERS // 50):
        update = write_update("x", client=f"client-{number}")
        server.replica.queue[update.request_id] = update

    batch = next_batch(server)

    queued = list(server.replica.queue)
    assert 100 < len(batch.updates) < len(queued)
    assert [update.request_id for update in batch.updates] == queued[: len(batch.updates)]


def test_a_link_is_limited_in_characters() -> None:
    """An Accept should usually fit in one datagram."""
    third = "x" * (DATAGRAM_CHARACTERS // 3)
    server = server_with_queued_writes(third, third, third, third)

    assert len(next_batch(server).updates) == 2


def test_an_oversized_update_gets_its_own_link() -> None:
    server = server_with_queued_writes("x" * (DATAGRAM_CHARACTERS + 1), "small")

    assert len(next_batch(server).updates) == 1


def sizes_of_links(*seconds: float) -> list[int]:
    """Queue 900 writes of 4 KiB, and return the batch sizes if the links take *seconds*."""
    server = server_with_queued_writes(*["x" * 4096] * 900)
    links = [next_batch(server)]
    for link_seconds in seconds:
        server.replica.now += link_seconds
        server.decide(links[-1])
        links.append(server.replica.paxos.wish)
    return [len(link.updates) for link in links]


def test_links_grow_under_load_up_to_a_limit() -> None:
    """With a fixed size, throughput would be one datagram per round trip."""
    batch_size_max = LINK_CHARACTERS_MAX // write_update("x" * 4096).characters

    assert sizes_of_links(0.04, 0.04, 0.04, 0.04) == [11, 44, 176, batch_size_max, batch_size_max]


def test_links_stay_as_small_as_a_slow_network_needs() -> None:
    assert sizes_of_links(0.04, 0.04, 0.5, 0.25) == [11, 44, 176, 88, 88]


@pytest.mark.parametrize("seconds", [2.0, 60.0])
def test_links_start_small_again_after_a_retransmission_or_a_pause(seconds: float) -> None:
    assert sizes_of_links(0.04, 0.04, seconds) == [11, 44, 176, 11]


def test_links_stay_in_a_datagram_where_tcp_would_endanger_the_lease() -> None:
    """A new connection takes several round trips, and a renewal would wait behind it."""
    assert sizes_of_links(0.2, 0.2) == [11, 11, 11]


def test_a_bid_for_mastership_is_not_mixed_with_updates() -> None:
    server = ManualReplica(compose(("master", "batching", "resolution")))
    server.start()
    server.write("first", client="first")
    server.write("a")
    server.timeout(Timer.ELECTION)

    server.decide(link_with_updates(write_update("first", client="first")))

    assert isinstance(server.replica.paxos.wish, NewMaster)
    assert list(server.replica.queue) == [make_request_id()]


@pytest.mark.no_coverage
def test_a_hundred_clients_of_a_master_need_few_links() -> None:
    cluster, master = cluster_with_master()
    cluster.run_for(0.1)
    since = cluster.time.now
    (other, _) = other_uids(cluster, master)

    calls = [cluster.submit(uid, ("SET", "x")) for _ in range(50) for uid in (master, other)]
    cluster.run_for(0.3)

    assert all(call.answered for call in calls)
    assert len({chosen_link_number(call) for call in calls}) < 10
    assert message_counts(cluster, server=master, since=since)["Accept"] < 40
