"""Tests how servers exchange messages over UDP: receiving, sending, listening and DNS lookups."""

import errno
import os
import socket
from dataclasses import replace
from queue import Queue
from threading import current_thread
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from tests.runtime.fake_sockets import (
    B_ADDRESS,
    FakeReactor,
    MessengerHarness,
    envelope_from_a,
    envelope_to_a,
)
from twisted.internet.error import CannotListenError

from composable_paxos import LOWEST, Accept, Accepted, Nack, Prepare, Promise, ProposalID
from multipaxos.chain.links import Nothing
from multipaxos.chain.messages import CURRENT_RELEASE, Envelope, Sync, WhereAreYou
from multipaxos.configuration.config import Address, Config, ServerConfig, built_in_config
from multipaxos.machines.charter import Charter, Member, Rules
from multipaxos.runtime.codec import MalformedDatagramError, encode_envelope
from multipaxos.runtime.codec.envelopes import Encoder
from multipaxos.runtime.peers.encryption import ENCRYPTED_PREFIX
from multipaxos.runtime.peers.frames import DATAGRAM_BYTES_MAX
from multipaxos.runtime.peers.messenger import READ_BATCH_MAX, PeerMessenger
from multipaxos.runtime.peers.receiving import DropReason
from multipaxos.runtime.peers.removal_notices import REMOVAL_NOTICE_PREFIX
from multipaxos.runtime.peers.resolver import (
    REFRESH_SECONDS_MIN,
    RESOLVE_SECONDS,
    look_up,
    run_in_thread,
)
from multipaxos.runtime.ports import NotStartedError

PROPOSAL_2A = ProposalID(2, "A")
PROPOSAL_2B = ProposalID(2, "B")


# ------------------------------------------------------------------------------------------ arrival


@pytest.mark.parametrize(
    "message",
    [
        Sync(votes_from=0),  # The sender may vote from link 0 on.
        Prepare(proposal_id=PROPOSAL_2B),
        Accept(proposal_id=PROPOSAL_2B, value=Nothing()),  # Proposes a no-op.
        Promise(acceptor="B", proposal_id=PROPOSAL_2A, accepted_id=LOWEST, accepted_value=None),
        Accepted(acceptor="B", proposal_id=PROPOSAL_2A, value=Nothing()),
        Nack(acceptor="B", proposal_id=PROPOSAL_2A, promised_id=PROPOSAL_2B),
    ],
)
def test_a_valid_message_is_delivered(message: Any) -> None:
    server = MessengerHarness()

    server.receive(envelope_to_a(message))

    assert server.received == [envelope_to_a(message)]
    assert server.dropped == []


def test_only_a_valid_message_marks_a_peer_as_responsive() -> None:
    """A peer's first message and its probes are also passed to ``on_peer_status``."""
    now = [1.0]
    status_messages = list[Envelope]()
    messenger = PeerMessenger(
        built_in_config(),
        "A",
        print,  # The callback for received messages.
        print,  # The callback for dropped messages.
        on_peer_status=status_messages.append,
        now=lambda: now[0],
    )
    messenger.listen(FakeReactor())
    probe = envelope_to_a(WhereAreYou(birth="4f1c", release=CURRENT_RELEASE))

    for envelope in (envelope_to_a(), envelope_to_a(), probe, envelope_to_a(cluster="test")):
        messenger.receive([(encode_envelope(envelope), B_ADDRESS)])
        now[0] += 1

    assert (status_messages, messenger.last_heard) == ([envelope_to_a(), probe], {"B": 3.0})


