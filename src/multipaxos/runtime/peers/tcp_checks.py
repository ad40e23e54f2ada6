"""
Tries each peer's TCP port, so that a firewall shows before the first large message needs that port.

A port is tried only just after its server was heard from, so a server that is down is never taken
for a firewall. The result is only reported. A cluster whose messages all fit in datagrams works
without TCP, so a failed check must not cut a peer off, as :mod:`.blocked_tcp` does.
"""

from collections import defaultdict
from math import inf
from typing import Any

from twisted.internet.protocol import ClientFactory
from twisted.python.failure import Failure
from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.loop.reactor import Reactor
from multipaxos.runtime.peers.address_book import AddressBook

CONNECT_SECONDS_MAX = 3.0
INTERVAL_SECONDS = 60.0
"""The time between two checks of a peer. A firewall's rules may change while the servers run."""
SILENCE_SECONDS = 10.0
"""A peer that returns after this long is checked at once, because it may have a new host."""
FAILURES_MIN = 2
"""How many attempts in a row must fail. The peer may stop just after it was heard from."""


class TcpChecks:
    """Checks the peers' TCP ports, at the addresses in *address_book*."""

    def __init__(self, address_book: AddressBook) -> None:
        self._address_book = address_book
        self._checks: defaultdict[PeerID, _PortCheck] = defaultdict(_PortCheck)
        self._reactor: Reactor | None = None
        self._local_host = ""

    @property
    def blocked_peers(self) -> set[PeerID]:
        """The peers that accepted no connection when they were last checked."""
        return {uid for uid, check in self._checks.items() if check.failures >= FAILURES_MIN}

    def start(self, reactor: Reactor, local_host: str) -> None:
        """Connect from *local_host*, as the connections for messages do."""
        self._reactor = reactor
        self._local_host = local_host

    def close(self) -> None:
        """End all checks."""
        self._reactor = None
        for check in self._checks.values():
            if check.connector is not None:
                check.connector.stopConnecting()

    def peer_heard(self, uid: PeerID) -> None:
        """Note that a message of *uid* has just arrived, and try its port if that is due."""
        addresses = self._address_book.destinations(uid)
        # A peer with several addresses has not shown yet which of them it uses.
        if self._reactor is None or len(addresses) != 1:
            return
        now = self._reactor.seconds()
        check = self._checks[uid]
        if check.is_due(now):
            check.tried_at = now
            host, port = addresses[0]
            self._reactor.connectTCP(
                host, port, check, timeout=CONNECT_SECONDS_MAX, bindAddress=(self._local_host, 0)
            )
        check.heard_at = now


class _PortCheck(ClientFactory):
    """The attempts to connect to one peer. Each connection is closed at once."""

    noisy = False

    def __init__(self) -> None:
        self.failures = 0
        """How many attempts in a row have failed."""
        self.heard_at = -inf
        self.tried_at = -inf
        self.connector: Any = None
        """Twisted's connector, during an attempt."""

    def is_due(self, now: float) -> bool:
        """Return whether the next attempt should begin."""
        is_in_doubt = 0 < self.failures < FAILURES_MIN
        is_back = now - self.heard_at >= SILENCE_SECONDS
        is_outdated = now - self.tried_at >= INTERVAL_SECONDS
        return self.connector is None and (is_in_doubt or is_back or is_outdated)

    @override
    def startedConnecting(self, connector: Any) -> None:
        self.connector = connector

    @override
    def buildProtocol(self, addr: Any) -> None:
        """Note the success. Twisted closes a connection that gets no protocol."""
        self.connector = None
        self.failures = 0

    @override
    def clientConnectionFailed(self, connector: Any, reason: Failure) -> None:
        self.connector = None
        self.failures += 1
