"""Where a server's messages go, and whom it hears, when its files and the chain disagree."""

from dataclasses import replace
from typing import Any

import pytest
from tests.chain.support import CHAIN, CHARTER, FOUNDING
from tests.runtime.sockets import B_ADDRESS, Server, from_a, to_a
from tests.runtime.test_stream import framed

from multipaxos.chain.messages import Envelope, IAmAt, Sync, WhereAreYou
from multipaxos.machines.charter import Member
from multipaxos.runtime.codec import decode_envelope, encode_envelope
from multipaxos.runtime.node import status
from multipaxos.runtime.peers.address_book import STRANGERS_MAX
from multipaxos.runtime.peers.arrivals import Refusal
from multipaxos.runtime.peers.resolver import SocketAddress

ELSEWHERE = ("10.0.0.9", 7109)


def member(position: tuple[str, int] = (CHAIN, 5), **options: Any) -> Server:
    """Return the messenger of A, which is at *position*."""
    return Server(position=position, **options)


def move_b(server: Server, *, birth: str = "new", peer: str = "10.0.0.9:7109") -> None:
    """Let the chain say that B is elsewhere."""
    b = Member(uid="B", birth=birth, peer=peer, client="10.0.0.9:7009")
    server.messenger.follow(replace(CHARTER, members=(CHARTER.members[0], b)))


def sync(**fields: Any) -> Envelope:
    """Return a message of B, at the same link as A unless *fields* differ."""
    return to_a(Sync(votes_from=0), **{"chain_id": CHAIN, "instance": 5, **fields})


def reached(server: Server, uid: str = "B") -> list[SocketAddress]:
    """Return where a message to *uid* goes."""
    server.reactor.written.clear()
    server.messenger.send(replace(from_a(), receiver=uid))
    return [address for _, address in server.reactor.written]


def answer(server: Server, first: Envelope) -> Envelope:
    """Return the answer of the sender of *first* to the newest question of *server*."""
    question = decode_envelope(server.reactor.written[-1][0]).message
    assert isinstance(question, WhereAreYou)
    at = IAmAt(
        asked_in=question.birth,
        birth="its-birth",
        newborn=False,
        may_have_voted_on=first.instance,
        founders=(),
        founding=FOUNDING,
    )
    return replace(first, message=at)


# ------------------------------------------------------------------ the chain and the configuration


def test_an_expected_member_is_reached_only_at_its_address_in_the_chain() -> None:
    """The removed server of that name may still run at the configured one."""
    server = member()
    server.arrive(sync())

    move_b(server, birth="")
    server.arrive(sync())
    server.arrive(sync(chain_id=""), ELSEWHERE)

    assert server.messenger.refused == {Refusal.WRONG_ADDRESS: 1}
    assert server.received == [sync(), sync(chain_id="")]
    assert reached(server) == [ELSEWHERE]


def test_newer_address_in_the_chain_replaces_the_older() -> None:
    """The first one was mistyped."""
    server = member()
    move_b(server, birth="", peer="10.0.0.9:7190")

    move_b(server, birth="")

    assert reached(server) == [ELSEWHERE]


@pytest.mark.parametrize("address, client", [(ELSEWHERE, 7009), (B_ADDRESS, 7002)])
def test_both_addresses_are_tried_until_one_answers(address: SocketAddress, client: int) -> None:
    """An operator may have moved the server with its state, and edited the files."""
    server = member()
    move_b(server)
    assert reached(server) == [ELSEWHERE, B_ADDRESS]

    server.arrive(sync(), address)

    assert reached(server) == [address]
    b = Member(uid="B", birth="new", peer="10.0.0.9:7109", client="10.0.0.9:7009")
    book = server.messenger.address_book
    told = status.addresses(replace(CHARTER, members=(b,)), server.config, book.address_of)["B"]
    assert told.client is not None
    assert told.client.port == client


def test_empty_server_at_the_old_address_does_not_take_the_members_place() -> None:
    """The replaced machine was started again, without state."""
    server = member()
    move_b(server)
    server.arrive(sync(), ELSEWHERE)

    server.arrive(sync(chain_id="", instance=0))

    assert server.messenger.refused == {Refusal.WRONG_ADDRESS: 1}
    assert reached(server) == [ELSEWHERE]


# ---------------------------------------------------------------------------------------- strangers


@pytest.mark.parametrize(
    "position, first",
    [
        ((CHAIN, 5), sync(sender="D", instance=9)),
        ((CHAIN, 5), sync(instance=9)),
        (("", 0), sync(sender="D")),
        (("", 0), sync()),
        (("chain-2", 5), sync(sender="D")),
    ],
    ids=["added while away", "moved while away", "disk lost", "disk lost, moved", "founded anew"],
)
def test_an_unknown_sender_is_accepted_after_it_answers_a_probe(
    position: tuple[str, int], first: Envelope
) -> None:
    """One stray datagram changes nothing."""
    server = member(position)

    server.arrive(first, ELSEWHERE)
    assert server.received == []
    server.arrive(answer(server, first), ELSEWHERE)
    server.arrive(first, ELSEWHERE)

    assert server.received[-1] == first
    assert ELSEWHERE in reached(server, first.sender)


@pytest.mark.parametrize(
    "first",
    [sync(), sync(chain_id="chain-2", instance=9), sync(sender="D", chain_id="")],
    ids=["not ahead", "known name on another chain", "no chain"],
)
def test_an_unknown_sender_without_newer_links_is_not_probed(first: Envelope) -> None:
    """It has to be added first."""
    server = member()

    server.arrive(first, ELSEWHERE)

    assert (server.received, server.reactor.written) == ([], [])


def test_stranger_must_answer_from_each_address() -> None:
    """Its name proves nothing."""
    server, first = member(), sync(sender="D", instance=9)
    server.arrive(first, ELSEWHERE)
    server.arrive(answer(server, first), ELSEWHERE)

    server.arrive(first, ("10.0.0.8", 1))

    assert first not in server.received


def test_a_peer_that_seems_to_have_moved_is_asked_at_both_addresses() -> None:
    """Even if all its messages so far came from the old one."""
    server = member()
    server.arrive(sync())

    server.arrive(sync(instance=9), ELSEWHERE)

    assert reached(server) == [B_ADDRESS, ELSEWHERE]


def test_stranger_on_a_stream_is_answered_at_the_port_that_it_names() -> None:
    """A connection's own port is of no use."""
    server = member(tcp_only=True)
    connection = server.port.connect(ELSEWHERE[0])
    assert connection is not None
    greeting = replace(sync(sender="D"), message=WhereAreYou(birth=f"born.mark.{7109:04x}"))

    connection.arrive(framed(encode_envelope(greeting)))

    assert [attempt.where for attempt in server.reactor.attempts] == [ELSEWHERE]


def test_the_number_of_unknown_senders_is_bounded() -> None:
    """Stray traffic cannot fill the memory."""
    server = member()

    for number in range(STRANGERS_MAX + 5):
        server.arrive(sync(sender=f"X{number}"), ELSEWHERE)

    assert len(server.reactor.written) == STRANGERS_MAX
