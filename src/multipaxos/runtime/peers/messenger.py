"""
Exchanges messages with the other servers: by default, small ones over UDP and large ones over TCP.

Some networks drop IP fragments, and others block TCP. So a message whose datagram would be
fragmented goes by TCP, and until a connection has carried data, also as a datagram. The protocol
tolerates duplicates.

Both transports use the host and port of the configured peer address. Servers probe each other with
the message WhereAreYou, which is answered by IAmAt.
"""

import socket
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from copy import copy
from operator import attrgetter
from random import Random, SystemRandom
from typing import Any

from twisted.internet.error import CannotListenError
from twisted.internet.protocol import DatagramProtocol

from composable_paxos import Accept, Accepted, Nack, Prepare, Promise
from multipaxos.chain.messages import CatchUp, Envelope, IAmAt, WhereAreYou
from multipaxos.configuration.cluster_key import ClusterKey
from multipaxos.configuration.config import Address, Config
from multipaxos.loop.reactor import Reactor
from multipaxos.machines.charter import Charter
from multipaxos.runtime.codec import MalformedDatagramError
from multipaxos.runtime.codec.envelopes import Encoder, UnknownMessageError, decode_envelope
from multipaxos.runtime.codec.notices import (
    NOTICES_RELEASE,
    KnownCommands,
    LongMessageComing,
    Subscribers,
)
from multipaxos.runtime.codec.text import TakesLongError
from multipaxos.runtime.peers.address_book import AddressBook, Position
from multipaxos.runtime.peers.arrivals import Arrivals, Arrived, Refusal, RefusedError
from multipaxos.runtime.peers.blocked_streams import BlockedStreams
from multipaxos.runtime.peers.bulletins import BULLETIN_MARK, Bulletin, checked
from multipaxos.runtime.peers.callers import Callers
from multipaxos.runtime.peers.frames import (
    DATAGRAM_BYTES_MAX,
    MESSAGE_BYTES_MAX,
    UNFRAGMENTED_BYTES,
)
from multipaxos.runtime.peers.listening import why_not_listening
from multipaxos.runtime.peers.long_messages import Announcements, LongMessages, is_long, work_in
from multipaxos.runtime.peers.questions import Questions, port_in
from multipaxos.runtime.peers.resolver import SocketAddress, look_up_own
from multipaxos.runtime.peers.seals import MARK, Seals
from multipaxos.runtime.peers.stream_port import StreamPort
from multipaxos.runtime.peers.stream_sender import Message, StreamSender
from multipaxos.runtime.ports import NotStartedError
from multipaxos.thresholds import LONG_BYTES

BUFFER_BYTES = 4 * 2**20
"""The requested socket buffer size; the system may grant less. Datagrams that overflow are lost."""
PACKET_BYTES_MAX = 65_536
"""
The size of the buffer into which one datagram is read, in bytes.

It exceeds the size of any valid datagram, so an oversized one is detected instead of truncated.
"""
AT_ONCE_MAX = 64
"""The limit on datagrams read per reactor turn, so that other sockets are not starved."""

_TOO_MANY = "a long message was dropped, because too many others wait here"
_FORWARD = b'{"type":"forward"'
_READS = (PACKET_BYTES_MAX,) * AT_ONCE_MAX
_MARKED = frozenset({WhereAreYou, IAmAt})
_NOTICES = frozenset({KnownCommands, Subscribers})
_GREETINGS = _MARKED | _NOTICES
_SPEAKER_OF: dict[type, Callable[[Any], str]] = {
    **dict.fromkeys((Prepare, Accept), attrgetter("proposal_id.uid")),
    **dict.fromkeys((Promise, Accepted, Nack), attrgetter("acceptor")),
}
"""
For each type of Paxos message, a function that returns the proposer or acceptor named in it.

A message is refused unless that server is also its sender.
"""


