"""
Decides when to send removal notices to former members of the cluster.

A removal notice is a signed message that informs a server that it was removed, or that its chain
was replaced by a new chain; see :mod:`multipaxos.runtime.peers.removal_notices`.
"""

from collections.abc import Callable

from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.successor_chains import predecessor_of
from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.config import Config
from multipaxos.configuration.former_servers import read_former_servers
from multipaxos.front_end.requests.interface import NO_MAJORITY
from multipaxos.runtime.node.health.connectivity import ConnectivityMonitor
from multipaxos.runtime.peers.messenger import PeerMessenger
from multipaxos.runtime.peers.receiving import DropReason
from multipaxos.runtime.peers.removal_notices import build_notice, sign_notice
from multipaxos.runtime.peers.resolver import SocketAddress
from multipaxos.system.log_once import LogOnce

REFUSALS_OF_FORMER_SERVERS = frozenset(
    {DropReason.DECRYPTION_FAILED, DropReason.WRONG_ADDRESS, DropReason.OTHER_RECEIVER}
)
"""
If a message is refused for one of these reasons, its sender may be a former member of the cluster.

These refusals occur when another server has taken over the sender's name, or the address to which
the sender writes.
"""
REPLIES_MAX = 16
"""
The maximum number of notices sent as replies between two calls of :meth:`RemovalNotifier.poll`.

The limit keeps this server from amplifying stray traffic.
"""


class RemovalNotifier:
    """
    Sends removal notices to servers that are no longer members of this server's cluster.

    Usually a removal notice is sent in reply to a message that was refused.

    That is not enough if a new cluster was restored from a backup, or forced after quorum loss. The
    old servers may know none of the new addresses, so no message from them arrives. The new cluster
    therefore also sends notices, unasked, to the former servers that the operator has listed.
    """

    def __init__(
        self,
        replica: BaseReplicatedValue,
        messenger: PeerMessenger,
        connectivity: ConnectivityMonitor,
        config: Config,
        warn: Callable[[str], None],
    ) -> None:
        """*warn* receives a warning if the list of former servers is invalid."""
        self._replica = replica
        self._messenger = messenger
        self._config = config
        self._warn = warn
        self._connectivity = connectivity
        self._replied_to: set[SocketAddress] = set()
        """The addresses that were sent a removal notice as a reply since :meth:`poll` last ran."""
        self._warnings = LogOnce()

    def on_message_refused(self, refusal: DropReason, source: SocketAddress) -> None:
        """Send a removal notice to *source* if *refusal* suggests that it is a former member."""
        may_have_old_key = (
            refusal is DropReason.UNKNOWN_KEY and self._messenger.encryption.retired_secrets
        )
        may_reply = source not in self._replied_to and len(self._replied_to) < REPLIES_MAX
        if may_reply and (may_have_old_key or refusal in REFUSALS_OF_FORMER_SERVERS):
            self._replied_to.add(source)
            self._send_notice(source)

    def poll(self) -> None:
        """
        Notify the listed former servers, if this cluster has replaced an earlier cluster.

        Call this method about once a second.
        """
        self._replied_to.clear()
        address_book = self._messenger.address_book
        first_link = self._replica.founding
        if not predecessor_of(first_link) or self._config.path is None:
            return
        try:
            address_book.set_former_members(tuple(read_former_servers(self._config.path)))
        except ConfigError as error:
            if self._warnings.is_due(str(error)):
                self._warn(f"keeps its list of former servers: {error}")
        for address in address_book.former_destinations():
            self._send_notice(address)

    def _send_notice(self, address: SocketAddress) -> None:
        """Send a removal notice to *address*, unless a current member has that address."""
        address_book = self._messenger.address_book
        encryption = self._messenger.encryption
        lacks_majority = self._connectivity.why_cut_off == NO_MAJORITY
        notice = build_notice(self._replica, lacks_majority=lacks_majority)
        membership = self._replica.snapshot.charter
        if notice is None or membership is None:
            return
        if any(address in address_book.destinations(member.uid) for member in membership.members):
            return
        secrets = [key.removal_notice_secret for key in encryption.keys if key]
        secrets += encryption.retired_secrets
        self._messenger.send_removal_notice(sign_notice(notice, secrets), address)
