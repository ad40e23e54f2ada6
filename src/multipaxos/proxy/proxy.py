"""
The core of the Redis proxy: accepts clients and tracks their logins. It opens no sockets itself.

Clients with the same user and password share a login context. Its ``port`` serves these clients,
and its ``upstream`` has the connections to the servers.
"""

from collections import Counter, deque
from collections.abc import Callable
from itertools import count
from operator import methodcaller
from typing import Any

from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import Factory, Protocol
from typing_extensions import override

from multipaxos.client.servers import format_endpoint
from multipaxos.configuration.address import ConfigError
from multipaxos.front_end.log import ThrottledLog
from multipaxos.front_end.logins import UNAUTHENTICATED
from multipaxos.front_end.port.connection import ClientConnection
from multipaxos.front_end.port.context import CONNECTIONS_MAX
from multipaxos.front_end.port.memory_budget import MemoryBudget
from multipaxos.front_end.statistics import Statistics
from multipaxos.loop.reactor import Timeout
from multipaxos.proxy.login_context import ClientRestrictions, LoginContext, SharedProxyState
from multipaxos.proxy.passwords import PasswordChecker
from multipaxos.proxy.server_connection import Credentials, ProxyEnvironment
from multipaxos.proxy.session import ProxyClientSession
from multipaxos.runtime.node.internal_errors import InternalErrors
from multipaxos.system.log_once import LogOnce
from multipaxos.system.memory import CLIENTS_MEMORY_FRACTION, memory_limit_bytes

LOGINS_MAX = 64
"""
The maximum number of valid logins that the proxy serves at once. Each login needs a connection to
every server.
"""
CLIENT_BYTES_MAX = 256 * 2**20
"""
The limit, in bytes, on the total memory that the proxy uses for all its clients. On a host with
little memory, the limit is lower. See :class:`MemoryBudget`.
"""
CHECK_SECONDS = 1.0
"""How often the proxy closes unused login contexts, and logs changes of its readiness."""
LOGGED_REASONS_MAX = 32
"""How many reasons for an outage are remembered, so that none is logged twice."""
IDLE_CHECKS_MAX = 60
"""
The number of periodic checks after which a login context without clients is closed. If the servers
have not accepted its login, it is closed at the first check.
"""


