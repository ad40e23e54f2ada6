"""
Accounts: what all clients with the same login share at a proxy.

An account has its own connections to the servers, which log in with the same user and password as
its clients.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import cache, partial
from typing import Any

from typing_extensions import override

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.client.servers import shown
from multipaxos.front_end.back_end import Session
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import Ask, CommandRules, ConnectionState, ReadStale
from multipaxos.front_end.commands.relayed import NOT_UPGRADED, Message, Named, Sources, Status
from multipaxos.front_end.commands.script_sources import SourceCache, digest_of
from multipaxos.front_end.log import ThrottledLog
from multipaxos.front_end.logins import NO_PROOF, STRANGER, Login
from multipaxos.front_end.port.budget import Budget
from multipaxos.front_end.port.connection import ClientConnection
from multipaxos.front_end.port.port import ClientPort
from multipaxos.front_end.port.recorder import Recorder
from multipaxos.front_end.requests.script_jobs import ScriptJob
from multipaxos.front_end.requests.scripts import ScriptRequests
from multipaxos.front_end.rights import ALL_RIGHTS
from multipaxos.front_end.role import Role
from multipaxos.front_end.statistics import Statistics, name_in
from multipaxos.machines import MACHINES
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import Pipelined
from multipaxos.machines.pipelines import SCRIPT, commands_of
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.machines.texts import bytes_of
from multipaxos.machines.texts.sizes import VALUE_LIMIT_DEFAULT
from multipaxos.machines.versions.earlier import NEWEST_VERSION
from multipaxos.proxy.feed import Feed
from multipaxos.proxy.requests import ProxyRequests
from multipaxos.proxy.server_connection import Credentials, Surroundings
from multipaxos.proxy.upstream import ServerCall, Upstream
from multipaxos.proxy.waits import Waits

ASK_A_SERVER = resp.error("ERR this is a proxy for plain Redis clients: send that to a server")


@dataclass(frozen=True, kw_only=True)
class Guard:
    """What the proxy itself demands of its clients, if the servers have no users to do that."""

    passwords: tuple[bytes, ...] = field(default=(), repr=False)
    """With any of these passwords, a client gets the rights of the proxy's certificate."""
    refused: Mapping[str, str] = field(default_factory=dict)
    """The error for each command that no client may send."""


@dataclass(frozen=True, kw_only=True)
class Shared:
    """What all accounts of a proxy share."""

    around: Surroundings
    """The clock, the log and the means to reach the servers."""
    guard: Guard
    connections_max: int
    budget: Budget[Any]
    statistics: Statistics
    open_writes: ThrottledLog
    """
    The log of the writes that may still take effect, although their clients will never get a
    result.
    """
    connections: dict[ClientConnection, None] = field(default_factory=dict)
    """The connections of all clients, whatever their logins."""
    sources: SourceCache = field(default_factory=SourceCache)


@cache
def _machine_of(version: int) -> StateMachine:
    return Pipelined(Dictionary()).of_version(version)


class _Scripts(ScriptRequests):
    """
    Submits Lua scripts. If the proxy lacks a script's source code, it first asks a server for it.

    The proxy can then give the code to whichever server runs the script, even after a failover.
    """

    def __init__(self, requests: ProxyRequests, upstream: Upstream, shared: Shared) -> None:
        super().__init__(requests, shared.around.clock, shared.sources)
        self._upstream = upstream

    @override
    def admit(self, job: ScriptJob) -> None:
        def fetched(outcome: Outcome) -> None:
            if not isinstance(outcome, Chosen):
                job.finish(outcome)
                return
            texts: Any = outcome.result
            for source in map(bytes_of, texts):
                self.cache.add(digest_of(source), source)
            self.take_fetched_sources(job)
            self.queue(job)

        if job.task.lacks(job.sources):
            self._upstream.add(ServerCall(partial(Sources, digests=job.task.digests()), fetched))
        else:
            self.queue(job)