@pytest.mark.parametrize(
    "envelope, address, drop_reason, expected_text",
    [
        (
            envelope_to_a(cluster="test"),
            B_ADDRESS,
            DropReason.OTHER_CLUSTER,
            "a message from another cluster, test",
        ),
        (
            envelope_to_a(receiver="C"),
            B_ADDRESS,
            DropReason.OTHER_RECEIVER,
            "a message to C, not A",
        ),
        (
            envelope_to_a(sender="X"),
            B_ADDRESS,
            DropReason.UNKNOWN_SENDER,
            "X is not another server",
        ),
        (
            envelope_to_a(sender="A"),
            ("127.0.0.1", 7101),
            DropReason.UNKNOWN_SENDER,
            "A is not another server",
        ),
        (
            envelope_to_a(),
            ("127.0.0.1", 7103),
            DropReason.WRONG_ADDRESS,
            "B sends from 127.0.0.1:7102, not from this address",
        ),
        (envelope_to_a(), ("127.0.0.2", 7102), DropReason.WRONG_ADDRESS, "B sends from"),
        (
            envelope_to_a(Prepare(proposal_id=PROPOSAL_2A)),
            B_ADDRESS,
            DropReason.SENDER_MISMATCH,
            "B claims to be A",
        ),
        (
            envelope_to_a(Accept(proposal_id=ProposalID(2, "C"), value=Nothing())),
            B_ADDRESS,
            DropReason.SENDER_MISMATCH,
            "B claims to be C",
        ),
        (
            envelope_to_a(
                Promise(
                    acceptor="C", proposal_id=PROPOSAL_2A, accepted_id=LOWEST, accepted_value=None
                )
            ),
            B_ADDRESS,
            DropReason.SENDER_MISMATCH,
            "claims to be C",
        ),
        (
            envelope_to_a(Accepted(acceptor="A", proposal_id=PROPOSAL_2A, value=Nothing())),
            B_ADDRESS,
            DropReason.SENDER_MISMATCH,
            "claims to be A",
        ),
        (
            envelope_to_a(Nack(acceptor="C", proposal_id=PROPOSAL_2A, promised_id=PROPOSAL_2B)),
            B_ADDRESS,
            DropReason.SENDER_MISMATCH,
            "claims to be C",
        ),
    ],
)
def test_a_misaddressed_message_is_refused_counted_and_logged(
    envelope: Envelope, address: tuple[str, int], drop_reason: DropReason, expected_text: str
) -> None:
    server = MessengerHarness()

    server.receive(envelope, address)

    ((reason, logged_address),) = server.dropped
    assert server.received == []
    assert server.messenger.refused == {drop_reason: 1}
    assert expected_text in reason
    assert logged_address == f"{address[0]}:{address[1]}"


@given(st.binary(max_size=100))
@example(ENCRYPTED_PREFIX)
@example(REMOVAL_NOTICE_PREFIX)
def test_garbage_is_counted_and_never_raises(datagram: bytes) -> None:
    server = MessengerHarness()

    server.messenger.receive([(datagram, B_ADDRESS)])
    server.receive(envelope_to_a())

    if datagram.startswith((ENCRYPTED_PREFIX, REMOVAL_NOTICE_PREFIX)):
        assert server.messenger.refused == {DropReason.UNKNOWN_KEY: 1}
    else:
        assert server.messenger.refused == {DropReason.MALFORMED: 1}
        assert server.dropped[0][0].startswith("malformed datagram: ")
    assert server.received == [envelope_to_a()]


def test_datagrams_that_arrive_together_are_delivered_as_a_batch() -> None:
    """A busy server then saves once for the whole batch."""
    server = MessengerHarness()
    datagram = (encode_envelope(envelope_to_a()), B_ADDRESS)
    server.reactor.handle.incoming.extend([datagram] * (READ_BATCH_MAX + 1))
    batch_sizes: list[int] = []
    server.messenger.on_envelopes = lambda *batch: batch_sizes.append(len(batch))

    server.reactor.doRead()
    server.reactor.doRead()

    assert batch_sizes == [READ_BATCH_MAX, 1]


def test_an_oversized_datagram_is_refused() -> None:
    """IPv6 can carry larger datagrams, but no server sends them."""
    server = MessengerHarness()

    server.reactor.handle.incoming.append((b" " * (DATAGRAM_BYTES_MAX + 1), B_ADDRESS))
    server.reactor.doRead()

    assert server.dropped == [
        ("malformed datagram: 65508 bytes, more than 65507", "127.0.0.1:7102"),
    ]
    assert server.messenger.refused == {DropReason.MALFORMED: 1}


def test_an_ipv6_address_is_logged_in_brackets() -> None:
    server = MessengerHarness()

    server.messenger.receive([(b"", ("::1", 9))])

    assert server.dropped[0][1] == "[::1]:9"


# ------------------------------------------------------------------------------------------ sending


def test_a_message_is_one_datagram_to_the_configured_address() -> None:
    server = MessengerHarness()

    server.messenger.send(envelope_from_a())

    assert server.reactor.sent_datagrams == [(encode_envelope(envelope_from_a()), B_ADDRESS)]


