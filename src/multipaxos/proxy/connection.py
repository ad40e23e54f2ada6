"""A client's connection to the proxy: that of a server, where it differs."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from math import inf
from typing import Any

from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure
from typing_extensions import override

from multipaxos.chain.links import Outcome, Refused
from multipaxos.machines.commands.publishing import PUBLISHING
from multipaxos.machines.keyspace.steps import Steps
from multipaxos.machines.state_machine import Command
from multipaxos.proxy.account import Account
from multipaxos.proxy.feed import Change
from multipaxos.proxy.passwords import Passwords
from multipaxos.proxy.questions import ASK_A_SERVER, forward, is_forwarded, is_refused
from multipaxos.proxy.requests import Divisible, must_divide
from multipaxos.proxy.upstream import Call
from multipaxos.runtime.loop.reactor import Timeout
from multipaxos.runtime.node.logins import STRANGER, Attempt, Login
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.commands.actions import (
    Action,
    Ask,
    Become,
    LogIn,
    Propose,
    Queued,
    Subscribe,
)
from multipaxos.runtime.redis.commands.relayed import Changed
from multipaxos.runtime.redis.commands.request_reader import STRANGERS_ARGUMENT_BYTES_MAX
from multipaxos.runtime.redis.commands.transactions import in_order
from multipaxos.runtime.redis.port.connection import ClientConnection
from multipaxos.runtime.redis.port.dispatch import WRONG_PASSWORD, Dispatcher
from multipaxos.runtime.redis.port.proposals import Proposals, ReplyTo, replies_to
from multipaxos.runtime.redis.port.replies import not_done
from multipaxos.runtime.redis.scripting.jobs import Job

SUBSCRIBED = resp.error("ERR at a proxy, a subscriber cannot change its login: unsubscribe first")
TOO_MANY_LOGINS = resp.error("REFUSED busy: this proxy has too many different logins")
NO_VERDICT = resp.error("CLUSTERDOWN not done: no server has checked this password in time")


class _Proposals(Proposals):
    """State, in addition: how many of the next commands go *alone*; when the last one arrived."""

    port: Account
    alone, received_at = 0, inf

    @override
    def _submit(
        self,
        command: Command,
        proposes: Sequence[Propose],
        reply_to: ReplyTo | None,
        job: Job | None = None,
    ) -> None:
        """Let a long pipeline wait for a majority once, not once for each of its parts."""
        upstream, around = self.port.upstream, self.port.around
        waited = around.clock.seconds() - max(self.received_at, upstream.usable_at)
        if upstream.why_not and waited >= around.timeout_seconds:
            refused = Refused(reason=upstream.why_not)
            self.on_reply(not_done(refused) if reply_to is None else reply_to(refused), None)
        else:
            super()._submit(command, proposes, reply_to, job)

    @override
    def submit_together(self, proposes: Sequence[Propose]) -> None:
        def reply_to(outcome: Outcome) -> resp.Reply | resp.Pieces:
            if not must_divide(outcome):
                return replies_to(proposes, outcome)
            self.alone = len(proposes)
            self.intake.put_back(proposes)
            return b""

        if self.alone or len(proposes) == 1:
            self.alone = max(0, self.alone - 1)
            self.intake.put_back(proposes[1:])
            super().submit_together(proposes[:1])
        else:
            self.port.requests += len(proposes) - 1
            self.submit(Divisible(self.pack([one.command for one in proposes])), reply_to)


class _Dispatcher(Dispatcher):
    """Asks a server for what a server's own dispatcher would know."""

    _port: Account
    connection: "ProxyConnection"
    _switches = 0
    """How often the account had switched its server at the first WATCH of this transaction."""

    @override
    def perform(self, action: Action) -> None:
        caller = self._intake.caller
        if is_refused(action):
            self._output.send(ASK_A_SERVER)
        elif not isinstance(action, Ask):
            super().perform(action)
        elif action.name == "EXEC":
            self._execute([*in_order(caller.queued)], 0)
        elif is_forwarded(action):
            self.end_waiting = forward(action, self._port, caller, self.reply)
        else:
            super().perform(action)

    def reply(self, reply: resp.Reply) -> None:
        """End the wait with *reply*."""
        self.end_waiting = None
        self._proposals.on_reply(reply, None)

    @override
    def _follow(self, names: Sequence[str]) -> None:
        """Leave that to the server that gets the read of this WATCH."""
        if not self._intake.caller.watched:
            self._switches = self._port.switches

    @override
    def _check_watched(self, on_outcome: Callable[[Outcome], None]) -> None:
        def ask(number: int) -> Changed:
            return Changed(number, watched, self._switches != self._port.switches)

        upstream, watched = self._port.upstream, dict(self._intake.caller.watched)
        self.end_waiting = partial(upstream.cancel, upstream.add(Call(ask, on_outcome)))

    def _execute(self, actions: list[Any], begin: int) -> None:
        """Replace the questions in a transaction by their replies, from *begin* on; then run it."""

        def answered(place: int, reply: resp.Reply) -> None:
            self.end_waiting, actions[place] = None, reply
            self._execute(actions, place + 1)

        caller = self._intake.caller
        for place in range(begin, len(actions)):
            if is_forwarded(asked := actions[place]):
                then = self._guarded(partial(answered, place))
                self.end_waiting = forward(asked, self._port, caller, then)
                return
        queued: Queued = ()
        for action in actions:
            queued = queued, ASK_A_SERVER if is_refused(action) else action
        self._intake.become(caller._replace(queued=queued))
        self._end_transaction()

    @override
    def _become(self, action: Become) -> None:
        before, after = self._intake.caller, action.caller
        super()._become(action)
        if after.login is not before.login and after.login is after.first_login:  # RESET
            self.connection.move_to(self.connection.first_account)
        elif after.name != before.name:
            self._port.name(after, after.name)

    @override
    def _propose(self, first: Propose) -> None:
        """As at a server, PUBLISH counts nobody whose UNSUBSCRIBE has arrived before it."""
        if first.command[0] in PUBLISHING and self._port.channels.is_ending_some:
            job = self._propose_later(first)
            self.end_waiting = job.close
            self._port.channels.after_changes(job)
        else:
            super()._propose(first)

    def _propose_later(self, first: Propose) -> Steps[None]:
        self.end_waiting = None
        super()._propose(first)
        yield from ()

    @override
    def _subscribe(self, action: Subscribe) -> None:
        job = self._subscriber.change(action, self.reply)
        self.end_waiting = job.close
        self._port.channels.change(Change(action, job, lambda why: self.reply(not_done(why))))

    @override
    def _log_in(self, asked: LogIn) -> None:
        self.connection.log_in(asked)