class PeerMessenger:
    """
    Sends and receives messages for the server *uid* of the cluster that *config* describes.

    Incoming messages are passed to *on_envelopes* in batches. Some are passed to *on_greeting*
    first: the first message from each peer, every WhereAreYou probe, and every IAmAt answer.
    Messages of the types ``Subscribers`` and ``KnownCommands`` are passed only to *on_greeting*.

    If *tcp_only* is true, no datagrams are sent. They are still accepted, so the servers need not
    agree on this setting.

    Long messages are encoded, encrypted, decrypted and decoded in a thread, so shorter messages may
    overtake them.

    Several checks keep out stray messages:

    - An incoming message must be well-formed, belong to this cluster, and be addressed to this
      server.
    - Its sender must not claim to be another server.
    - ``address_book`` must accept its source address.

    Two callbacks help to check a sender at an unknown address. *position* returns how far this
    server is in the replicated log, and *ask* sends that sender a WhereAreYou probe.

    If the cluster has a key, authenticated encryption (``seals``) keeps out attackers: a message
    that fails authentication is not even parsed.

    A refused message never raises an error or stops the server. *on_refused* is called with the
    reason and the address.
    """

    def __init__(  # noqa: PLR0913 - its callbacks and options
        self,
        config: Config,
        uid: str,
        on_envelopes: Callable[..., None],
        on_refused: Callable[[str, str], None],
        *,
        position: Callable[[], Position] = lambda: ("", 0),
        ask: Callable[[str], None] = lambda _: None,
        tcp_only: bool = False,
        own_messages: tuple[type, ...] = (),
        rng: Random | None = None,
        on_greeting: Callable[[Envelope], None] = lambda _: None,
        seconds: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self._uid = uid
        self._own = config.server(uid).peer
        configured = {peer: server.peer for peer, server in config.servers.items() if peer != uid}
        self.address_book = AddressBook(configured, position)
        self._cluster = config.cluster
        self._own_messages = own_messages
        self.seals = Seals(config.cluster, uid)
        self._questions = Questions(self._own.port)
        self.on_envelopes = on_envelopes
        self._on_greeting = on_greeting
        self._seconds = seconds
        self.last_heard: dict[str, float] = {}
        """The time at which each peer's latest message arrived."""
        self._encoder = Encoder()
        self._on_refused = on_refused
        self._ask = ask
        self.long_messages = LongMessages(seconds)
        self.blocked_streams = BlockedStreams(
            self.last_heard, seconds, config.settings.retransmit_seconds
        )
        self.on_long: Callable[[], None] = lambda: None
        """Called just before a long message is encoded, and just before one is delivered."""
        self._announcements: Announcements | None = None
        self.takes_request: Callable[[int], bool] = lambda _: True
        """
        A callback that decides whether to accept a long client request that a peer has forwarded.

        It gets the request's size. If it returns False, the request is dropped without being
        decoded.
        """
        self.prepare: Callable[[Envelope], None] = lambda _: None
        """
        Called with each long message right after decoding, still in the background thread. It can
        do slow work there that would otherwise block the event loop.
        """
        self.callers = Callers(seconds, position)
        self.on_bulletin: Callable[[Bulletin, str], None] = lambda *_: None
        """Called with each bulletin (such as "this server was removed") and its source address."""
        self.on_turned_away: Callable[[Refusal, SocketAddress], None] = lambda *_: None
        """
        Called with the reason and the source when a datagram is refused.

        It is not called for malformed datagrams, for bulletins, or for messages over TCP.
        """
        self.refused: Counter[Refusal] = Counter()
        """How many messages were refused or could not be sent, by reason."""
        self.last_refused: dict[Refusal, str] = {}
        """For each reason of refusal, the address of the last message that was refused for it."""
        self.udp = Datagrams(self)
        self.stream_port = StreamPort(self)
        self._stream_sender = StreamSender(
            self, self.seals, rng or SystemRandom(), tcp_only=tcp_only
        )
        self._uses_udp = not tcp_only

    def listen(self, reactor: Reactor, address: Address | None = None) -> None:
        """
        Start listening on *address*, or raise NotStartedError.

        The default is the configured peer address.
        """
        address = address or self._own
        transport = "UDP"
        try:
            family, own = look_up_own(address)
            self.udp.listen(reactor, own)
            transport = "TCP"
            self.stream_port.listen(reactor, own)
        except (OSError, CannotListenError) as error:
            self.udp.close()
            raise NotStartedError(
                f"server {self._uid} cannot listen on {transport} {address}: "
                f"{why_not_listening(error)}"
            ) from error
        self.long_messages.start(reactor)
        self._announcements = Announcements(reactor, self._send_notice)
        self._stream_sender.start(reactor, own[0])
        self.address_book.resolver.start(reactor, family)

    def close(self) -> None:
        """Stop receiving and sending."""
        self.address_book.resolver.stop()
        self.long_messages.close()
        if self._announcements is not None:
            self._announcements.close()
        self._stream_sender.close()
        self.stream_port.close()
        self.udp.close()

    def follow(self, charter: Charter) -> None:
        """Take the members' addresses from *charter*, the replicated record of the members."""
        self.address_book.follow(charter, self._uid)

    def send(self, envelope: Envelope) -> None:
        """Send *envelope*. If that fails, count and report the failure, but never raise."""
        receiver = envelope.receiver
        if type(envelope.message) in _MARKED or receiver not in self._questions.counting:
            envelope = self._questions.marked(envelope)
        try:
            text = self._encoder.encode(envelope, at_once=True)
        except TakesLongError:
            self._send_long(envelope)
            return
        except MalformedDatagramError as error:
            self.refuse(Refusal.UNSENDABLE, f"cannot be sent: {error}", receiver)
            return
        address = self.address_book.settled.get(receiver)
        is_plain = not self.seals.extra_bytes and not self.blocked_streams.peers
        if address and is_plain and self._uses_udp and len(text) <= UNFRAGMENTED_BYTES:
            self.udp.send(text, receiver, address)
        elif is_long(text):
            self._send_long(envelope, text)
        else:
            self._route(text, envelope)

    def send_bulletin(self, message: bytes, address: SocketAddress) -> None:
        """Send *message*, a signed notice (see :mod:`.bulletins`), to *address*."""
        receiver = str(Address(host=address[0], port=address[1]))
        if self._uses_udp:
            self.udp.send(message, receiver, address)
        else:
            whole = Message(text=message, supersedes=True, sealed=[message])
            self._stream_sender.send(whole, receiver, address)

    def _send_long(self, envelope: Envelope, encoded: bytes = b"") -> None:
        """
        Encode and encrypt *envelope* in a thread, and then send it.

        Do nothing if an equal envelope is already being encoded.

        *encoded* is the envelope's JSON text, if the caller already has it.
        """
        announcements = self._announcements
        if announcements is None or envelope in announcements.coming:
            return
        # Give the thread a copy of the encryption keys, because they may change while it runs.
        receiver, seals = envelope.receiver, copy(self.seals)

        def convert() -> tuple[bytes, list[bytes], int]:
            text = encoded or Encoder().encode(envelope)
            return text, seals.seal(text, receiver), work_in(text)

        def send(converted: Callable[[], tuple[bytes, list[bytes], int]]) -> None:
            announcements.coming.remove(envelope)
            try:
                text, sealed, work = converted()
            except MalformedDatagramError as error:
                self.refuse(Refusal.UNSENDABLE, f"cannot be sent: {error}", receiver)
            else:
                self.long_messages.note(work)
                self._route(text, envelope, sealed)

        self.on_long()
        if self.long_messages.convert(len(encoded) or LONG_BYTES, convert, send):
            announcements.add(envelope)
        else:
            self.refuse(Refusal.DISPLACED, _TOO_MANY, receiver)

    def _send_notice(self, envelope: Envelope) -> None:
        if self._questions.releases.get(envelope.receiver, 0) >= NOTICES_RELEASE:
            self.send(envelope)

    def _route(self, text: bytes, envelope: Envelope, sealed: Sequence[bytes] = ()) -> None:
        """Send the *text* of *envelope* to each address of its receiver, by UDP or by TCP."""
        receiver = envelope.receiver
        addresses = self.address_book.destinations(receiver)
        size = len(text) + self.seals.extra_bytes
        fits_datagram = self._uses_udp and size <= DATAGRAM_BYTES_MAX
        if not addresses:
            reason = f"cannot reach {receiver}: {self.address_book.trouble(receiver)}"
            self.refuse(Refusal.UNREACHABLE, reason, receiver)
        elif fits_datagram and receiver not in self.blocked_streams.peers:
            if size > UNFRAGMENTED_BYTES and self._stream_sender.offer(text, receiver, addresses):
                return
            for datagram in self.seals.seal(text, receiver):
                for address in addresses:
                    self.udp.send(datagram, receiver, address)
        elif len(text) <= MESSAGE_BYTES_MAX:
            # A CatchUp holds a copy of the whole state, so it makes any queued CatchUp obsolete.
            supersedes = isinstance(envelope.message, CatchUp)
            message = Message(text=text, supersedes=supersedes, sealed=sealed)
            self._stream_sender.send(message, receiver, *addresses)
        else:
            reason = f"cannot be sent: {len(text)} bytes, more than {MESSAGE_BYTES_MAX}"
            self.refuse(Refusal.UNSENDABLE, reason, addresses[0])

    def receive(self, arrived: Iterable[Arrived], *, by_stream: bool = False) -> None:
        """
        Deliver or refuse each message in *arrived*, which holds (message, source address) pairs.

        *by_stream* is true if the messages came over TCP. In that case they may be longer than a
        datagram, and may have any source port.
        """
        opened: list[Envelope] = []
        for message, source in arrived:
            try:
                opened += self._open(message, source, by_stream=by_stream)
            except (RefusedError, MalformedDatagramError) as error:
                if message.startswith(BULLETIN_MARK):
                    self._receive_bulletin(message, source)
                else:
                    self._refuse_for(error, source)
                    if isinstance(error, RefusedError) and not by_stream:
                        self.on_turned_away(error.refusal, source[:2])
        if opened:
            self.on_envelopes(*opened)

    def _receive_bulletin(self, message: bytes, source: SocketAddress) -> None:
        bulletin = checked(message, self.seals.keys)
        if bulletin is None:
            reason = "a bulletin that none of this server's keys has signed"
            self.refuse(Refusal.UNKNOWN_KEY, reason, source)
        else:
            self.on_bulletin(bulletin, str(Address(host=source[0], port=source[1])))

    def _receive_long(self, message: bytes, source: SocketAddress) -> None:
        """Decrypt and decode *message* in a thread, and then deliver or refuse it."""
        # Give the thread a copy of the encryption keys, because they may change while it runs.
        seals = copy(self.seals)

        def convert() -> tuple[Envelope, ClusterKey | None, int]:
            text, key = seals.open(message)
            work = work_in(text)
            if text.startswith(_FORWARD) and not self.takes_request(work):
                raise RefusedError(Refusal.DISPLACED, _TOO_MANY)
            self.prepare(envelope := decode_envelope(text, self._own_messages))
            return envelope, key, work

        def deliver(converted: Callable[[], tuple[Envelope, ClusterKey | None, int]]) -> None:
            try:
                envelope, key, work = converted()
                admitted = self._admit(envelope, key, source, by_stream=True)
            except (RefusedError, MalformedDatagramError) as error:
                self._refuse_for(error, source)
            else:
                self.long_messages.note(work)
                self.on_long()
                self.on_envelopes(*admitted)

        if not self.long_messages.convert(len(message), convert, deliver):
            self.refuse(Refusal.DISPLACED, _TOO_MANY, source)

    def _refuse_for(
        self, error: RefusedError | MalformedDatagramError, source: SocketAddress
    ) -> None:
        if isinstance(error, RefusedError):
            self.refuse(error.refusal, str(error), source)
        elif isinstance(error, UnknownMessageError):
            self.refuse(Refusal.NO_STRATEGY, str(error), source)
        else:
            self.refuse(Refusal.MALFORMED, f"malformed datagram: {error}", source)

    def refuse(self, refusal: Refusal, reason: str, where: SocketAddress | str) -> None:
        """Count and report a dropped message. *where* is its source or its destination."""
        self.refused[refusal] += 1
        if refusal is Refusal.WRONG_ADDRESS:
            self.address_book.resolver.doubt()
        text = where if isinstance(where, str) else str(Address(host=where[0], port=where[1]))
        self.last_refused[refusal] = text
        self._on_refused(reason, text)

    def _open(self, message: bytes, source: SocketAddress, *, by_stream: bool) -> list[Envelope]:
        """
        Decrypt, decode and check *message*; return a list that holds its envelope.

        The list is empty for a notice that the Paxos code need not see. It is also empty for a long
        message, which is decoded in a thread and delivered later.

        Raises RefusedError or MalformedDatagramError if the message must be dropped.
        """
        if len(message) > DATAGRAM_BYTES_MAX and not by_stream:
            raise MalformedDatagramError(f"{len(message)} bytes, more than {DATAGRAM_BYTES_MAX}")
        text, key = message, None
        if (self.seals.extra_bytes or text.startswith(MARK)) and len(text) <= LONG_BYTES:
            text, key = self.seals.open(message)
        if by_stream and is_long(text):
            self._receive_long(message, source)
            return []
        envelope = decode_envelope(text, self._own_messages)
        return self._admit(envelope, key, source, by_stream=by_stream)

    def _admit(
        self, envelope: Envelope, key: ClusterKey | None, source: SocketAddress, *, by_stream: bool
    ) -> list[Envelope]:
        """
        Check the incoming *envelope*, and raise RefusedError if it must be dropped.

        *key* is the key with which it was encrypted, if any.

        Return a list of the envelopes to deliver to the Paxos code. The list holds this envelope,
        unless its message is a notice that has been fully handled here.
        """
        sender, kind = envelope.sender, type(envelope.message)
        if envelope.cluster != self._cluster:
            reason = f"a message from another cluster, {envelope.cluster}"
            raise RefusedError(Refusal.OTHER_CLUSTER, reason)
        if envelope.receiver != self._uid:
            reason = f"a message to {envelope.receiver}, not {self._uid}"
            raise RefusedError(Refusal.OTHER_RECEIVER, reason)
        if kind is WhereAreYou:
            self.callers.note(envelope, source[0])
        if by_stream or self.address_book.settled.get(sender) != source[:2]:
            self._check_source(envelope, source, by_stream=by_stream)
        if kind in _SPEAKER_OF and (speaker := _SPEAKER_OF[kind](envelope.message)) != sender:
            raise RefusedError(Refusal.WRONG_SPEAKER, f"{sender} claims to be {speaker}")
        if self.seals.extra_bytes:
            self.seals.note(sender, key)
        if kind is LongMessageComing:
            self.long_messages.expect()
            return []
        if kind in _GREETINGS or sender not in self.last_heard:
            self._on_greeting(envelope := self._unmarked(envelope))
        self.last_heard[sender] = self._seconds()
        return [] if kind in _NOTICES else [envelope]

    def _unmarked(self, envelope: Envelope) -> Envelope:
        unmarked = self._questions.unmarked(envelope)
        if unmarked is None:
            reason = f"an answer of {envelope.sender} to a question from before this start"
            raise RefusedError(Refusal.LATE_ANSWER, reason)
        return unmarked

    def _check_source(self, envelope: Envelope, source: SocketAddress, *, by_stream: bool) -> None:
        """Raise RefusedError unless the sender of *envelope* may send from *source*."""
        book, sender = self.address_book, envelope.sender
        host, port = source[0], port_in(envelope) if by_stream else source[1]
        if (
            book.knows(envelope, host, port)
            or (book.meets_stranger(envelope, host, port) and self._vet(envelope))
            # Over TCP, a known host is enough: if a peer is behind a TCP proxy, the port that it
            # reports differs from the port that we know.
            or (by_stream and book.knows(envelope, host, None))
        ):
            return
        where = book.address_of(sender)
        if where is None:
            reason = f"{sender} is not another server of this cluster"
            raise RefusedError(Refusal.UNKNOWN_SENDER, reason)
        reason = f"{sender} sends from {where}, not from this address"
        raise RefusedError(Refusal.WRONG_ADDRESS, reason)

    def _vet(self, envelope: Envelope) -> bool:
        """
        Tell whether to accept a message from a sender at an unknown address.

        The sender must first answer a WhereAreYou probe from this server. Until it has answered,
        all its messages except probes are refused. This keeps stray datagrams from changing this
        server's state.
        """
        book, uid = self.address_book, envelope.sender
        book.resolver.doubt()
        if isinstance(envelope.message, IAmAt) and self._questions.unmarked(envelope) is not None:
            book.answering.add(uid)
        if uid in book.answering:
            return True
        self._ask(uid)
        return isinstance(envelope.message, WhereAreYou)


class Datagrams:
    """A server's UDP socket. Incoming datagrams are passed to ``arrivals.receive``."""

    def __init__(self, arrivals: Arrivals) -> None:
        self._arrivals = arrivals
        self._port: Any = None
        self._socket: socket.socket | None = None

    def listen(self, reactor: Reactor, own: SocketAddress) -> None:
        """Start listening on the address *own*, or raise OSError or CannotListenError."""
        host, port = own
        self._port = reactor.listenUDP(port, DatagramProtocol(), interface=host)
        # Replace Twisted's read method, which delivers one datagram at a time instead of a batch.
        self._port.doRead = self.read
        handle = self._socket = self._port.getHandle()
        for option in (socket.SO_RCVBUF, socket.SO_SNDBUF):
            with suppress(OSError):
                handle.setsockopt(socket.SOL_SOCKET, option, BUFFER_BYTES)

    def close(self) -> None:
        """Stop receiving and sending."""
        port, self._port, self._socket = self._port, None, None
        if port is not None:
            port.stopListening()

    def send(self, datagram: bytes, receiver: str, address: SocketAddress) -> None:
        """Send *datagram* to *receiver* at *address*. If that fails, count and report the loss."""
        reason = "the socket is closed"
        if self._socket is not None:
            try:
                # Use the socket directly: Twisted's transport would parse the address four times.
                self._socket.sendto(datagram, address)
            except OSError as error:
                reason = error.strerror or str(error)
            else:
                return
        sentence = f"cannot reach {receiver}: {reason}"
        self._arrivals.refuse(Refusal.UNREACHABLE, sentence, address)

    def read(self) -> None:
        """
        Read the waiting datagrams, and deliver them as one batch. Called by the reactor.

        The server saves its state to disk only once per batch. Messages pile up during a save, so a
        server with a slow disk would never catch up if it saved after every message.
        """
        assert self._socket is not None, "only an open port is read"
        arrived: list[Arrived] = []
        try:  # noqa: SIM105 - suppress() is slower, and this is a hot path
            arrived += map(self._socket.recvfrom, _READS)
        except OSError:
            pass  # No more datagrams wait. Those that were read before the error are in the list.
        self._arrivals.receive(arrived)