class Account:
    """
    Forwards requests to the cluster, for all clients that have the same credentials.

    It implements :class:`~multipaxos.front_end.back_end.BackEnd`. It opens its own connection to
    each server, and logs in there with those credentials. So the servers check the password and the
    rights, and the proxy needs no list of users.
    """

    is_halted = False

    def __init__(
        self,
        name: str,
        credentials: Credentials,
        shared: Shared,
        open_session: Callable[[ClientConnection], Session],
    ) -> None:
        """Connect to all servers. *name* must be unique, because request ids are made from it."""
        self.around = around = shared.around
        self._open_writes = shared.open_writes
        self._had_server = False
        """Whether some server could be used when that was last checked."""
        self.upstream = upstream = Upstream(
            credentials,
            around,
            on_change=self._servers_changed,
            on_switch=self._switched,
            notices=self._notices,
        )
        self.machine = _machine_of(NEWEST_VERSION)
        self.requests = ProxyRequests(name, upstream, around, self._log_open_write)
        self.scripts = _Scripts(self.requests, upstream, shared)
        self.waiters = Waits(self.requests, upstream, around)
        rules = CommandRules(
            machine=Dictionary(),
            value_bytes_max=VALUE_LIMIT_DEFAULT,
            connections_max=shared.connections_max,
            refused=shared.guard.refused,
        )
        self.port = ClientPort(
            self,
            open_session,
            rules=rules,
            clock=around.clock,
            recorder=Recorder(around.log, rules.machine, "proxy", None, around.clock),
            budget=shared.budget,
            statistics=shared.statistics,
        )
        self.port.connections = shared.connections
        self.feed = Feed(self.port.channels, upstream, around.clock)
        self.login: Login | None = None
        """
        The account's user and rights, as reported by the servers.

        It is None until the servers answer, and STRANGER (no rights) if they refuse the password.
        """
        self.asking: dict[Callable[[], None], None] = {}
        """The callbacks that wait until the servers have accepted or refused the credentials."""
        self.switches = 0
        """How often the account has begun to use a different server."""
        self._named: dict[int, Named] = {}
        """The clients' names (CLIENT SETNAME), keyed by the number of the client's connection."""
        self._untold: dict[int, Named] = {}
        """The name changes that have yet to be sent to the server, keyed by connection number."""

    @property
    def is_admitted(self) -> bool:
        """Whether the servers have accepted its credentials."""
        return self.login not in (None, STRANGER)

    def role(self) -> Role:
        """Report the proxy as a master: it accepts writes, no matter which server it is using."""
        return Role(link=max(0, self.around.servers.progress.link - 1))

    def why_unavailable(self, received_at: float) -> str | None:
        """
        Return why a request must fail at once; None if it may be submitted.

        A request fails at once if it has already waited a whole timeout without a usable server.
        The wait counts from *received_at*, when its bytes arrived. So a long pipeline, which is
        submitted as several requests, waits for only one timeout in total.
        """
        upstream, around = self.upstream, self.around
        if upstream.why_not is None:
            return None
        waited_seconds = around.clock.seconds() - max(received_at, upstream.usable_at)
        return upstream.why_not if waited_seconds >= around.timeout_seconds else None

    def answer(self, question: Ask | ReadStale, caller: ConnectionState) -> resp.Reply:  # noqa: ARG002 - for a server
        """
        Reply with an error that tells the client to send this command directly to a server.

        Only commands that the proxy does not support reach this method.
        """
        return ASK_A_SERVER

    def with_receivers(self, request: Command, outcome: Chosen) -> None:
        """
        Return None, which means that the number of receivers in a PUBLISH reply is already correct.

        The server has included this proxy's subscribers in that number.
        """

    def name(self, caller: ConnectionState, name: str) -> None:
        """
        Report the *name* of *caller* to the server, for CLIENT LIST.

        An empty name removes the client from the server's list.
        """
        notice = Named(self.around.name, caller.number, name, caller.peer)
        if self._named.pop(caller.number, None) or name:
            self._untold[caller.number] = notice
            self.upstream.flush_soon()
        if name:
            self._named[caller.number] = notice
        elif self.upstream.current is None or self.upstream.current.status is None:
            # No server is in use, and the next one will never have heard of this client's name. So
            # there is no need to report that the name was removed.
            self._untold.pop(caller.number, None)

    def close(self) -> None:
        """Close the connections to the servers."""
        self.upstream.close()
        if self.port.io_worker is not None:
            self.port.io_worker.close()

    def _notices(self) -> list[Message]:
        """Return the notices (messages that get no answer) that must now be sent to the server."""
        notices = [*self.waiters.left, *self._untold.values(), *self.feed.notices()]
        self.waiters.left, self._untold = [], {}
        return notices

    def _switched(self) -> None:
        """Queue all that a newly chosen server must know: clients' names and subscriptions."""
        to_server = self.upstream.current
        assert to_server is not None, "it has switched to one"
        assert to_server.status is not None, "that can be used"
        self.switches += 1
        self.waiters.left, self._untold = [], dict(self._named)
        self.feed.tell_all()
        address, user = shown(to_server.server), to_server.status.rights.user
        text = f"uses the {'master' if to_server.status.is_master else 'server'} at {address}"
        self.around.log.note("server", f"{text} for user {user}", address=address, user=user)

    def _log_open_write(self, request: Command, why: str) -> None:
        writes = (one for one in commands_of(request) if not self.machine.is_read(one))
        if (write := next(writes, None)) is None:
            return
        command = "a script" if write[0] == SCRIPT else name_in(write).replace("|", " ")
        user = self.login.user if self.login else ""
        text = (
            f"leaves {command} of user {user} open: {why}, but a server may have it. It may yet "
            "take effect, and a second time if the client sends it again"
        )
        self._open_writes.alert((user, command, why), text, command=command, user=user)

    def _servers_changed(self) -> None:
        had_server, self._had_server = self._had_server, self.upstream.why_not is None
        if had_server and not self._had_server:
            for connection in self._own_connections():
                connection.abort_if_left()
        self._update_login()

    def _own_connections(self) -> list[ClientConnection]:
        return [each for each in self.port.connections if each.port is self.port]

    def _update_login(self) -> None:
        """
        Accept or refuse the account's login, according to the answers of the servers.

        The servers may disagree while their lists of users are being changed. The login is accepted
        if any one server accepts it.
        """
        to_servers, current = self.upstream.connections.values(), self.upstream.current
        ours = [
            to_server
            for to_server in (current, *to_servers)
            if to_server and not to_server.is_foreign
        ]
        told = [to_server.status for to_server in ours if to_server.status]
        is_awaited = any(
            to_server.wire and not (to_server.is_silent or to_server.is_refused)
            for to_server in to_servers
        )
        if told:
            self._admit(told[0])
        elif not is_awaited and any(to_server.is_refused for to_server in to_servers):
            self._replace_login(STRANGER)
        if self.login is not None or self.upstream.why_not == NOT_UPGRADED:
            while self.asking:
                next(iter(self.asking))()

    def _admit(self, status: Status) -> None:
        """Take the rights, the state machine and the limits from a server's *status*."""
        rights, rules = (
            ALL_RIGHTS if status.rights == ALL_RIGHTS else status.rights,
            self.port.rules,
        )
        kind = MACHINES.get(status.machine, Dictionary)
        if (kind, status.value_bytes_max) != (type(rules.machine), rules.value_bytes_max):
            self.port.rules = replace(rules, machine=kind(), value_bytes_max=status.value_bytes_max)
            for connection in self._own_connections():
                connection.intake.use(self.port.rules)
        self.machine = _machine_of(min(status.version, NEWEST_VERSION))
        login = self.login
        if login is None or login is STRANGER or rights.refusal_of_any(login.rights):
            proof = NO_PROOF if status.is_open else ("server", "")
            self._replace_login(Login(rights.user, rights, proof))
        else:
            login.rights = rights

    def _replace_login(self, login: Login) -> None:
        old, self.login = self.login, login
        if old is not None and old is not STRANGER:
            old.rights, old.is_revoked = login.rights, True
            if count := len([*self._own_connections()]):
                why = "its password" if login is STRANGER else "a right"
                text = f"ends the connections of user {old.user}, which has lost {why}: {count}"
                self.around.log.alert("revoked", text, user=old.user, count=count)
            self.port.dismiss_revoked()
