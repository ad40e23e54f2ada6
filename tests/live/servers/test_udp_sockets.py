"""
``PeerMessenger``, the transport between servers, on real sockets and a real Twisted reactor.

The messages' contents do not matter here.
"""

import errno
import gc
import os
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import replace

import pytest
from twisted.internet.selectreactor import SelectReactor

from composable_paxos import Accept, Promise, ProposalID
from multipaxos.chain.links import DecidedLink, Founding, RequestID, Snapshot, Update, Updates
from multipaxos.chain.messages import CatchUp, Decided, Envelope, Sync
from multipaxos.configuration.config import Address, Config, built_in_config
from multipaxos.loop.timers import BootTimeClock
from multipaxos.runtime.codec import encode_envelope
from multipaxos.runtime.peers.frames import DATAGRAM_BYTES_MAX, MESSAGE_BYTES_MAX
from multipaxos.runtime.peers.messenger import PeerMessenger
from multipaxos.runtime.peers.receiving import DropReason
from multipaxos.runtime.ports import NotStartedError

pytestmark = pytest.mark.live

WAIT_SECONDS_MAX = 30.0
MEBIBYTE = 2**20


def free_ports(host: str, count: int) -> list[int]:
    """Return ports that are currently free for both UDP and TCP."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    ports: list[int] = []
    with ExitStack() as stack:
        while len(ports) < count:
            datagrams = stack.enter_context(socket.socket(family, socket.SOCK_DGRAM))
            datagrams.bind((host, 0))
            port = datagrams.getsockname()[1]
            stream = stack.enter_context(socket.socket(family, socket.SOCK_STREAM))
            with suppress(OSError):
                stream.bind((host, port))
                ports.append(port)
    return ports


class MessengerPair:
    """Servers A and B on one reactor, and what arrived at each."""

    def __init__(
        self, host: str = "127.0.0.1", name: str | None = None, *, tcp_only: bool = False
    ) -> None:
        self.tcp_only = tcp_only
        self.host = host
        self.config = self._config(host, name or host)
        self.reactor = SelectReactor()
        self.clock = BootTimeClock(self.reactor)
        self.received: dict[str, list[Envelope]] = {"A": [], "B": []}
        self.refused: dict[str, list[str]] = {"A": [], "B": []}
        self.servers = {uid: self._server(uid) for uid in "AB"}
        for server in self.servers.values():
            server.listen(self.reactor)

    def _config(self, host: str, name: str) -> Config:
        config = built_in_config(servers=2)
        return replace(
            config,
            servers={
                uid: replace(config.servers[uid], peer=Address(host=name, port=port))
                for uid, port in zip("AB", free_ports(host, 2), strict=True)
            },
        )

    def _server(self, uid: str) -> PeerMessenger:
        return PeerMessenger(
            self.config,
            uid,
            lambda *envelopes: self.received[uid].extend(envelopes),
            lambda reason, _: self.refused[uid].append(reason),
            tcp_only=self.tcp_only,
        )

    def address(self, uid: str) -> tuple[str, int]:
        return self.host, self.config.servers[uid].peer.port

    def run_until(self, condition: Callable[[], bool]) -> None:
        deadline = self.clock.seconds() + WAIT_SECONDS_MAX
        while not condition():
            assert self.clock.seconds() < deadline, "nothing came"
            self.reactor.iterate(0.01)

    def close(self) -> None:
        for server in self.servers.values():
            server.close()
        for _ in range(3):
            self.reactor.iterate(0)
        self.reactor.removeAll()  # type: ignore[no-untyped-call]


@pytest.fixture
def pair() -> Iterator[MessengerPair]:
    pair = MessengerPair()
    yield pair
    pair.close()


@pytest.fixture(params=[False, True], ids=["auto", "tcp"])
def either_pair(request: pytest.FixtureRequest) -> Iterator[MessengerPair]:
    """Yield two servers on loopback, once with UDP and TCP ("auto"), and once with TCP only."""
    pair = MessengerPair(tcp_only=request.param)
    yield pair
    pair.close()


def sync_message(sender: str, receiver: str) -> Envelope:
    return Envelope(
        cluster="main",
        chain_id="",
        instance=7,
        sender=sender,
        receiver=receiver,
        message=Sync(votes_from=0),
    )


def test_messages_go_both_ways(either_pair: MessengerPair) -> None:
    """A server must send from its listening address, because peers identify it by that address."""
    either_pair.servers["A"].send(sync_message("A", "B"))
    either_pair.servers["B"].send(sync_message("B", "A"))

    either_pair.run_until(lambda: bool(either_pair.received["A"] and either_pair.received["B"]))

    assert either_pair.received == {"A": [sync_message("B", "A")], "B": [sync_message("A", "B")]}
    assert either_pair.refused == {"A": [], "B": []}


def catch_up_message(size: int) -> Envelope:
    """Return a message from A to B that has *size* bytes."""

    def with_value(value: str) -> Envelope:
        founding = Founding(chain_id="c", machine_kind="register", founders=())
        message = CatchUp(founding=founding, snapshot=Snapshot(value=value))
        return replace(sync_message("A", "B"), message=message)

    return with_value("x" * (size - len(encode_envelope(with_value("")))))


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("size", [DATAGRAM_BYTES_MAX, DATAGRAM_BYTES_MAX + 1, MESSAGE_BYTES_MAX])
def test_a_message_of_any_size_arrives_whole(either_pair: MessengerPair, size: int) -> None:
    envelope = catch_up_message(size)

    either_pair.servers["A"].send(envelope)
    either_pair.run_until(lambda: bool(either_pair.received["B"]))

    assert either_pair.received["B"] == [envelope]
    assert either_pair.refused == {"A": [], "B": []}


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells what TCP has delivered")
def test_no_catch_up_follows_links_that_wait_in_the_kernel() -> None:
    link = Updates(
        updates=(Update(request_id=RequestID("c", 1), command=("x" * 20_000,), since=1),)
    )
    first = sync_message("A", "B")
    proposal = Accept(proposal_id=ProposalID(1, "A"), value=link)
    accepts = [replace(first, message=proposal, instance=number) for number in (7, 8)]
    catch_up = replace(accepts[-1], message=Decided(links=(DecidedLink(7, link),)))
    last = replace(first, instance=8)
    with closing(MessengerPair(tcp_only=True)) as pair:
        sender, receiver = pair.servers.values()
        receiver.stream_port.listener.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        sender.send(first)
        pair.run_until(lambda: first in pair.received["B"])

        for envelope in *accepts, catch_up, last:  # B reads nothing meanwhile.
            sender.send(envelope)

        pair.run_until(lambda: last in pair.received["B"])
        assert pair.received["B"] == [first, *accepts, last]

        def is_repeated_request_answered() -> bool:
            sender.send(catch_up)
            return catch_up in pair.received["B"]

        pair.run_until(is_repeated_request_answered)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux is asked what it has delivered")
def test_links_are_delivered_if_the_kernel_does_not_say_what_it_has_delivered(monkeypatch) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.ENOPROTOOPT, "as under gVisor")

    monkeypatch.setattr("fcntl.ioctl", refuse)
    link = Updates(updates=(Update(request_id=RequestID("c", 1), command=("x",), since=1),))
    first = sync_message("A", "B")
    accept = replace(first, message=Accept(proposal_id=ProposalID(1, "A"), value=link))
    with closing(MessengerPair(tcp_only=True)) as pair:
        for count, envelope in enumerate([first, accept, accept], 1):
            pair.servers["A"].send(envelope)
            pair.run_until(lambda count=count: len(pair.received["B"]) == count)

        assert pair.received["B"] == [first, accept, accept]


def test_large_messages_in_both_directions_reuse_their_connections(
    either_pair: MessengerPair,
) -> None:
    received = either_pair.received
    reply = replace(catch_up_message(MEBIBYTE), sender="B", receiver="A")

    for count in range(1, 4):
        either_pair.servers["A"].send(catch_up_message(MEBIBYTE))
        either_pair.servers["B"].send(reply)
        either_pair.run_until(lambda n=count: [*map(len, received.values())] == [n, n])  # type: ignore[misc]

    assert either_pair.received == {"A": [reply] * 3, "B": [catch_up_message(MEBIBYTE)] * 3}
    servers = either_pair.servers.values()
    assert [len(server.stream_port.connections) for server in servers] == [1, 1]


def test_large_messages_are_dropped_while_a_peer_is_down_and_arrive_afterwards(
    either_pair: MessengerPair,
) -> None:
    either_pair.servers["A"].send(catch_up_message(MEBIBYTE))
    either_pair.run_until(lambda: bool(either_pair.received["B"]))
    either_pair.servers["B"].close()
    either_pair.run_until(lambda: not either_pair.servers["B"].stream_port.connections)

    def is_refused() -> bool:
        either_pair.servers["A"].send(catch_up_message(MEBIBYTE))
        return any("refused" in reason for reason in either_pair.refused["A"])

    either_pair.run_until(is_refused)
    either_pair.servers["B"].listen(either_pair.reactor)
    either_pair.received["B"].clear()

    def is_received() -> bool:
        either_pair.servers["A"].send(catch_up_message(MEBIBYTE))
        return bool(either_pair.received["B"])

    either_pair.run_until(is_received)
    assert either_pair.received["B"][0] == catch_up_message(MEBIBYTE)


def test_the_queue_for_a_peer_that_does_not_read_is_bounded(
    either_pair: MessengerPair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("multipaxos.runtime.peers.stream_sender.STALL_SECONDS_MAX", 3600)
    either_pair.servers["B"].close()
    for _ in range(3):
        either_pair.reactor.iterate(0)
    with socket.create_server(either_pair.address("B")) as stalled_peer:
        either_pair.servers["A"].send(catch_up_message(30 * MEBIBYTE))
        connections = []
        stalled_peer.setblocking(False)

        def is_connected() -> bool:
            with suppress(BlockingIOError):
                connections.append(stalled_peer.accept()[0])
            return bool(connections)

        either_pair.run_until(is_connected)
        for number in range(5):  # The queue has room for two.
            other = promise_message(30 * MEBIBYTE + number)
            forwarded = replace(catch_up_message(30 * MEBIBYTE), message=other)
            either_pair.servers["A"].send(forwarded)
            either_pair.reactor.iterate(0)
        either_pair.run_until(lambda: either_pair.servers["A"].refused.total() >= 3)
        connections[0].close()

    assert either_pair.servers["A"].refused == {DropReason.QUEUE_FULL: 3}


def promise_message(size: int) -> Promise:
    """Return a message with about *size* bytes."""
    update = Update(request_id=RequestID("c", 1), command=("SET", "x" * size), since=1)
    return Promise(
        acceptor="A",
        proposal_id=ProposalID(3, "B"),
        accepted_id=ProposalID(2, "A"),
        accepted_value=Updates(updates=(update,)),
    )


def test_garbage_over_tcp_does_not_block_later_messages(either_pair: MessengerPair) -> None:
    garbage = [b"\xff" + os.urandom(1000), b"\xff" * 4, b"\0\0\0\x02{}", b"\0" * 4]
    for stream in garbage:
        with socket.create_connection(either_pair.address("B")) as unknown_peer:
            unknown_peer.sendall(stream)
            before = either_pair.servers["B"].refused.total()
            either_pair.run_until(lambda n=before: either_pair.servers["B"].refused.total() > n)  # type: ignore[misc]

    either_pair.servers["A"].send(catch_up_message(MEBIBYTE))
    either_pair.run_until(lambda: bool(either_pair.received["B"]))

    assert either_pair.servers["B"].refused.keys() == {DropReason.MALFORMED}
    assert either_pair.received["B"] == [catch_up_message(MEBIBYTE)]


def test_garbage_and_forged_datagrams_are_counted_and_dropped(
    either_pair: MessengerPair,
) -> None:
    garbage = [
        b"",
        os.urandom(1000),
        b"[" * 60_000,
        b'{"type":' * 5_000,
        os.urandom(DATAGRAM_BYTES_MAX),
    ]
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as unknown_peer:
        for datagram in garbage:
            unknown_peer.sendto(datagram, either_pair.address("B"))
        unknown_peer.sendto(encode_envelope(sync_message("A", "B")), either_pair.address("B"))
    either_pair.servers["A"].send(replace(sync_message("A", "B"), cluster="test"))
    either_pair.servers["A"].send(sync_message("A", "B"))

    either_pair.run_until(lambda: bool(either_pair.received["B"]))

    assert either_pair.servers["B"].refused == {
        DropReason.MALFORMED: len(garbage),
        DropReason.WRONG_ADDRESS: 1,
        DropReason.OTHER_CLUSTER: 1,
    }
    assert either_pair.received["B"] == [sync_message("A", "B")]


def test_a_burst_waits_in_the_buffer(pair: MessengerPair) -> None:
    """While a server saves, its peers' messages pile up; the usual buffer would lose some."""
    for _ in range(100):
        pair.servers["A"].send(sync_message("A", "B"))

    pair.run_until(lambda: len(pair.received["B"]) == 100)

    assert pair.servers["B"].refused == {}


