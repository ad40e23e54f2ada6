"""Messages are dropped if they would only make a server send links that their receiver has."""

from dataclasses import replace

import pytest
from tests.runtime.fake_sockets import MessengerHarness, envelope_from_a, envelope_to_a
from tests.runtime.test_fragments import open_connection
from tests.runtime.test_peer_tcp import accept_message, read_frames

from composable_paxos import ProposalID
from multipaxos.chain.links import DecidedLink
from multipaxos.chain.messages import Decided, Sync
from multipaxos.runtime.peers import stream_sender
from multipaxos.speed.pipelining import AcceptEarly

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


@pytest.mark.parametrize("proposer, is_delivered", [("B", False), ("C", True)])
def test_an_overtaken_sync_is_dropped_if_it_only_announces_a_decision(proposer, is_delivered):
    """A follower's Sync asks for help, and may be lower than before because it has restarted."""
    server = MessengerHarness(position=("", 9))
    sync = replace(
        envelope_to_a(instance=5), message=Sync(votes_from=0), decided_by=ProposalID(1, proposer)
    )

    server.receive(envelope_to_a(instance=9))
    server.receive(sync)

    assert (sync in server.received) == is_delivered


def test_other_overtaken_messages_are_delivered():
    server = MessengerHarness(position=("", 9))

    server.receive(envelope_to_a(instance=9))
    server.receive(envelope_to_a(instance=5))

    assert [envelope.instance for envelope in server.received] == [9, 5]


class Sender:
    """Server A's connection to B. The kernel takes each message, and delivers it on request."""

    def __init__(self, monkeypatch, **options):
        self._server = MessengerHarness(**options)
        self._connection = open_connection(self._server)
        self._undelivered_sizes = []
        monkeypatch.setattr(
            stream_sender, "count_unacknowledged_bytes", lambda _: sum(self._undelivered_sizes)
        )

    def send(self, *envelopes):
        """Return whether the last of the *envelopes* was sent."""
        for envelope in envelopes:
            self._server.messenger.send(envelope)
            frames = read_frames(self._connection.drain())
            self._undelivered_sizes += map(len, frames)
        return bool(frames)

    def deliver(self, count):
        del self._undelivered_sizes[:count]


@pytest.fixture(params=[False, True], ids=["UDP and TCP", "only TCP"])
def sender(request, monkeypatch):
    return Sender(monkeypatch, tcp_only=request.param)


def catch_up(first, last, *, link_size=2000, instance=20):
    link = accept_message(link_size).value
    links = tuple(DecidedLink(number, link) for number in range(first, last + 1))
    return envelope_from_a(Decided(links=links), instance=instance)


def accept(link, ballot=2):
    message = replace(accept_message(2000), proposal_id=ProposalID(ballot, "A"))
    return envelope_from_a(message, instance=link)


def accept_early(link, *, instance):
    value = replace(accept_message(2000).value, tag=f"tag{link}")
    message = AcceptEarly(link=link, after=f"tag{link - 1}", value=value, members_since=0)
    return envelope_from_a(message, instance=instance)


@pytest.mark.parametrize(
    "first, delivered, is_sent",
    [
        (5, 0, False),
        (8, 0, False),
        (9, 0, True),  # The peer has learned them all.
        (4, 0, True),  # The peer cannot use them yet.
        (5, 1, True),  # The peer has ignored them.
        (7, 1, False),
    ],
)
def test_a_catch_up_is_not_repeated_while_it_is_on_its_way(sender, first, delivered, is_sent):
    assert sender.send(catch_up(5, 6), catch_up(7, 8))
    sender.deliver(delivered)

    assert sender.send(catch_up(first, 10)) == is_sent


@pytest.mark.parametrize(
    "proposed, delivered, is_sent",
    [
        ([5, 6, 7], 0, False),
        ([5, 6, 7], 1, False),  # The Accept of link 6 will tell that link 5 is decided.
        ([5, 6, 7], 2, True),  # The peer has refused them.
        ([6, 7], 0, True),  # Link 5 was a datagram, which may be lost.
        ([5, 7], 0, True),
        ([5, 6], 0, True),  # Nothing else would tell that link 6 is decided.
    ],
)
def test_a_peer_gets_no_catch_up_while_the_proposals_are_on_their_way(
    sender, proposed, delivered, is_sent
):
    assert sender.send(*map(accept, proposed))
    sender.deliver(delivered)

    assert sender.send(catch_up(5, 6)) == is_sent


def test_an_early_proposal_tells_only_the_decision_before_its_senders_link(sender):
    sender.send(accept(5), accept_early(6, instance=5), accept_early(7, instance=6))

    assert not sender.send(catch_up(5, 5))
    assert sender.send(catch_up(6, 6))


@pytest.mark.parametrize("proposal", [accept(5), accept_early(6, instance=5)], ids=["now", "early"])
def test_a_proposal_is_repeated_only_once_it_has_arrived(sender, proposal):
    assert sender.send(proposal)
    assert not sender.send(proposal)

    sender.deliver(1)

    assert sender.send(proposal)


def test_a_new_ballot_is_no_repetition(sender):
    assert sender.send(accept(5, ballot=2), accept(5, ballot=3))


def test_a_proposal_is_repeated_after_the_catch_up_that_makes_it_useful(sender):
    assert sender.send(accept(5), catch_up(3, 4), accept(5))


def test_links_that_wait_in_the_queue_are_on_their_way_too():
    server = MessengerHarness()
    connection = open_connection(server)

    for envelope in accept(5), accept(6), catch_up(5, 5):
        server.messenger.send(envelope)

    assert len(read_frames(connection.drain())) == 2


@pytest.mark.parametrize("tcp_only", [False, True])
def test_a_catch_up_that_exceeds_a_datagram_is_not_repeated_either(tcp_only):
    server = MessengerHarness(tcp_only=tcp_only)
    server.messenger.send(catch_up(1, 4, link_size=60_000))
    connection = server.last_attempt.succeed()
    connection.drain()

    for instance in range(20, 30):  # The peer asks again, while the master moves on.
        server.messenger.send(catch_up(5, 8, link_size=60_000, instance=instance))
    assert len(read_frames(connection.drain())) == 1

    server.messenger.send(catch_up(5, 8, link_size=60_000, instance=30))
    assert len(read_frames(connection.drain())) == 1


def test_links_are_sent_again_while_tcp_may_be_blocked():
    server = MessengerHarness()

    server.messenger.send(catch_up(5, 6))
    server.messenger.send(catch_up(5, 6))

    assert len(server.reactor.sent_datagrams) == 2
