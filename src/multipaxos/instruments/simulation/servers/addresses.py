"""
The network addresses of simulated servers: the actual ones, and those in configuration files.

A *messenger* is the part of a real server that encodes messages and looks up their addresses.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Protocol, TypeAlias

from composable_paxos import PeerID
from multipaxos.chain.messages import Envelope
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.machines.charter import Charter

ConfiguredAddresses: TypeAlias = Mapping[PeerID, str]
"""The peer address of each server that a configuration file lists."""
ProbePeer: TypeAlias = Callable[[PeerID], None]
"""
A function that a server calls when it gets a message from a peer that it does not know.

The function requests that peer's position in the replicated log.
"""


class Messenger(Protocol):
    """A real server's codec and address book, without sockets."""

    def update_members(self, charter: Charter) -> None:
        """Take the members' addresses from *charter*."""

    def pack(self, envelope: Envelope) -> Mapping[str, object]:
        """Return the packets for *envelope*, a message with its header, by destination address."""

    def unpack(self, packet: object) -> Envelope | None:
        """Return the envelope in *packet*, or None if it is refused."""


MessengerFactory: TypeAlias = Callable[
    [BaseReplicatedValue, ConfiguredAddresses, ProbePeer], Messenger
]


class Addresses:
    """
    The servers' addresses and configuration files, and the packets between their messengers.

    If the argument *make_messenger* is None, the servers have no messengers. Messages are then
    delivered without being encoded, and the addresses are ignored.
    """

    def __init__(
        self,
        uids: Sequence[PeerID],
        founders: Sequence[PeerID],
        make_messenger: MessengerFactory | None = None,
    ) -> None:
        """
        Give each server in *uids* an address and a configuration file.

        A server's file lists that server and the *founders*, the cluster's original members.
        """
        self.are_enabled = make_messenger is not None
        self.actual: dict[PeerID, str] = {}
        """Each server's actual address."""
        self.configurations: dict[PeerID, ConfiguredAddresses] = {}
        """Each server's configuration file, which may be out of date."""
        self._make_messenger = make_messenger
        self._assigned_count = 0
        self._messengers: dict[PeerID, Messenger] = {}
        self._packets: dict[int, tuple[Envelope, str, object]] = {}
        """
        The packet of every envelope so far, by the envelope's ``id()``. Entries are never removed,
        because a duplicate may arrive at any time.
        """
        for uid in uids:
            self.assign_new_address(uid)
        for uid in uids:
            self.configure(uid, founders)

    def assign_new_address(self, uid: PeerID) -> None:
        """Give *uid* an address that was never used. Some servers share a host."""
        self._assigned_count += 1
        host_number = 1 + self._assigned_count // 2 % 254
        port = 7100 + self._assigned_count
        self.actual[uid] = f"192.0.2.{host_number}:{port}"

    def configure(self, uid: PeerID, listed: Sequence[PeerID]) -> None:
        """Write the configuration of *uid*, with the *listed* servers' current addresses."""
        self.configurations[uid] = {peer: self.actual[peer] for peer in (*listed, uid)}

    def connect(
        self, replica: BaseReplicatedValue, probe_peer: ProbePeer
    ) -> Callable[[Charter], None]:
        """
        Create a messenger for *replica*, whose server is starting.

        Return a function that notifies the messenger of changes to the cluster's member list.
        """
        if self._make_messenger is None:
            return lambda _charter: None
        uid = replica.uid
        self._messengers[uid] = self._make_messenger(replica, self.configurations[uid], probe_peer)
        return self._messengers[uid].update_members

    def encode(self, envelope: Envelope) -> bool:
        """Encode *envelope*; return whether its sender has the receiver's current address."""
        address = self.actual[envelope.receiver]
        packet = self._messengers[envelope.sender].pack(envelope).get(address)
        if packet is not None:
            # The entry keeps the envelope alive, so that its id cannot be reused.
            self._packets[id(envelope)] = (envelope, address, packet)
        return packet is not None

    def decode(self, envelope: Envelope) -> Envelope | None:
        """Decode the packet of *envelope*; None if the receiver has moved or refuses the packet."""
        _, address, packet = self._packets.get(id(envelope), (envelope, None, None))
        if address != self.actual[envelope.receiver]:
            return None
        return self._messengers[envelope.receiver].unpack(packet)