class ProxyConnection(ClientConnection):
    """Its *port* is the account of its login; before any password, the *first_account*."""

    port: Account
    proposals: _Proposals
    make_dispatcher = _Dispatcher
    _dispatcher: _Dispatcher

    def __init__(self, first: Account, passwords: Passwords) -> None:
        """Begin at the account *first*; *passwords* lead to the others."""
        self._number = first.opened
        super().__init__(first)
        self.first_account, self._passwords = first, passwords

    @override
    def __hash__(self) -> int:
        return self._number  # The order of a set must follow from a simulation's seed.

    @override
    def connectionMade(self) -> None:
        """Serve the client once a server has said whether it needs a password."""

        def judged(error: resp.Reply) -> None:
            login = self.port.login or STRANGER
            self.intake.become(self.intake.caller._replace(login=login, first_login=login))
            self.intake.use(self.port.rules)
            self._dispatcher.reply(error)
            if error:
                self.close()

        super().connectionMade()
        self._await_verdict(self.port, judged)

    @override
    def dataReceived(self, data: bytes) -> None:
        self.proposals.received_at = self.port.clock.seconds()
        super().dataReceived(data)

    @override
    def connectionLost(self, reason: Failure = connectionDone) -> None:
        super().connectionLost(reason)
        self.port.name(self.intake.caller, "")

    def log_in(self, asked: LogIn) -> None:
        """Have a password checked, when it is its turn."""
        if len(asked.password) > STRANGERS_ARGUMENT_BYTES_MAX:
            # The servers would hang up without a verdict, and this user's turn would never end.
            self._dispatcher.reply(WRONG_PASSWORD)
            return

        def cancel() -> None:
            timeout.cancel()
            self._passwords.withdraw(attempt)

        def give_up() -> None:
            cancel()
            self._dispatcher.reply(NO_VERDICT)

        def checked(login: Login | None) -> None:
            timeout.cancel()
            if login is STRANGER:
                self._dispatcher.reply(WRONG_PASSWORD)
            else:
                self._enter(asked)

        attempt = Attempt(asked.user, asked.password, self.intake.caller.peer, checked)
        self._dispatcher.end_waiting, timeout = cancel, Timeout()
        timeout.set(self.port.clock, self.port.around.timeout_seconds, give_up)
        self._passwords.check(attempt)

    def _enter(self, asked: LogIn) -> None:
        account = self._passwords.account_for((asked.user, asked.password))
        if account is None or (self.intake.caller.subscriptions and account is not self.port):
            self._dispatcher.reply(TOO_MANY_LOGINS if account is None else SUBSCRIBED)
            return

        def judged(error: resp.Reply) -> None:
            if account.login is None or account.login is STRANGER:
                self._dispatcher.reply(error or WRONG_PASSWORD)
                return
            self.move_to(account)
            caller = asked.then.caller._replace(login=account.login)
            self._dispatcher.perform(replace(asked.then, caller=caller))
            self._dispatcher.reply(b"")

        self._await_verdict(account, self.proposals.guarded(judged))

    def move_to(self, account: Account) -> None:
        """Go on at *account*. Nothing may be under way."""
        if account is not self.port:
            caller = self.intake.caller
            self.port.name(caller, "")
            account.name(caller, caller.name)
            self.port = account
            self.intake.use(account.rules)
            self._assemble()

    @override
    def _assemble(self) -> None:
        self.proposals = _Proposals(self.port, self.intake, self._reply, self.fail)
        super()._assemble()
        self._dispatcher.connection = self

    def _await_verdict(self, account: Account, then: Callable[[resp.Reply], None]) -> None:
        """Call *then* once *account* has its login; with an error, if no server tells in time."""
        timeout = Timeout()

        def cancel() -> None:
            timeout.cancel()
            account.asking.pop(end, None)

        def end() -> None:
            cancel()
            then(b"" if account.login else not_done(Refused(reason=str(account.upstream.why_not))))

        if account.login is None:
            self._dispatcher.end_waiting, account.asking[end] = cancel, None
            timeout.set(account.clock, account.around.timeout_seconds, end)
        else:
            end()
