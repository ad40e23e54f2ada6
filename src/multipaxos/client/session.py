"""
The core of a client: decides what to send to which server, and interprets the answers.

It leaves all I/O, clocks and sleeping to a *shell*: see :mod:`multipaxos.client.shell`. A recovery
or a restore ends a chain and begins a new one, its *successor*.
"""

import secrets
from dataclasses import dataclass, field
from math import inf
from random import Random
from typing import Any

import hiredis

from multipaxos.chain.outcomes import Chosen, Code, Outcome, RequestID, Unknown
from multipaxos.client.command_kinds import WALKING
from multipaxos.client.errors import (
    REVOKED,
    AuthenticationError,
    ClientError,
    NoReplyError,
    NotReachableError,
    OtherServerError,
    ProtocolError,
    RefusedError,
)
from multipaxos.client.fixed_texts import ErrorKind, kind_of
from multipaxos.client.lookup import refresh
from multipaxos.client.master_route import MOVE_SECONDS_MAX, MOVE_SHARE_MAX, MasterRoute
from multipaxos.client.member_list import MemberList, read_member_list
from multipaxos.client.request_state import RequestState
from multipaxos.client.servers import NAME_LENGTH_MAX, Attempts, Endpoint, Servers, shown
from multipaxos.client.shell import Shell
from multipaxos.client.tls_errors import is_about_tls
from multipaxos.client.wire import (
    Request,
    Words,
    check_final,
    code_in,
    has_bytes,
    outcome_of,
    pack,
    refusal_of,
)
from multipaxos.configuration.password import spellings
from multipaxos.configuration.users import DEFAULT_USER
from multipaxos.machines.state_machine import Command
from multipaxos.system.forking import notice_fork, tell_after_fork

IDLE_SECONDS_MAX = 1.0
"""
If a connection has been idle for longer than this, the client sends ``MULTIPAXOS HELLO`` before its
next request.

That check keeps the request from being lost on a dead connection. The reply also gives the current
position in the replicated log, which the request then carries as ``Request.since``. The position
must be recent, because servers remember only recent requests. With an old position, they could not
tell a new request from the retry of one that they have forgotten.
"""

LEARN_AFTER_SECONDS = 1.0
"""How long a new client waits before it first asks a server for the cluster's members."""
LEARN_SECONDS = 5.0
"""How long a member list is used. After that, the next request asks for the members again."""

SLOWEST_BYTES_A_SECOND = 2**20
"""The lowest expected speed of a server. A large command gets extra time at this rate."""


def new_name(name: str) -> str:
    """Return a unique client name that begins with *name*."""
    return f"{name[:NAME_LENGTH_MAX]}-{secrets.token_hex(8)}"


