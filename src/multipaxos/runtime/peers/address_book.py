"""
Tracks the network addresses of the other servers.

Addresses come from the configuration, from the chain, and from incoming messages.
"""

from collections.abc import Callable, Mapping
from typing import TypeAlias

from composable_paxos import PeerID
from multipaxos.chain.messages import Envelope
from multipaxos.configuration.address import Address, address_or_none
from multipaxos.machines.charter import Charter
from multipaxos.runtime.peers.resolver import Resolver, SocketAddress

PeerPosition: TypeAlias = tuple[str, int]
"""The id of a server's chain, and the number of the link that the server is working on."""

UNKNOWN_PEERS_MAX = 32
"""
The maximum number of unknown senders whose addresses are remembered.

The limit keeps stray traffic from filling the memory.
"""


class AddressBook:
    """
    Decides to which address a server's messages are sent, and from which they are accepted.

    A server can have two addresses: one in the chain, and one in the configuration (*configured*).
    They differ if an operator has moved the server and its data to a new address, and has edited
    the configuration. Messages go to both addresses until a message from that server arrives. From
    then on, they go to the address from which its latest message came.

    There are two exceptions:

    - If a server was added to the cluster and does not vote yet, only its address in the chain is
      used.
    - Suppose that a server has sent a message from its address in the chain. If a sender with the
      same name and no stored state then appears at the configured address, it is refused.

    Both the chain and the configuration can be out of date, because the membership may have changed
    while this server was down, or this server may have lost its disk. So a message from an unknown
    name or address is considered if its sender may have newer information.
    :meth:`accepts_unknown_source` decides that by comparing the sender's position in the chain with
    this server's, which the callback *position* returns.
    """

    def __init__(
        self, configured: Mapping[PeerID, Address], position: Callable[[], PeerPosition]
    ) -> None:
        self._configured = configured
        self._replicated: dict[PeerID, Address] = {}
        """The members' addresses as the chain records them."""
        self._former_members: tuple[Address, ...] = ()
        """
        The members' addresses before a restore from backup, or a forced recovery after quorum loss.

        These servers are sent nothing but notices that their chain has been replaced; see
        :mod:`.removal_notices`.
        """
        self._position = position
        self._joining: set[PeerID] = set()
        """The servers that have been added to the cluster, but do not vote yet."""
        self._last_source: dict[PeerID, Address] = {}
        """The source address of each peer's latest message."""
        self._confirmed: set[PeerID] = set()
        """The peers that have sent a message from the address that the chain records."""
        self._unknown_peers: dict[PeerID, SocketAddress] = {}
        """
        The source address of each sender whose name or address is unknown.

        It is cleared whenever the cluster's membership changes.
        """
        self.verified_unknown_peers: set[PeerID] = set()
        """The senders at unknown addresses that have answered a probe from this server."""
        self.cached_addresses: dict[PeerID, SocketAddress] = {}
        """
        A cache of each peer's numeric address. It is cleared when an address may have changed.
        """
        self.resolver = Resolver(on_change=self.cached_addresses.clear)
        self.resolver.track(configured.values())

    def update_members(self, charter: Charter, local_uid: PeerID) -> None:
        """
        Take the members' addresses from *charter*.

        A removed member keeps its address here, so that it can be notified of its removal.
        """
        addresses = {
            server.uid: address_or_none(server.peer)
            for server in charter.members
            if server.uid != local_uid
        }
        changed = {
            uid: address
            for uid, address in addresses.items()
            if address and address != self._replicated.get(uid)
        }
        self._replicated |= changed
        self._update_resolver()
        # A member has no birth until it may vote.
        self._joining = {member.uid for member in charter.members if not member.birth}
        self._confirmed -= changed.keys()
        for uid in changed.keys() | self._joining:
            self._last_source.pop(uid, None)
        self._unknown_peers.clear()
        self.cached_addresses.clear()

    def set_former_members(self, addresses: tuple[Address, ...]) -> None:
        """Store the *addresses* of the members from before a restore or a forced recovery."""
        if addresses != self._former_members:
            self._former_members = addresses
            self._update_resolver()

    def _update_resolver(self) -> None:
        self.resolver.track(
            [*self._configured.values(), *self._replicated.values(), *self._former_members]
        )

    # -- sending -----------------------------------------------------------------------------------

    def destinations(self, uid: PeerID) -> tuple[SocketAddress, ...]:
        """Return where to send messages to *uid*: several addresses if the right one is unknown."""
        last_source = self._last_source.get(uid)
        if last_source is not None and uid not in self._unknown_peers:
            return self.resolver.resolved[last_source][:1]
        targets = [
            resolved
            for address in self._listed_addresses(uid)
            for resolved in self.resolver.resolved[address][:1]
        ]
        if uid in self._unknown_peers:
            targets.append(self._unknown_peers[uid])
        return tuple(dict.fromkeys(targets))

    def former_destinations(self) -> list[SocketAddress]:
        """Return the IP address and port of each former member."""
        return [
            resolved
            for address in self._former_members
            for resolved in self.resolver.resolved[address][:1]
        ]

    def why_unreachable(self, uid: PeerID) -> str:
        """Explain why there is no address to which messages for the server *uid* can be sent."""
        address = self.address_of(uid)
        if address is None:
            return "there is no other server with that name"
        return self.resolver.why_unresolved(address)

    def address_of(self, uid: PeerID) -> Address | None:
        """Return the address of *uid* as written, before any DNS lookup; None if it is unknown."""
        return self._last_source.get(uid) or next(iter(self._listed_addresses(uid)), None)

    # -- receiving ---------------------------------------------------------------------------------

    def accepts_known_source(self, envelope: Envelope, host: str, port: int | None) -> bool:
        """
        Return whether *host* and *port* are a known address of the sender of *envelope*.

        A *port* of None matches any port. A matching address is remembered as the one in use.
        """
        uid = envelope.sender
        last_source = self._last_source.get(uid)
        if last_source is None or not self.resolver.resolves_to(last_source, host, port):
            matches = [
                address
                for address in self._listed_addresses(uid)
                if self.resolver.resolves_to(address, host, port)
            ]
            may_be_impostor = uid in self._confirmed and not envelope.chain_id
            if not matches or (may_be_impostor and matches[0] != self._replicated[uid]):
                return False
            # A TCP message does not show the sender's port, so two addresses on one host may both
            # match. Record the address only if it is certain.
            if port is not None or len(matches) == 1:
                self._last_source[uid] = matches[0]
                if matches[0] == self._replicated.get(uid):
                    self._confirmed.add(uid)
        if port is not None:
            self._unknown_peers.pop(uid, None)
        if uid in self._last_source and uid not in self._unknown_peers:
            self.cached_addresses[uid] = self.resolver.resolved[self._last_source[uid]][0]
        return True

    def accepts_unknown_source(self, envelope: Envelope, host: str, port: int | None) -> bool:
        """
        Return whether a sender at an unknown address may have newer information than this server.

        If so, remember the sender's address.

        The sender must have a chain, and one of these must be true:

        - This server has no chain.
        - This server knows no address for the sender's name.
        - The sender has the same chain as this server, and is further ahead in it.

        *port* is None for most messages over TCP. Such a message is accepted only if the port is
        known from an earlier message of the same sender and host.
        """
        uid = envelope.sender
        chain_id, instance = self._position()
        is_ahead = envelope.chain_id == chain_id and envelope.instance > instance
        may_be_newer = is_ahead or not chain_id or not self._listed_addresses(uid)
        if not (envelope.chain_id and may_be_newer and uid != envelope.receiver):
            return False
        if port is None:
            return uid in self._unknown_peers and self._unknown_peers[uid][0] == host
        if uid not in self._unknown_peers and len(self._unknown_peers) >= UNKNOWN_PEERS_MAX:
            return False
        if self._unknown_peers.get(uid) != (host, port):
            self._unknown_peers[uid] = (host, port)
            self.verified_unknown_peers.discard(uid)
            self.cached_addresses.pop(uid, None)
        return True

    def is_known_host(self, host: str) -> bool:
        """Return whether *host* belongs to a peer, or to an unknown sender that was verified."""
        verified = tuple(
            address
            for uid, address in self._unknown_peers.items()
            if uid in self.verified_unknown_peers
        )
        address_lists = (*self.resolver.resolved.values(), verified)
        return any(host == ip for addresses in address_lists for ip, _ in addresses)

    def _listed_addresses(self, uid: PeerID) -> list[Address]:
        """
        Return the known addresses of *uid*: first the one in the chain, then the configured one.

        A server that was added and does not vote yet gets only the first of them.
        """
        sources = (self._replicated, self._configured)
        addresses = [source[uid] for source in sources if uid in source]
        return addresses[:1] if uid in self._joining else addresses
