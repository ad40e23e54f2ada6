"""
Tests of which peer addresses a server uses and accepts when its sources disagree.

An unknown sender must first answer a probe.
"""

from dataclasses import replace
from typing import Any

import pytest
from tests.chain.support import CHAIN_ID, CLUSTER_CONFIG, LINK_0_WITHOUT_SETTINGS
from tests.runtime.fake_sockets import B_ADDRESS, MessengerHarness, envelope_from_a, envelope_to_a
from tests.runtime.test_peer_tcp import framed

from multipaxos.chain.messages import Envelope, IAmAt, Sync, WhereAreYou
from multipaxos.machines.charter import Member
from multipaxos.runtime.codec import decode_envelope, encode_envelope
from multipaxos.runtime.node.health import status
from multipaxos.runtime.peers.address_book import UNKNOWN_PEERS_MAX
from multipaxos.runtime.peers.receiving import DropReason
from multipaxos.runtime.peers.resolver import SocketAddress

NEW_ADDRESS = ("10.0.0.9", 7109)


def server_at(position: tuple[str, int] = (CHAIN_ID, 5), **options: Any) -> MessengerHarness:
    """Return the messenger of A, which is at *position*."""
    return MessengerHarness(position=position, **options)


def move_b(server: MessengerHarness, *, birth: str = "new", peer: str = "10.0.0.9:7109") -> None:
    """Give B a new address in the chain's membership."""
    b = Member(uid="B", birth=birth, peer=peer, client="10.0.0.9:7009")
    server.messenger.update_members(replace(CLUSTER_CONFIG, members=(CLUSTER_CONFIG.members[0], b)))


def sync_from_b(**fields: Any) -> Envelope:
    """Return a position report from B, by default at the same link as A."""
    # `votes_from` is the first link on which the sender may vote.
    return envelope_to_a(Sync(votes_from=0), **{"chain_id": CHAIN_ID, "instance": 5, **fields})


def destinations(server: MessengerHarness, uid: str = "B") -> list[SocketAddress]:
    """Return where a message to *uid* goes."""
    server.reactor.sent_datagrams.clear()
    server.messenger.send(replace(envelope_from_a(), receiver=uid))
    return [address for _, address in server.reactor.sent_datagrams]


def probe_reply(server: MessengerHarness, first: Envelope) -> Envelope:
    """Return the reply that the sender of *first* would give to the latest probe of *server*."""
    probe = decode_envelope(server.reactor.sent_datagrams[-1][0]).message
    assert isinstance(probe, WhereAreYou)
    reply = IAmAt(
        asked_in=probe.birth,  # Echoes the probe, to identify what is answered.
        birth="its-birth",
        newborn=False,
        may_have_voted_on=first.instance,
        founders=(),
        founding=LINK_0_WITHOUT_SETTINGS,
    )
    return replace(first, message=reply)


# ------------------------------------------------------------------ the chain and the configuration


def test_a_pending_member_is_reached_only_at_its_address_in_the_chain() -> None:
    """A removed server with the same name may still run at the configured address."""
    server = server_at()
    server.receive(sync_from_b())

    move_b(server, birth="")
    server.receive(sync_from_b())
    server.receive(sync_from_b(chain_id=""), NEW_ADDRESS)

    assert server.messenger.refused == {DropReason.WRONG_ADDRESS: 1}
    assert server.received == [sync_from_b(), sync_from_b(chain_id="")]
    assert destinations(server) == [NEW_ADDRESS]


def test_newer_address_in_the_chain_replaces_the_older() -> None:
    server = server_at()
    move_b(server, birth="", peer="10.0.0.9:7190")

    move_b(server, birth="")

    assert destinations(server) == [NEW_ADDRESS]


