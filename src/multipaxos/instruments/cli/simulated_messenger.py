"""
The production peer messenger with its sockets removed, for use in the simulator.

It lives in the CLI because the simulator must not import the server runtime.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from composable_paxos import Accept, Accepted, Promise
from multipaxos.chain.messages import Answered, Envelope
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.composition import custom_messages
from multipaxos.configuration.address import Address, address_or_none
from multipaxos.configuration.config import Config, ServerConfig
from multipaxos.instruments.simulation.servers.addresses import ConfiguredAddresses, ProbePeer
from multipaxos.runtime.peers.messenger import PeerMessenger
from multipaxos.runtime.peers.resolver import SocketAddress
from multipaxos.runtime.peers.stream_sender import QueuedMessage

ENVELOPE_OVERHEAD_BYTES = 400
"""The bytes that a message needs in addition to the link or the read's result that it carries."""

EPHEMERAL_PORT = 50_000
"""The source port of every TCP connection."""


@dataclass(frozen=True, slots=True)
class Packet:
    """A *payload* from *source*; *is_tcp* is false for a datagram."""

    payload: bytes
    source: SocketAddress
    is_tcp: bool


class SocketlessMessenger(PeerMessenger):
    """
    Encodes, routes, validates and decodes messages, but returns them instead of sending them.

    If a simulation lowers the size limit for links, it also applies to the messages that carry a
    link, and to ``Answered``, the master's reply to a forwarded read.
    """

    def __init__(
        self, replica: BaseReplicatedValue, configuration: ConfiguredAddresses, ask: ProbePeer
    ) -> None:
        """*ask* requests a peer's position in the chain."""
        servers = {
            uid: ServerConfig(uid=uid, peer=_parse_address(text), client=_parse_address(text))
            for uid, text in configuration.items()
        }
        self._arrived: list[Envelope] = []
        super().__init__(
            Config(cluster=replica.membership.cluster, servers=servers),
            replica.uid,
            on_envelopes=lambda *envelopes: self._arrived.extend(envelopes),
            on_refused=lambda _reason, _address: None,
            position=lambda: (replica.chain_id, replica.instance),
            send_probe=ask,
            custom_messages=custom_messages(replica),  # Those of a user's protocol extensions.
        )
        self._bytes_max = replica.link_bytes_max + ENVELOPE_OVERHEAD_BYTES
        self._packets: dict[str, Packet] = {}
        vars(self.udp)["send"] = self._capture_datagram
        vars(self._stream_sender)["send"] = self._capture_tcp_message

    def pack(self, envelope: Envelope) -> Mapping[str, Packet]:
        """Return the packets that carry *envelope*, by destination."""
        self._packets = {}
        self.send(envelope)
        if not isinstance(envelope.message, Accept | Promise | Accepted | Answered):
            return self._packets
        return {
            address: packet
            for address, packet in self._packets.items()
            if len(packet.payload) <= self._bytes_max
        }

    def unpack(self, packet: object) -> Envelope | None:
        """Return the envelope in *packet*, or None if it is refused."""
        assert isinstance(packet, Packet), "only a messenger makes packets"
        self.receive([(packet.payload, packet.source)], via_tcp=packet.is_tcp)
        return self._arrived.pop() if self._arrived else None

    def _capture_datagram(self, payload: bytes, _receiver: str, address: SocketAddress) -> None:
        source = (self._local_address.host, self._local_address.port)
        self._packets["{}:{}".format(*address)] = Packet(payload, source, is_tcp=False)

    def _capture_tcp_message(
        self, message: QueuedMessage, _receiver: str, *addresses: SocketAddress
    ) -> None:
        for host, port in addresses:
            source = (self._local_address.host, EPHEMERAL_PORT)
            self._packets[f"{host}:{port}"] = Packet(message.payload, source, is_tcp=True)


def _parse_address(text: str) -> Address:
    address = address_or_none(text)
    assert address is not None, "the simulator makes valid addresses"
    return address
