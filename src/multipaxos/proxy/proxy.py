"""
The proxy as a whole: its clients and their accounts, without any socket.

An *account* holds what all clients with the same user and password share, such as their connections
to the servers. Restoring a backup or recovering a cluster begins a new chain, and makes the old one
obsolete.
"""

from collections import Counter, deque
from collections.abc import Callable
from itertools import count
from operator import methodcaller
from typing import Any

from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import Factory, Protocol
from typing_extensions import override

from multipaxos.client.servers import shown
from multipaxos.configuration.address import ConfigError
from multipaxos.front_end.log import ThrottledLog
from multipaxos.front_end.logins import STRANGER
from multipaxos.front_end.port.budget import Budget
from multipaxos.front_end.port.connection import ClientConnection
from multipaxos.front_end.port.context import CONNECTIONS_MAX
from multipaxos.front_end.statistics import Statistics
from multipaxos.loop.reactor import Timeout
from multipaxos.proxy.account import Account, Guard, Shared
from multipaxos.proxy.passwords import Passwords
from multipaxos.proxy.server_connection import Credentials, Surroundings
from multipaxos.proxy.session import ProxySession
from multipaxos.runtime.node.internal_errors import InternalErrors
from multipaxos.system.memory import CLIENTS_SHARE, memory_bytes

ACCOUNTS_MAX = 64
"""
The maximum number of valid logins that the proxy serves at once. Each login needs a connection to
every server.
"""
CLIENT_BYTES_MAX = 256 * 2**20
"""
The limit, in bytes, on the total memory that the proxy uses for all its clients. On a host with
little memory, the limit is lower. See :class:`Budget`.
"""
CHECK_SECONDS = 1.0
"""How often the proxy closes unused accounts, and logs changes of its readiness."""
REASONS_MAX = 32
"""How many reasons for an outage are remembered, so that none is logged twice."""
UNUSED_CHECKS = 60
"""
The number of periodic checks (see CHECK_SECONDS) after which an account without clients is closed.
An unused account whose login the servers have not accepted is closed at the first check.
"""


