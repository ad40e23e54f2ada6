"""
Decides which former servers are sent a bulletin: a notice that they are no longer members.

A bulletin is signed. It tells a server that it was removed, or that its chain (its replicated log)
was replaced by a new one; see :mod:`multipaxos.runtime.peers.bulletins`.
"""

from collections.abc import Callable

from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.succession import predecessor_of
from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.config import Config
from multipaxos.configuration.former_servers import read_former_servers
from multipaxos.front_end.requests.interface import NO_MAJORITY
from multipaxos.runtime.node.contact import Contact
from multipaxos.runtime.peers.arrivals import Refusal
from multipaxos.runtime.peers.bulletins import bulletin_of, signed
from multipaxos.runtime.peers.messenger import PeerMessenger
from multipaxos.runtime.peers.resolver import SocketAddress

REFUSALS_OF_FORMER_SERVERS = frozenset(
    {Refusal.BROKEN_SEAL, Refusal.WRONG_ADDRESS, Refusal.OTHER_RECEIVER}
)
"""
If a message is refused for one of these reasons, its sender may be a former member of the cluster.

These refusals occur when another server has taken over the sender's name, or the address to which
the sender writes.
"""
REPLIES_MAX = 16
"""
The maximum number of bulletins sent as replies between two calls of :meth:`Announcer.poll`.

The limit keeps this server from amplifying stray traffic.
"""


class Announcer:
    """
    Sends bulletins to servers that are no longer members of this server's cluster.

    Usually a bulletin is sent in reply to a message that was refused.

    That is not enough after a restore or a recovery, which starts a new cluster. The old servers
    may know none of the new addresses, so no message from them arrives. The new cluster therefore
    also sends bulletins, unasked, to the former servers that the operator has listed.
    """

    def __init__(
        self,
        replica: BaseReplicatedValue,
        messenger: PeerMessenger,
        contact: Contact,
        config: Config,
        tell: Callable[[str], None],
    ) -> None:
        """Keep the arguments. *tell* receives a warning if the list of former servers is faulty."""
        self._replica, self._messenger, self._config, self._tell = replica, messenger, config, tell
        self._contact = contact
        self._replied: set[SocketAddress] = set()
        """The addresses that were sent a bulletin as a reply since :meth:`poll` last ran."""
        self._trouble = ""
        """The last warning, which is not repeated."""

    def refused(self, refusal: Refusal, source: SocketAddress) -> None:
        """Send a bulletin to *source* if *refusal* suggests that it is a former member."""
        may_have_old_key = refusal is Refusal.UNKNOWN_KEY and self._messenger.seals.retired
        is_due = source not in self._replied and len(self._replied) < REPLIES_MAX
        if is_due and (may_have_old_key or refusal in REFUSALS_OF_FORMER_SERVERS):
            self._replied.add(source)
            self._announce(source)

    def poll(self) -> None:
        """
        Send bulletins to the listed former servers, if this cluster has replaced an earlier one.

        Call this method about once a second.
        """
        self._replied.clear()
        book = self._messenger.address_book
        if not predecessor_of(self._replica.founding) or self._config.path is None:
            return
        try:
            book.keep_former(tuple(read_former_servers(self._config.path)))
        except ConfigError as error:
            if str(error) != self._trouble:
                self._trouble = str(error)
                self._tell(f"keeps its list of former servers: {error}")
        for address in book.former_destinations():
            self._announce(address)

    def _announce(self, address: SocketAddress) -> None:
        """Send a bulletin to *address*, unless a current member has that address."""
        book, seals = self._messenger.address_book, self._messenger.seals
        lacks_majority = self._contact.why_cut_off == NO_MAJORITY
        bulletin = bulletin_of(self._replica, lacks_majority=lacks_majority)
        charter = self._replica.snapshot.charter
        if bulletin is None or charter is None:
            return
        if all(address not in book.destinations(member.uid) for member in charter.members):
            secrets = [*(key.for_bulletins for key in seals.keys if key), *seals.retired]
            self._messenger.send_bulletin(signed(bulletin, secrets), address)
