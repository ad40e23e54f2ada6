"""
Tries each peer's TCP port, so that a firewall shows before the first large message needs that port.

The result is only reported. A cluster whose messages all fit in datagrams works without TCP, so a
failed check must not cut a peer off, as :mod:`.blocked_tcp` does.
"""

from collections.abc import Iterable
from typing import Any

from twisted.internet.protocol import ClientFactory, Protocol
from twisted.python.failure import Failure
from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.loop.reactor import Reactor, Timeout
from multipaxos.runtime.peers.address_book import AddressBook
from multipaxos.runtime.peers.resolver import SocketAddress
from multipaxos.runtime.peers.stream_sender import PROOF_SECONDS

CONNECT_SECONDS_MAX = 3.0
RETRY_SECONDS = 8.0
"""The pause after a failed attempt."""
RECHECK_SECONDS = 300.0
"""The pause after a successful attempt. A firewall's rules may change while the servers run."""
FAILURES_MIN = 2
"""How many attempts in a row must fail. One may fail because the peer is just restarting."""


class TcpChecks:
    """Checks the TCP ports of the running peers, at the addresses in *address_book*."""

    def __init__(self, address_book: AddressBook) -> None:
        self._address_book = address_book
        self._checks: dict[tuple[PeerID, SocketAddress], _PortCheck] = {}
        self._reactor: Reactor | None = None
        self._local_host = ""

    @property
    def blocked_peers(self) -> set[PeerID]:
        """The running peers that accept no connection."""
        return {uid for (uid, _), check in self._checks.items() if check.failures >= FAILURES_MIN}

    def start(self, reactor: Reactor, local_host: str) -> None:
        """Connect from *local_host*, as the connections for messages do."""
        self._reactor = reactor
        self._local_host = local_host

    def close(self) -> None:
        """End all checks."""
        self.update(running_peers=())
        self._reactor = None

    def update(self, running_peers: Iterable[PeerID]) -> None:
        """
        Check the *running_peers*, and forget all others.

        So a peer that comes back or moves is checked at once: it may have a new host.
        """
        if self._reactor is None:
            return
        destinations = {uid: self._address_book.destinations(uid) for uid in running_peers}
        # A peer with several addresses has not shown yet which of them it uses.
        targets = {(uid, found[0]) for uid, found in destinations.items() if len(found) == 1}
        for target in self._checks.keys() - targets:
            self._checks.pop(target).stop()
        for uid, address in sorted(targets - self._checks.keys()):
            self._checks[uid, address] = _PortCheck(self._reactor, address, self._local_host)


class _PortCheck(ClientFactory):
    """Connects to *address* now and then, and sends nothing."""

    noisy = False

    def __init__(self, reactor: Reactor, address: SocketAddress, local_host: str) -> None:
        self.failures = 0
        """How many attempts in a row have failed."""
        self._reactor = reactor
        self._address = address
        self._local_host = local_host
        self._connector: Any = None
        """Twisted's connector, during an attempt."""
        self._timer = Timeout()
        self._connect()

    def stop(self) -> None:
        """Make no more attempts, and end the current one without a result."""
        self._timer.cancel()
        connector = self._connector
        self._connector = None
        if connector is not None:
            connector.disconnect()

    @override
    def startedConnecting(self, connector: Any) -> None:
        self._connector = connector

    @override
    def buildProtocol(self, addr: Any) -> Protocol:
        # A TCP proxy accepts each connection, and closes it if it cannot reach the peer.
        self._timer.set(self._reactor, PROOF_SECONDS, self._succeed)
        return Protocol()

    @override
    def clientConnectionFailed(self, connector: Any, reason: Failure) -> None:
        self._fail(connector)

    @override
    def clientConnectionLost(self, connector: Any, reason: Failure) -> None:
        self._fail(connector)

    def _connect(self) -> None:
        host, port = self._address
        self._reactor.connectTCP(
            host, port, self, timeout=CONNECT_SECONDS_MAX, bindAddress=(self._local_host, 0)
        )

    def _succeed(self) -> None:
        self.stop()
        self.failures = 0
        self._timer.set(self._reactor, RECHECK_SECONDS, self._connect)

    def _fail(self, connector: Any) -> None:
        if connector is self._connector:
            self._connector = None
            self.failures += 1
            self._timer.set(self._reactor, RETRY_SECONDS, self._connect)