@pytest.mark.parametrize("address, client", [(NEW_ADDRESS, 7009), (B_ADDRESS, 7002)])
def test_both_addresses_are_tried_until_one_answers(address: SocketAddress, client: int) -> None:
    """An operator may have moved the server with its state, and edited the files."""
    server = server_at()
    move_b(server)
    assert destinations(server) == [NEW_ADDRESS, B_ADDRESS]

    server.receive(sync_from_b(), address)

    assert destinations(server) == [address]
    b = Member(uid="B", birth="new", peer="10.0.0.9:7109", client="10.0.0.9:7009")
    book = server.messenger.address_book
    addresses = status.addresses(
        replace(CLUSTER_CONFIG, members=(b,)), server.config, book.address_of
    )["B"]
    assert addresses.client is not None
    assert addresses.client.port == client


def test_empty_server_at_the_old_address_does_not_take_the_members_place() -> None:
    """The replaced machine was started again, without state."""
    server = server_at()
    move_b(server)
    server.receive(sync_from_b(), NEW_ADDRESS)

    server.receive(sync_from_b(chain_id="", instance=0))

    assert server.messenger.refused == {DropReason.WRONG_ADDRESS: 1}
    assert destinations(server) == [NEW_ADDRESS]


# ------------------------------------------------------------------------------------ unknown peers


@pytest.mark.parametrize(
    "position, first",
    [
        ((CHAIN_ID, 5), sync_from_b(sender="D", instance=9)),
        ((CHAIN_ID, 5), sync_from_b(instance=9)),
        (("", 0), sync_from_b(sender="D")),
        (("", 0), sync_from_b()),
        (("chain-2", 5), sync_from_b(sender="D")),
    ],
    ids=["added while away", "moved while away", "disk lost", "disk lost, moved", "founded anew"],
)
def test_an_unknown_sender_is_accepted_after_it_answers_a_probe(
    position: tuple[str, int], first: Envelope
) -> None:
    server = server_at(position)

    server.receive(first, NEW_ADDRESS)
    assert server.received == []
    server.receive(probe_reply(server, first), NEW_ADDRESS)
    server.receive(first, NEW_ADDRESS)

    assert server.received[-1] == first
    assert NEW_ADDRESS in destinations(server, first.sender)


@pytest.mark.parametrize(
    "first",
    [
        sync_from_b(),
        sync_from_b(chain_id="chain-2", instance=9),
        sync_from_b(sender="D", chain_id=""),
    ],
    ids=["not ahead", "known name on another chain", "no chain"],
)
def test_an_unknown_sender_without_newer_links_is_not_probed(first: Envelope) -> None:
    server = server_at()

    server.receive(first, NEW_ADDRESS)

    assert (server.received, server.reactor.sent_datagrams) == ([], [])


def test_an_unknown_peer_must_answer_a_probe_from_each_address() -> None:
    server = server_at()
    first = sync_from_b(sender="D", instance=9)
    server.receive(first, NEW_ADDRESS)
    server.receive(probe_reply(server, first), NEW_ADDRESS)

    server.receive(first, ("10.0.0.8", 1))

    assert first not in server.received


def test_a_peer_that_seems_to_have_moved_is_probed_at_both_addresses() -> None:
    server = server_at()
    server.receive(sync_from_b())

    server.receive(sync_from_b(instance=9), NEW_ADDRESS)

    assert destinations(server) == [B_ADDRESS, NEW_ADDRESS]


def test_an_unknown_peer_on_tcp_is_answered_at_the_port_that_it_names() -> None:
    """A TCP connection's source port is ephemeral, so a probe carries the listening port."""
    server = server_at(tcp_only=True)
    connection = server.port.connect(NEW_ADDRESS[0])
    assert connection is not None
    # A probe's `birth` field ends with a nonce and the port in hexadecimal.
    probe = replace(sync_from_b(sender="D"), message=WhereAreYou(birth=f"born.mark.{7109:04x}"))

    connection.receive(framed(encode_envelope(probe)))

    assert [attempt.address for attempt in server.reactor.attempts] == [NEW_ADDRESS]


def test_the_number_of_unknown_senders_is_bounded() -> None:
    server = server_at()

    for number in range(UNKNOWN_PEERS_MAX + 5):
        server.receive(sync_from_b(sender=f"X{number}"), NEW_ADDRESS)

    assert len(server.reactor.sent_datagrams) == UNKNOWN_PEERS_MAX