@dataclass(eq=False)
class ClientSession:
    """
    A client's conversation with one server at a time. The *shell* object does the I/O.

    Each request is identified by the session's *name* and a *sequence* number.

    A session makes one request at a time.

    A request that ends with an Unknown outcome may still be on its way to the servers. The session
    nevertheless keeps its name for the next request. Once the replicated log holds that newer
    request, the servers skip the old one.

    Skipping it is allowed, because an Unknown request may or may not take effect. It is also
    useful: a late request cannot undo what the program did afterwards.
    """

    name: str
    servers: Servers
    shell: Shell
    rng: Random
    sequence: int = 0
    """The number of the newest request."""
    user: str | None = None
    password: str | None = field(default=None, repr=False)
    database: int = 0
    route: MasterRoute = field(default_factory=lambda: MasterRoute(()))

    def __post_init__(self) -> None:
        """Start without a connection."""
        self.seconds, self.progress = self.shell.seconds, self.servers.progress
        self.server: Endpoint | None = None
        """The server to which there is a usable connection, if any."""
        self.uses_bytes = self._is_packed = self.lacks_chain = False
        """
        *uses_bytes* becomes true with the first command that has a bytes argument. From then on,
        the session asks each server to send binary values in base64, which is faster than escaping.

        *_is_packed* is true once the connected server has been asked to use base64.

        *lacks_chain* is true if the last server that was asked for the member list had no
        replicated log, although this client knows that the cluster has one.
        """
        self.has_succeeded = False
        """Whether the cluster has ever executed a request of this session."""
        self._heard_at = 0.0
        """When the connected server last answered."""
        self.servers.learn_at = min(self.servers.learn_at, self.seconds() + LEARN_AFTER_SECONDS)
        tell_after_fork(self)

    def after_fork(self) -> None:
        """
        Take a new name and drop the connection.

        If a forked child kept its parent's name, both processes would generate the same request
        ids. The servers would then mistake the child's requests for retries of the parent's.
        """
        self.name, self.sequence, self.server = new_name(self.name), 0, None
        self.rng = Random()

    @property
    def master(self) -> Endpoint | None:
        """The master's address, if it is known and worth a new connection."""
        return None if self.servers.are_slow else self.route.target

    # -- with retries, until a deadline ------------------------------------------------------------

    async def meet(self, *, deadline: float) -> Endpoint:
        """Return the first server that answers ``MULTIPAXOS HELLO``."""
        return (await self.question(None, deadline=deadline))[0]

    async def execute(self, command: Words, *, deadline: float) -> Outcome:
        """
        Send *command* and return its outcome. Retries reuse the request id.

        Raises NotReachableError, AuthenticationError or ClosedError only when it is certain that
        nothing was sent.
        """
        refusal = refusal_of(command)
        if refusal is not None:
            return refusal
        request: Request | None = None
        is_in_bytes = has_bytes(command)
        self.uses_bytes |= is_in_bytes
        await self._move_to(self.master, deadline)
        state = RequestState(self.servers.explain)
        attempts = self._attempts(deadline)
        attempts.patience += sum(map(len, command)) / SLOWEST_BYTES_A_SECOND
        takes_long = command[0].upper() in WALKING
        if takes_long:
            # A read that scans all keys may be slow at any server. So first send MULTIPAXOS HELLO,
            # whose reply shows that the server is not hung, and then give the server all the time
            # that is left.
            self._heard_at = -inf
        while not attempts.is_over:
            server, share = attempts.next(self.server)
            try:
                await self.attend(server, deadline=share)
                share = deadline if takes_long else share
                request = request or self.make_request(command)
                try:
                    reply = await self.ask(request.packed(), deadline=share)
                    if code_in(reply) is Code.NOT_PROPOSED and not state.may_be_taken:
                        request = await self.make_request_anew(command, deadline=share)
                        reply = await self.ask(request.packed(), deadline=share)
                except (NoReplyError, ProtocolError) as error:
                    state.unanswered(server, str(error))
                else:
                    if outcome := state.judge(server, reply, is_in_bytes=is_in_bytes):
                        attempts.succeeded()
                        return self._noted(server, outcome)
                    await self._follow_advice(server, code_in(reply), attempts, share)
            except ClientError as error:
                if state.is_hopeless(server, error, self.servers):
                    break
            self.route.failed(server, self.seconds())
            await attempts.failed(server)
        return state.outcome()

    async def question(self, packed: bytes | None, *, deadline: float) -> tuple[Endpoint, Any]:
        """
        Send a query that changes nothing; return the server that answered, and its reply.

        *packed* is the encoded query. If it is None, just find a server that answers.

        Raises CommandError if the server rejects the query, RefusedError if the user lacks
        permission, and NotReachableError if no server answers.
        """
        state, attempts = RequestState(self.servers.explain), self._attempts(deadline)
        while not attempts.is_over:
            server, share = attempts.next(self.server)
            try:
                await self.attend(server, deadline=share)
                reply = packed and await self.ask(packed, deadline=share)
            except ClientError as error:
                if state.is_hopeless(server, error, self.servers):
                    break
            else:
                if not isinstance(reply, hiredis.ReplyError):
                    return server, reply
                check_final(str(reply))
                state.not_sent(server, NotReachableError(str(reply)))
            await attempts.failed(server)
        raise state.unreached()

    # -- without retries ---------------------------------------------------------------------------

    async def propose(self, request: Request, *, deadline: float) -> Outcome:
        """Return the outcome of one attempt at *request*, through the connected server."""
        server = self.server
        assert server is not None, "a server was met"
        try:
            reply = await self.ask(request.packed(), deadline=deadline)
        except NoReplyError as error:
            return Unknown(reason=str(error))
        return self._noted(server, outcome_of(reply))

    async def meet_first(self, *, deadline: float) -> None:
        """Make sure that a server is connected, trying each one at most once."""
        notice_fork()
        attempts = self._attempts(deadline)
        reasons, has_tls_failed = [], False
        for servers_left in reversed(range(len(self.servers.endpoints))):
            server, share = attempts.next(self.server)
            try:
                await self.attend(server, deadline=share if servers_left else deadline)
            except NotReachableError as error:
                reasons.append(f"{shown(server)}: {error}")
                has_tls_failed |= error.is_about_tls
                attempts.tried.add(server)
            else:
                return
        raise NotReachableError(
            "; ".join(reasons) or "there is no server to ask", is_about_tls=has_tls_failed
        )

    # -- one server --------------------------------------------------------------------------------

    def make_request(self, command: Command) -> Request:
        """
        Return a request for *command*, with the next request id.

        Call this only after a server has reported its position in the replicated log.
        """
        self.sequence += 1
        request_id = RequestID(self.name, self.sequence)
        # *since* is the number of the log entry in progress. The new request cannot be in an
        # earlier entry, because those entries were decided before the request existed.
        return Request(request_id=request_id, since=self.progress.link, command=command)

    async def make_request_anew(self, command: Command, *, deadline: float) -> Request:
        """
        Ask the connected server for its log position, then return a new request for *command*.

        The new request has a new id. So use this only if the old request certainly never reached
        the replicated log. It is needed after a NOT_PROPOSED reply, which means that the servers
        have forgotten this client and cannot tell a new request from the retry of an old one.
        """
        assert self.server is not None, "it has just answered"
        self._heard_at = -inf
        await self.attend(self.server, deadline=deadline)
        return self.make_request(command)

    async def attend(self, server: Endpoint, *, deadline: float) -> None:
        """
        Make sure that *server* is connected, is the expected one, and answered recently.

        Raises NotReachableError if it does not answer, and OtherServerError, AuthenticationError or
        ProtocolError if it answers but cannot be used. In all cases, no request was sent to it.
        """
        is_usable = server == self.server and self.shell.is_open()
        is_due = self.seconds() >= self.servers.learn_at
        must_pack = self.uses_bytes and not (is_usable and self._is_packed)
        is_recent = self.seconds() - self._heard_at <= IDLE_SECONDS_MAX
        if is_usable and is_recent and not (is_due or must_pack):
            return
        if self.servers.uses_dns:
            refresh(host for host, _ in self.servers.given if host != server[0])
        if not is_usable:
            self.server = None
            await self.shell.open(server, deadline)
        try:
            link = await self._greet(server, deadline, is_new=not is_usable)
            if must_pack:
                # Ask for binary values in base64. The reply can be ignored: an older server answers
                # with an error and keeps escaping such values, which also works.
                await self.ask(pack("MULTIPAXOS", "PACKED"), deadline=deadline)
            self._is_packed = self.uses_bytes
            if is_due or ((self.servers.chain or self.servers.record) and not is_usable):
                await self._learn(server, deadline=deadline)
        except NoReplyError as error:
            raise NotReachableError(str(error), is_about_tls=is_about_tls(error)) from error
        except ClientError:
            self.shell.disconnect()
            raise
        # Record the server's log position only now that the checks above have passed. A position
        # from a server with an obsolete or unrelated log must not be recorded.
        self.progress.hear(link, server)

    async def ask(self, packed: bytes, *, deadline: float) -> Any:
        """Send the *packed* command to the connected server, and return its reply."""
        server = self.server
        # If this is interrupted, the connection is not used again: its late reply would be taken
        # for the reply to the next request.
        self.server = None
        await self.shell.send(packed, deadline)
        reply = await self.shell.receive(deadline)
        self.server = server
        self._heard_at = self.seconds()
        return reply

    # -- learning the members ----------------------------------------------------------------------

    async def _learn(self, server: Endpoint, *, deadline: float) -> None:
        """
        Ask the connected *server* for the cluster's members and their addresses.

        Raises OtherServerError if the server has the wrong replicated log, in which the positions
        that this client knows would mean nothing. The right log is the one that the client has been
        using, or one that replaced it when the cluster was recovered or restored.
        """
        self.servers.learn_at = self.seconds() + LEARN_SECONDS
        reply = await self.ask(pack("MULTIPAXOS", "MEMBERS"), deadline=deadline)
        member_list = None if isinstance(reply, hiredis.ReplyError) else read_member_list(reply)
        self.lacks_chain = bool(self.servers.chain and member_list and not member_list.chain)
        if member_list is None or not member_list.chain:
            return  # The server runs an older version, or has no state yet.
        self._follow_chain(server, member_list)
        self.servers.learn(member_list.endpoints())
        self.route.hear(server, member_list, self.seconds())

    async def _move_to(self, master: Endpoint | None, deadline: float) -> None:
        """Connect to *master* if that is quick. Otherwise the request goes to any server."""
        if master is None or master == self.server:
            return
        self.route.was_used = True
        now = self.seconds()
        seconds = min(MOVE_SECONDS_MAX, MOVE_SHARE_MAX * (deadline - now))
        try:
            await self.attend(master, deadline=now + seconds)
        except ClientError:
            self.server = None
            self.route.failed(master, self.seconds())

    def _follow_chain(self, server: Endpoint, member_list: MemberList) -> None:
        known, succeeds, link = self.servers.chain, member_list.succeeds, member_list.link
        if why_over := self.servers.why_over(member_list.chain, succeeds=succeeds, link=link):
            raise OtherServerError(f"{shown(server)} {why_over}")
        if not self.servers.follow(member_list.chain, succeeds=succeeds, link=link):
            raise OtherServerError(
                f"{shown(server)} has the data of another cluster ({member_list.chain}) than this "
                f"client has used ({known}): open a new connection to use that one"
            )
        if known not in ("", member_list.chain):
            self.progress.change_chain(member_list.link + 1, server)

    # -- private helpers ---------------------------------------------------------------------------

    def _attempts(self, deadline: float) -> Attempts:
        return Attempts(
            servers=self.servers,
            deadline=deadline,
            seconds=self.seconds,
            pause=self.shell.pause,
            rng=self.rng,
        )

    async def _follow_advice(
        self, server: Endpoint, code: Code | None, attempts: Attempts, deadline: float
    ) -> None:
        if code is Code.BUSY:
            await attempts.rest()
        elif code is Code.NOT_MEMBER:
            await self._learn(server, deadline=deadline)

    async def _greet(self, server: Endpoint, deadline: float, *, is_new: bool) -> int:
        """
        Send ``MULTIPAXOS HELLO`` to *server*; return the number of the log entry it is working on.

        *is_new* is true for a new connection. In that case, also log in and select the database.
        """
        passwords = spellings(self.password) if is_new and self.password is not None else ()
        user = () if self.user in (None, DEFAULT_USER) else (str(self.user),)
        if user and self.password is None:
            raise AuthenticationError(f"the user {self.user} needs a password")
        packed = b"".join(pack("AUTH", *user, password) for password in passwords)
        packed += pack("MULTIPAXOS", "HELLO", *(self.servers.identity_of(server) or ()))
        if is_new:
            packed += pack("MULTIPAXOS", "CODES")
            packed += pack("SELECT", self.database) if self.database else b""
        self.server = None
        await self.shell.send(packed, deadline)
        await self._await_authentication(len(passwords), deadline)
        reply = await self.shell.receive(deadline)
        link = self._link_in_progress(server, reply)
        if is_new:
            # Ignore the reply to CODES: an older server refuses it, and sends errors without codes.
            await self.shell.receive(deadline)
            if self.database:
                _check_selection(await self.shell.receive(deadline))
        self.server = server
        self._heard_at = self.seconds()
        return link

    async def _await_authentication(self, attempts: int, deadline: float) -> None:
        refusals = []
        for _ in range(attempts):
            if isinstance(reply := await self.shell.receive(deadline), hiredis.ReplyError):
                _check_admission(reply)
                refusals.append(str(reply).partition(" ")[2])
        if refusals and len(refusals) == attempts:
            raise AuthenticationError(f"the server refuses the password: {refusals[0]}")

    def _link_in_progress(self, server: Endpoint, reply: Any) -> int:
        if isinstance(reply, int):
            return reply
        kind, _, who = str(reply).partition(" ")
        identity = self.servers.identity_of(server)
        if kind == "OTHER" and identity is not None:
            raise OtherServerError(
                f"{shown(server)} is {who}, but the configuration says {identity.uid} of cluster "
                f"{identity.cluster}"
            )
        if kind == "NOAUTH":
            is_missing = self.password is None
            raise AuthenticationError("the server requires a password" if is_missing else REVOKED)
        _check_admission(reply)
        raise ProtocolError(f"the server answered: {reply}")

    def _noted(self, server: Endpoint, outcome: Outcome) -> Outcome:
        if isinstance(outcome, Chosen):
            self.progress.hear(outcome.link + 1, server)
            self.has_succeeded = True
        return outcome


def _check_selection(reply: Any) -> None:
    if isinstance(reply, hiredis.ReplyError):
        is_final = str(reply).startswith(("ERR ", "NOPERM "))
        raise RefusedError(str(reply)) if is_final else NotReachableError(str(reply))


def _check_admission(reply: Any) -> None:
    match kind_of(reply):
        case ErrorKind.TOO_MANY_CLIENTS:
            raise NotReachableError("it has too many clients")
        case ErrorKind.TLS_ONLY:
            reason = "it takes clients with TLS only: write rediss://HOST:PORT"
            raise NotReachableError(reason, is_about_tls=True)