@pytest.mark.parametrize(
    "error, expected_text",
    [
        (OSError(errno.ENETUNREACH, os.strerror(errno.ENETUNREACH)), "Network is unreachable"),
        (OSError(errno.EAGAIN, os.strerror(errno.EAGAIN)), "temporarily unavailable"),
        (OSError(errno.EMSGSIZE, os.strerror(errno.EMSGSIZE)), "Message too long"),
        (socket.gaierror(-9, "Address family for hostname not supported"), "Address family"),
    ],
)
def test_a_send_that_fails_is_counted_and_the_next_one_is_tried(
    error: Exception, expected_text: str
) -> None:
    server = MessengerHarness()
    server.reactor.error = error
    server.messenger.send(envelope_from_a())
    server.reactor.error = None

    server.messenger.send(envelope_from_a())

    ((reason, address),) = server.dropped
    assert reason.startswith("cannot reach B: ")
    assert expected_text in reason
    assert address == "127.0.0.1:7102"
    assert server.messenger.refused == {DropReason.UNREACHABLE: 1}
    assert len(server.reactor.sent_datagrams) == 1


def test_a_message_that_cannot_be_encoded_is_counted() -> None:
    server = MessengerHarness()

    server.messenger.send(envelope_from_a(cluster="\ud800"))

    assert server.messenger.refused == {DropReason.UNSENDABLE: 1}
    assert server.dropped[0][0].startswith("cannot be sent: ")
    assert server.reactor.sent_datagrams == []


def test_a_message_to_an_unknown_server_is_counted() -> None:
    server = MessengerHarness()

    server.messenger.send(replace(envelope_from_a(), receiver="X"))

    assert server.dropped == [("cannot reach X: there is no other server with that name", "X")]


def test_after_closing_nothing_is_sent_and_nothing_raises() -> None:
    """A timer may still fire while a server ends."""
    server = MessengerHarness()

    server.messenger.close()
    server.messenger.send(envelope_from_a())
    server.messenger.close()

    assert not server.reactor.is_open
    assert server.messenger.refused == {DropReason.UNREACHABLE: 1}


# ---------------------------------------------------------------------------------------- listening


def test_the_udp_port_listens_at_the_configured_address_only() -> None:
    server = MessengerHarness()

    assert server.reactor.interface == ("127.0.0.1", 7101)
    assert server.reactor.handle.options == [
        (socket.SOL_SOCKET, socket.SO_RCVBUF, 4 * 2**20),
        (socket.SOL_SOCKET, socket.SO_SNDBUF, 4 * 2**20),
    ]


def test_a_listen_address_works_before_the_own_name_resolves() -> None:
    """A new container listens before the name service knows it."""
    reactor = FakeReactor()
    config = built_in_config()
    a = replace(config.servers["A"], peer=Address(host="no-such-host.invalid", port=7101))
    config = replace(config, servers={**config.servers, "A": a})
    wildcard = Address(host="0.0.0.0", port=7101)  # noqa: S104 - nothing listens

    PeerMessenger(config, "A", print, print).listen(reactor, wildcard)

    assert reactor.interface == ("0.0.0.0", 7101)  # noqa: S104
    assert reactor.ports[0].address == ("0.0.0.0", 7101)  # noqa: S104


def test_a_refused_buffer_size_is_ignored() -> None:
    """The buffer only makes bursts less likely to be lost."""
    reactor = FakeReactor()
    reactor.handle.error = OSError(errno.ENOBUFS, "no")

    PeerMessenger(built_in_config(), "A", print, print).listen(reactor)

    assert reactor.is_open


def test_an_address_in_use_gets_a_clear_error() -> None:
    reactor = FakeReactor()
    cause = OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
    reactor.error = CannotListenError("127.0.0.1", 7101, cause)  # type: ignore[no-untyped-call]

    with pytest.raises(NotStartedError) as caught:
        PeerMessenger(built_in_config(), "A", print, print).listen(reactor)

    assert str(caught.value) == (
        "server A cannot listen on UDP 127.0.0.1:7101: Address already in use"
    )


def test_an_unresolvable_own_name_gets_a_clear_error(monkeypatch: pytest.MonkeyPatch) -> None:

    def fail_lookup(*_: object) -> None:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", fail_lookup)
    config = built_in_config()
    a = replace(config.servers["A"], peer=Address(host="no-such-host.invalid", port=7101))
    config = replace(config, servers={**config.servers, "A": a})

    with pytest.raises(NotStartedError) as caught:
        PeerMessenger(config, "A", print, print).listen(FakeReactor())

    assert str(caught.value) == (
        "server A cannot listen on UDP no-such-host.invalid:7101: Name or service not known"
    )