def test_sending_to_a_closed_port_does_not_block_later_messages(pair: MessengerPair) -> None:
    """The kernel reports a closed UDP port as an error on the sender's socket."""
    pair.servers["B"].close()
    for _ in range(3):
        pair.reactor.iterate(0)
    for _ in range(10):
        pair.servers["A"].send(sync_message("A", "B"))
        pair.reactor.iterate(0)
    pair.servers["B"].listen(pair.reactor)

    pair.servers["A"].send(sync_message("A", "B"))
    pair.run_until(lambda: bool(pair.received["B"]))

    assert pair.received["B"][-1] == sync_message("A", "B")


# Twisted drops the socket that it could not bind without closing it; Python does that, and warns.
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_an_address_in_use_gets_a_clear_error(pair: MessengerPair) -> None:
    second = PeerMessenger(pair.config, "A", print, print)

    with pytest.raises(
        NotStartedError, match=r"server A cannot listen on UDP .*: Address already in"
    ):
        second.listen(pair.reactor)
    gc.collect()


def test_host_names_are_looked_up() -> None:
    pair = MessengerPair(name="localhost")
    try:

        def has_arrived() -> bool:
            pair.servers["A"].send(sync_message("A", "B"))
            return bool(pair.received["B"])

        pair.run_until(has_arrived)
    finally:
        pair.close()

    assert pair.received["B"][0] == sync_message("A", "B")


def test_ipv6_works_as_well() -> None:
    try:
        free_ports("::1", 1)
    except OSError:
        pytest.skip("this machine has no IPv6 loopback")
    pair = MessengerPair(host="::1")
    try:
        pair.servers["A"].send(sync_message("A", "B"))
        pair.run_until(lambda: bool(pair.received["B"]))
    finally:
        pair.close()

    assert pair.refused == {"A": [], "B": []}