class Proxy(Factory):
    """Accepts clients, and keeps an account for each login that they use."""

    noisy = False

    def __init__(
        self,
        around: Surroundings,
        *,
        own: Credentials = (),
        guard: Guard | None = None,
        connections_max: int = CONNECTIONS_MAX,
        make_worker: Callable[[Account], object] = lambda _: None,
    ) -> None:
        """Connect to the servers. *own* is the proxy's own login, used only for health checks."""
        bytes_max = min(CLIENT_BYTES_MAX, int(CLIENTS_SHARE * memory_bytes()))
        budget = Budget[Any](bytes_max, methodcaller("evict"))
        self.shared = Shared(
            around=around,
            guard=guard or Guard(),
            connections_max=connections_max,
            budget=budget,
            statistics=Statistics(around.log, around.clock),
            open_writes=ThrottledLog("open write", around.log, around.clock),
        )
        self.accounts: dict[Credentials, Account] = {}
        """The accounts by their credentials. Clients without a password use the empty tuple."""
        self.is_stopping = False
        self._was_refused = False
        """Whether the proxy's own password was refused at the last check."""
        self.internal_errors = InternalErrors(None, around.clock.seconds)
        self._around, self._own, self._make_worker = around, own, make_worker
        self._passwords = Passwords(around.clock, around.log, self.accounts, self._account_for)
        self._numbers = count(1)
        self._unused: Counter[Credentials] = Counter()
        """For each account without clients, how many periodic checks in a row found it unused."""
        self._closed: Counter[str] = Counter()
        """
        The counts of retries, timeouts and server switches from accounts that are now closed. They
        are kept so that the totals in the metrics do not drop.
        """
        self._logged: deque[str | None] = deque(maxlen=REASONS_MAX)
        """
        The reasons that were logged during the current outage. Once the proxy has logged that it is
        ready, this holds only None.
        """
        self._logged_chain = ""
        """The id of the last restored or recovered chain that was mentioned in the proxy's log."""
        self._logged_abandoned: set[str] = set()
        """The servers that were logged as still having an obsolete chain."""
        self._timer = Timeout()
        self._timer.set(around.clock, CHECK_SECONDS, self._check)
        self._account_for(())
        self._account_for(own)

    @override
    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        """Return a new connection. If there are too many already, it only sends an error."""
        return self.accounts[()].port.buildProtocol(addr)

    def why_not_ready(self) -> str | None:
        """Return the reason why the proxy is not ready to serve commands, or None if it is."""
        if self.is_stopping:
            return "it is stopping"
        admitted = [one for one in self.accounts.values() if one.is_admitted]
        upstream = (admitted or [self.accounts[self._own]])[0].upstream
        # Without a valid login, the proxy cannot ask a server for its status. But a server that
        # refuses the login is at least running, so count that as ready.
        is_asked = not admitted and any(
            to_server.is_refused for to_server in upstream.connections.values()
        )
        if is_asked or any(one.upstream.why_not is None for one in admitted):
            return None
        return f"it can use no server: {upstream.reasons()}"

    def take_login(self, own: Credentials) -> None:
        """Replace the login that the proxy uses for its health checks. Clients stay connected."""
        if self._account_for(own) is None:
            raise ConfigError(f"it has no room for its new login: {ACCOUNTS_MAX} are in use")
        self._unused[self._own] = UNUSED_CHECKS  # Close the old account once it is unused.
        self._own = own

    @property
    def is_own_login_refused(self) -> bool:
        """Whether the servers refuse the proxy's own login, which it uses for health checks."""
        return bool(self._own) and self.accounts[self._own].login is STRANGER

    def abandoned_servers(self) -> dict[str, str]:
        """Return a description of each reachable server that has an obsolete chain, by address."""
        to_servers = (
            to_server
            for one in self.accounts.values()
            for to_server in one.upstream.connections.values()
        )
        return {
            shown(to_server.server): why
            for to_server in to_servers
            if to_server.status and (why := to_server.why_over)
        }

    def counts(self) -> Counter[str]:
        """Return the numbers of retries, of timeouts, and of switches to another server."""
        return sum(map(_counts_of, self.accounts.values()), self._closed)

    def finish(self) -> None:
        """Close each connection as soon as its requests are answered."""
        self.is_stopping = True
        self.accounts[()].port.finish()

    @property
    def is_finished(self) -> bool:
        """Whether all clients are gone, and nothing is under way."""
        is_idle = all(account.requests.sessions.is_idle for account in self.accounts.values())
        return is_idle and not self.shared.connections

    def close(self) -> None:
        """Close all connections now."""
        self._timer.cancel()
        for connection in tuple(self.shared.connections):
            connection.abort()
        for account in self.accounts.values():
            account.close()
        self.shared.statistics.refusals.close()
        self.shared.open_writes.close()

    def _account_for(self, credentials: Credentials) -> Account | None:
        if credentials not in self.accounts and self._is_full():
            self._close_unused(checks=0)
        if credentials not in self.accounts and not self._is_full():
            name = f"{self._around.name}.{next(self._numbers)}"
            account = self.accounts[credentials] = Account(
                name, credentials, self.shared, self._open_session
            )
            account.port.io_worker = self._make_worker(account)
        self._unused.pop(credentials, None)
        return self.accounts.get(credentials)

    def _open_session(self, connection: ClientConnection) -> ProxySession:
        return ProxySession(connection, self.accounts[()], self._passwords, self.shared.guard)

    def _is_full(self) -> bool:
        return sum(account.is_admitted for account in self.accounts.values()) >= ACCOUNTS_MAX

    def _check(self) -> None:
        self._timer.set(self._around.clock, CHECK_SECONDS, self._check)
        self._close_unused(checks=UNUSED_CHECKS)
        why_not, log = self.why_not_ready(), self._around.log
        self._log_chains()
        is_refused = self.is_own_login_refused
        if self._own and is_refused and not self._was_refused:
            text = f"has a wrong password for its own user {self._own[0]}"
            log.alert("password", f"{text}, so it watches the servers only while it has clients")
        self._was_refused = is_refused
        if why_not not in self._logged and not self.is_stopping:
            if why_not is None or None in self._logged:
                self._logged.clear()
            self._logged.append(why_not)
            if why_not is None:
                log.note("ready", "is ready")
            else:
                log.alert("not ready", f"is not ready: {why_not}", reason=why_not)

    def _log_chains(self) -> None:
        servers, log = self._around.servers, self._around.log
        successor, abandoned = servers.successor, self.abandoned_servers()
        if successor is not None and successor.chain_id != self._logged_chain:
            chain = self._logged_chain = successor.chain_id
            text = f"uses chain {chain}, which was restored or recovered from {successor.succeeds}"
            log.alert("chain", text, chain=chain)
            if servers.record is not None and servers.record.trouble:
                log.alert("chain", f"will not know that after a restart: {servers.record.trouble}")
        for address in sorted(abandoned.keys() - self._logged_abandoned):
            log.alert("two chains", f"{address} {abandoned[address]}", address=address)
        self._logged_abandoned = {*abandoned}

    def _close_unused(self, *, checks: int) -> None:
        used = {connection.port for connection in self.shared.connections}
        for credentials, account in tuple(self.accounts.items()):
            is_used = (
                account.port in used or account.asking or not account.requests.sessions.is_idle
            )
            if is_used or credentials in ((), self._own):
                continue
            self._unused[credentials] += 1
            if self._unused[credentials] >= checks or not account.is_admitted:
                del self.accounts[credentials], self._unused[credentials]
                self._closed += _counts_of(account)
                account.close()


def _counts_of(account: Account) -> Counter[str]:
    return Counter(
        retries=account.upstream.retries,
        timeouts=account.upstream.timeouts,
        switches=account.switches,
    )