def test_a_server_can_listen_on_ipv6() -> None:
    reactor = FakeReactor()
    config = built_in_config()
    a = replace(config.servers["A"], peer=Address(host="::1", port=7101))

    PeerMessenger(replace(config, servers={"A": a}), "A", print, print).listen(reactor)

    assert reactor.interface == ("::1", 7101)


# --------------------------------------------------------------------------------------- host names


class FakeDns:
    """A name service that the test controls."""

    def __init__(self) -> None:
        self.records: dict[str, tuple[tuple[str, int], ...]] = {}
        self.queries: list[str] = []

    def __call__(self, address: Address, family: int) -> tuple[tuple[str, int], ...]:
        assert family == socket.AF_INET
        self.queries.append(address.host)
        if address.host not in self.records:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return self.records[address.host]


def config_with_host_name() -> Config:
    """Return a cluster in which B has a host name."""
    config = built_in_config()
    b = ServerConfig(
        uid="B",
        peer=Address(host="b.example.com", port=7102),
        client=config.servers["B"].client,
    )
    return replace(config, servers={**config.servers, "B": b})


def test_a_name_is_looked_up_in_a_thread_and_then_used() -> None:
    dns = FakeDns()
    dns.records["b.example.com"] = (("10.0.0.2", 7102), ("10.0.0.3", 7102))
    server = MessengerHarness(config_with_host_name(), look_up=dns)
    server.messenger.send(envelope_from_a())
    assert server.dropped == [("cannot reach B: b.example.com is still being looked up", "B")]

    server.reactor.run_threads()
    server.messenger.send(envelope_from_a())

    assert server.reactor.sent_datagrams == [
        (encode_envelope(envelope_from_a()), ("10.0.0.2", 7102))
    ]
    assert dns.queries == ["b.example.com"]


def test_a_message_may_come_from_any_address_of_a_name() -> None:
    """A machine with two addresses sends from either."""
    dns = FakeDns()
    dns.records["b.example.com"] = (("10.0.0.2", 7102), ("10.0.0.3", 7102))
    server = MessengerHarness(config_with_host_name(), look_up=dns)
    server.reactor.run_threads()

    for host in ("10.0.0.2", "10.0.0.3", "10.0.0.4"):
        server.receive(envelope_to_a(), (host, 7102))

    assert len(server.received) == 2
    assert server.dropped == [
        ("B sends from b.example.com:7102, not from this address", "10.0.0.4:7102"),
    ]


def test_a_peer_whose_name_appears_later_is_found() -> None:
    dns = FakeDns()
    server = MessengerHarness(config_with_host_name(), look_up=dns)
    server.reactor.run_threads()
    server.messenger.send(envelope_from_a())
    assert server.dropped[0][0] == (
        "cannot reach B: b.example.com cannot be looked up: Name or service not known"
    )

    dns.records["b.example.com"] = (("10.0.0.2", 7102),)
    server.reactor.advance(RESOLVE_SECONDS)
    server.reactor.run_threads()
    server.messenger.send(envelope_from_a())

    assert len(server.reactor.sent_datagrams) == 1


def test_a_name_that_cannot_be_looked_up_any_more_keeps_its_address() -> None:
    """A name service that is down must not take the cluster with it."""
    dns = FakeDns()
    dns.records["b.example.com"] = (("10.0.0.2", 7102),)
    server = MessengerHarness(config_with_host_name(), look_up=dns)
    server.reactor.run_threads()

    del dns.records["b.example.com"]
    server.reactor.advance(RESOLVE_SECONDS)
    server.reactor.run_threads()
    server.messenger.send(envelope_from_a())

    assert len(server.reactor.sent_datagrams) == 1


def test_a_server_that_has_moved_is_found_within_a_second() -> None:
    """A restarted container has a new address; its first message triggers a lookup."""
    dns = FakeDns()
    dns.records["b.example.com"] = (("10.0.0.2", 7102),)
    server = MessengerHarness(config_with_host_name(), look_up=dns)
    server.reactor.run_threads()

    dns.records["b.example.com"] = (("10.0.0.9", 7102),)
    for _ in range(10):
        server.receive(envelope_to_a(), ("10.0.0.9", 7102))
    server.reactor.advance(REFRESH_SECONDS_MIN)
    server.reactor.run_threads()
    server.receive(envelope_to_a(), ("10.0.0.9", 7102))
    server.messenger.send(envelope_from_a())

    assert len(server.received) == 1
    assert server.reactor.sent_datagrams == [
        (encode_envelope(envelope_from_a()), ("10.0.0.9", 7102))
    ]
    assert dns.queries == ["b.example.com"] * 2