class Proxy(Factory):
    """Accepts clients, and keeps a login context for each set of credentials that they use."""

    noisy = False  # Turns off Twisted's log messages about this factory.

    def __init__(
        self,
        environment: ProxyEnvironment,
        *,
        own_credentials: Credentials = (),
        restrictions: ClientRestrictions | None = None,
        connections_max: int = CONNECTIONS_MAX,
        make_worker: Callable[[LoginContext], object] = lambda _: None,
    ) -> None:
        """Connect to the servers. The proxy uses *own_credentials* only for health checks."""
        bytes_max = min(CLIENT_BYTES_MAX, int(CLIENTS_MEMORY_FRACTION * memory_limit_bytes()))
        budget = MemoryBudget[Any](bytes_max, methodcaller("evict"))
        self.shared = SharedProxyState(
            environment=environment,
            restrictions=restrictions or ClientRestrictions(),
            connections_max=connections_max,
            memory_budget=budget,
            statistics=Statistics(environment.log, environment.clock),
            # For writes that may still take effect, although their clients get no result.
            in_doubt_log=ThrottledLog("open write", environment.log, environment.clock),
        )
        self.login_contexts: dict[Credentials, LoginContext] = {}
        """Clients without a password use the context whose key is the empty tuple."""
        self.is_stopping = False
        self._was_refused = False
        """Whether the proxy's own password was refused at the last check."""
        self.internal_errors = InternalErrors(uid=None, now=environment.clock.seconds)
        self._environment = environment
        self._own_credentials = own_credentials
        self._make_worker = make_worker
        self._password_checker = PasswordChecker(
            environment.clock, environment.log, self.login_contexts, self._login_context_for
        )
        self._context_ids = count(1)
        self._idle_checks: Counter[Credentials] = Counter()
        """For each login context, how many periodic checks in a row found it unused."""
        self._closed_context_counts: Counter[str] = Counter()
        """
        The retries, timeouts and server switches of closed login contexts. They are kept so that
        the totals in the metrics do not drop.
        """
        self._logged_reasons: deque[str | None] = deque(maxlen=LOGGED_REASONS_MAX)
        """
        The reasons that were logged during the current outage. Once the proxy has logged that it is
        ready, this holds only None.
        """
        self._logged_chains = LogOnce()
        self._logged_obsolete_servers: set[str] = set()
        """The servers that were logged as still having an obsolete chain."""
        self._timer = Timeout()
        self._timer.set(environment.clock, CHECK_SECONDS, self._periodic_check)
        self._login_context_for(())
        self._login_context_for(own_credentials)

    @override
    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        """Return a new connection. If there are too many already, it only sends an error."""
        return self.login_contexts[()].port.buildProtocol(addr)

    def why_not_ready(self) -> str | None:
        """Return the reason why the proxy is not ready to serve commands, or None if it is."""
        if self.is_stopping:
            return "it is stopping"
        authenticated = [
            context for context in self.login_contexts.values() if context.is_authenticated
        ]
        candidates = authenticated or [self.login_contexts[self._own_credentials]]
        upstream = candidates[0].upstream
        # Without a valid login, the proxy cannot ask a server for its status. But a server that
        # refuses the login is at least running, so count that as ready.
        is_login_refused = not authenticated and any(
            connection.is_login_refused for connection in upstream.connections.values()
        )
        if is_login_refused:
            return None
        if any(context.upstream.why_unavailable is None for context in authenticated):
            return None
        return f"it can use no server: {upstream.describe_failures()}"

    def set_own_credentials(self, own_credentials: Credentials) -> None:
        """Replace the login that the proxy uses for its health checks. Clients stay connected."""
        if self._login_context_for(own_credentials) is None:
            raise ConfigError(f"it has no room for its new login: {LOGINS_MAX} are in use")
        # Close the old login context as soon as it is unused.
        self._idle_checks[self._own_credentials] = IDLE_CHECKS_MAX
        self._own_credentials = own_credentials

    @property
    def is_own_login_refused(self) -> bool:
        """Whether the servers refuse the proxy's own login, which it uses for health checks."""
        return (
            bool(self._own_credentials)
            and self.login_contexts[self._own_credentials].login is UNAUTHENTICATED
        )

    def servers_on_obsolete_chain(self) -> dict[str, str]:
        """Return a description of each reachable server that has an obsolete chain, by address."""
        reasons = {}
        for context in self.login_contexts.values():
            for connection in context.upstream.connections.values():
                if connection.status and (reason := connection.why_obsolete):
                    reasons[format_endpoint(connection.server)] = reason
        return reasons

    def counts(self) -> Counter[str]:
        """Return the numbers of retries, of timeouts, and of switches to another server."""
        return sum(map(_upstream_counts, self.login_contexts.values()), self._closed_context_counts)

    def close_gracefully(self) -> None:
        """Close each connection as soon as its requests are answered."""
        self.is_stopping = True
        self.login_contexts[()].port.close_gracefully()

    @property
    def is_finished(self) -> bool:
        """Whether all clients have disconnected, and no request is in flight."""
        is_idle = all(
            login_context.requests.sessions.is_idle
            for login_context in self.login_contexts.values()
        )
        return is_idle and not self.shared.connections

    def close(self) -> None:
        """Close all connections now."""
        self._timer.cancel()
        for connection in tuple(self.shared.connections):
            connection.abort()
        for login_context in self.login_contexts.values():
            login_context.close()
        self.shared.statistics.refusals.close()
        self.shared.in_doubt_log.close()

    def _login_context_for(self, credentials: Credentials) -> LoginContext | None:
        if credentials not in self.login_contexts and self._is_full():
            self._close_unused(checks=0)
        if credentials not in self.login_contexts and not self._is_full():
            name = f"{self._environment.name}.{next(self._context_ids)}"
            login_context = LoginContext(name, credentials, self.shared, self._open_session)
            self.login_contexts[credentials] = login_context
            login_context.port.io_worker = self._make_worker(login_context)
        self._idle_checks.pop(credentials, None)
        return self.login_contexts.get(credentials)

    def _open_session(self, connection: ClientConnection) -> ProxyClientSession:
        return ProxyClientSession(
            connection, self.login_contexts[()], self._password_checker, self.shared.restrictions
        )

    def _is_full(self) -> bool:
        login_count = sum(context.is_authenticated for context in self.login_contexts.values())
        return login_count >= LOGINS_MAX

    def _periodic_check(self) -> None:
        self._timer.set(self._environment.clock, CHECK_SECONDS, self._periodic_check)
        self._close_unused(checks=IDLE_CHECKS_MAX)
        unready_reason = self.why_not_ready()
        log = self._environment.log
        self._log_chains()
        is_refused = self.is_own_login_refused
        if self._own_credentials and is_refused and not self._was_refused:
            text = f"has a wrong password for its own user {self._own_credentials[0]}"
            log.warning_event(
                "password", f"{text}, so it watches the servers only while it has clients"
            )
        self._was_refused = is_refused
        if unready_reason not in self._logged_reasons and not self.is_stopping:
            if unready_reason is None or None in self._logged_reasons:
                self._logged_reasons.clear()
            self._logged_reasons.append(unready_reason)
            if unready_reason is None:
                log.info_event("ready", "is ready")
            else:
                log.warning_event(
                    "not ready", f"is not ready: {unready_reason}", reason=unready_reason
                )

    def _log_chains(self) -> None:
        servers = self._environment.servers
        log = self._environment.log
        successor = servers.successor
        obsolete = self.servers_on_obsolete_chain()
        if successor is not None and self._logged_chains.is_due(successor.chain_id):
            chain = successor.chain_id
            text = f"uses chain {chain}, which was restored or recovered from {successor.succeeds}"
            log.warning_event("chain", text, chain=chain)
            # The chain record is where clients remember successors on disk.
            if servers.chain_record is not None and servers.chain_record.write_error:
                log.warning_event(
                    "chain",
                    f"will not know that after a restart: {servers.chain_record.write_error}",
                )
        for address in sorted(obsolete.keys() - self._logged_obsolete_servers):
            log.warning_event("two chains", f"{address} {obsolete[address]}", address=address)
        self._logged_obsolete_servers = {*obsolete}

    def _close_unused(self, *, checks: int) -> None:
        used = {connection.port for connection in self.shared.connections}
        for credentials, login_context in tuple(self.login_contexts.items()):
            is_used = (
                login_context.port in used
                or login_context.login_callbacks
                or not login_context.requests.sessions.is_idle
            )
            if is_used or credentials in ((), self._own_credentials):
                continue
            self._idle_checks[credentials] += 1
            if self._idle_checks[credentials] >= checks or not login_context.is_authenticated:
                del self.login_contexts[credentials], self._idle_checks[credentials]
                self._closed_context_counts += _upstream_counts(login_context)
                login_context.close()


def _upstream_counts(login_context: LoginContext) -> Counter[str]:
    return Counter(
        retries=login_context.upstream.retries,
        timeouts=login_context.upstream.timeouts,
        switches=login_context.server_switches,
    )
