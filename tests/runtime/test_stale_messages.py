"""Messages are dropped if they would only make a server send links that their receiver has."""

import pytest
from tests.runtime.fake_sockets import MessengerHarness, envelope_from_a, envelope_to_a
from tests.runtime.test_fragments import open_connection
from tests.runtime.test_peer_tcp import accept_message, read_frames

from multipaxos.chain.links import DecidedLink
from multipaxos.chain.messages import Decided
from multipaxos.runtime.peers.frames import ACK_BYTE

ACCEPT_FOR_LINK_5 = envelope_to_a(accept_message(10, proposer="B"), instance=5)


@pytest.mark.parametrize(
    "senders_link, own_link, seconds_later, is_delivered",
    [
        (9, 9, 0, False),
        (5, 9, 0, True),  # The sender really is behind.
        (9, 5, 0, True),  # This server still needs the value.
        (9, 9, 3, True),  # The sender may have restarted at an earlier link.
    ],
)
def test_an_accept_is_dropped_only_if_both_servers_are_beyond_it(
    senders_link, own_link, seconds_later, is_delivered
):
    server = MessengerHarness(position=("", own_link))
    server.receive(envelope_to_a(instance=senders_link))
    server.reactor.advance(seconds_later)

    server.receive(ACCEPT_FOR_LINK_5)

    assert (ACCEPT_FOR_LINK_5 in server.received) == is_delivered


def test_other_overtaken_messages_are_delivered():
    server = MessengerHarness(position=("", 9))

    server.receive(envelope_to_a(instance=9))
    server.receive(envelope_to_a(instance=5))

    assert [envelope.instance for envelope in server.received] == [9, 5]


def catch_up(first, last):
    links = (DecidedLink(number, accept_message(2000).value) for number in range(first, last + 1))
    return envelope_from_a(Decided(links=tuple(links)), instance=20)


@pytest.mark.parametrize(
    "first, seconds_later, is_sent",
    [
        (5, 0, False),
        (8, 0, False),
        (9, 0, True),  # The peer has learned them all.
        (4, 0, True),  # The peer cannot use them yet.
        (5, 5, True),
    ],
)
def test_links_that_a_connection_carries_are_not_sent_again(first, seconds_later, is_sent):
    server = MessengerHarness()
    connection = open_connection(server)
    server.messenger.send(catch_up(5, 6))
    server.messenger.send(catch_up(7, 8))
    assert len(read_frames(connection.drain())) == 2
    server.reactor.advance(seconds_later)
    connection.receive(ACK_BYTE)

    server.messenger.send(catch_up(first, 10))

    assert len(read_frames(connection.drain())) == is_sent


def test_links_are_not_sent_again_if_all_messages_go_by_tcp():
    server = MessengerHarness(tcp_only=True)
    connection = open_connection(server)
    server.messenger.send(catch_up(5, 6))
    assert len(read_frames(connection.drain())) == 1

    server.messenger.send(catch_up(5, 6))

    assert not connection.drain()


def test_links_are_sent_again_while_tcp_may_be_blocked():
    server = MessengerHarness()

    server.messenger.send(catch_up(5, 6))
    server.messenger.send(catch_up(5, 6))

    assert len(server.reactor.sent_datagrams) == 2