def test_messages_from_a_peers_former_dns_address_are_dropped() -> None:
    """Another program may have that address by now."""
    dns = FakeDns()
    dns.records["b.example.com"] = (("10.0.0.2", 7102),)
    server = MessengerHarness(config_with_host_name(), look_up=dns)
    server.reactor.run_threads()
    server.receive(envelope_to_a(), ("10.0.0.2", 7102))

    dns.records["b.example.com"] = (("10.0.0.9", 7102),)
    server.reactor.advance(RESOLVE_SECONDS)
    server.reactor.run_threads()
    server.receive(envelope_to_a(), ("10.0.0.2", 7102))
    server.messenger.send(envelope_from_a())

    assert len(server.received) == 1
    assert server.reactor.sent_datagrams == [
        (encode_envelope(envelope_from_a()), ("10.0.0.9", 7102))
    ]


def test_a_server_that_moves_after_another_was_added_is_found() -> None:
    dns = FakeDns()
    dns.records["b.example.com"] = (("10.0.0.2", 7102),)
    server = MessengerHarness(config_with_host_name(), look_up=dns)
    server.reactor.run_threads()
    added = Member(uid="D", peer="10.0.0.4:7104")
    server.messenger.update_members(Charter(members=(added,), rules=Rules(sessions_max=1), since=1))

    dns.records["b.example.com"] = (("10.0.0.9", 7102),)
    server.reactor.advance(RESOLVE_SECONDS)
    server.reactor.run_threads()
    server.messenger.send(envelope_from_a())

    assert [address for _, address in server.reactor.sent_datagrams] == [("10.0.0.9", 7102)]


def test_the_address_in_use_survives_a_reordered_lookup() -> None:
    """Some DNS servers return the addresses in a different order each time."""
    dns = FakeDns()
    dns.records["b.example.com"] = first, second = (("10.0.0.2", 7102), ("10.0.0.3", 7102))
    server = MessengerHarness(config_with_host_name(), look_up=dns)
    server.reactor.run_threads()

    dns.records["b.example.com"] = (second, first)
    server.reactor.advance(RESOLVE_SECONDS)
    server.reactor.run_threads()
    server.messenger.send(envelope_from_a())

    assert [address for _, address in server.reactor.sent_datagrams] == [first]


def test_a_slow_name_service_is_asked_once_at_a_time() -> None:
    server = MessengerHarness(config_with_host_name(), look_up=FakeDns())

    for _ in range(5):
        server.reactor.advance(RESOLVE_SECONDS)

    assert len(server.reactor.threads) == 1


def test_closing_stops_the_lookups() -> None:
    server = MessengerHarness(config_with_host_name(), look_up=FakeDns())

    server.messenger.close()
    server.reactor.run_threads()

    assert server.reactor.getDelayedCalls() == []


def test_numeric_addresses_are_never_looked_up() -> None:
    server = MessengerHarness(look_up=FakeDns())

    assert server.reactor.threads == []
    assert server.reactor.getDelayedCalls() == []


def test_lookup_returns_a_numeric_address_of_the_right_family() -> None:
    assert look_up(Address(host="127.0.0.1", port=7101), socket.AF_INET) == (("127.0.0.1", 7101),)
    with pytest.raises(socket.gaierror):
        look_up(Address(host="127.0.0.1", port=7101), socket.AF_INET6)


def test_a_look_up_does_not_run_in_the_reactors_thread() -> None:
    threads: Queue[str] = Queue()

    run_in_thread(lambda: threads.put(current_thread().name))

    assert threads.get(timeout=60) != current_thread().name


def test_a_message_that_is_sent_again_gets_its_new_envelope() -> None:
    """The encoder keeps the last message, but not one that it could not encode."""
    encoder = Encoder()
    vote = Accepted(acceptor="A", proposal_id=PROPOSAL_2B, value=None)
    envelopes = [replace(envelope_from_a(vote), instance=link) for link in (1, 2)]
    unsendable = envelope_from_a(Accept(proposal_id=PROPOSAL_2A, value="no link"))

    for envelope in envelopes * 2:
        assert encoder.encode(envelope) == encode_envelope(envelope)
    for _ in range(2):
        with pytest.raises(MalformedDatagramError):
            encoder.encode(unsendable)
