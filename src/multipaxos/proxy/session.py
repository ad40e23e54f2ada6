"""
The parts of serving a client that differ between a proxy and a server.

An *account* holds what all clients with the same login share at the proxy, such as their
connections to the servers.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from hmac import compare_digest

from typing_extensions import override

from multipaxos.chain.links import Refused
from multipaxos.configuration.users import DEFAULT_USER
from multipaxos.front_end.back_end import Session
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import (
    Action,
    Ask,
    Become,
    LogIn,
    Propose,
    Queued,
    Relayed,
    Subscribe,
    Watch,
    WatchKeys,
)
from multipaxos.front_end.commands.relayed import Changed
from multipaxos.front_end.commands.request_reader import STRANGERS_ARGUMENT_BYTES_MAX
from multipaxos.front_end.commands.transactions import in_order
from multipaxos.front_end.logins import STRANGER, Attempt, Login
from multipaxos.front_end.port.connection import ClientConnection
from multipaxos.front_end.port.dispatch import WRONG_PASSWORD
from multipaxos.front_end.requests.errors import not_done
from multipaxos.front_end.requests.interface import OnOutcome
from multipaxos.loop.reactor import Timeout
from multipaxos.machines.commands.publishing import PUBLISHING
from multipaxos.machines.keyspace.steps import Steps
from multipaxos.proxy.account import ASK_A_SERVER, Account, Guard
from multipaxos.proxy.feed import Change
from multipaxos.proxy.passwords import Passwords
from multipaxos.proxy.questions import forward, is_forwarded
from multipaxos.proxy.upstream import ServerCall

SUBSCRIBED = resp.error("ERR at a proxy, a subscriber cannot change its login: unsubscribe first")
TOO_MANY_LOGINS = resp.error("REFUSED busy: this proxy has too many different logins")
NO_VERDICT = resp.error("CLUSTERDOWN not done: no server has checked this password in time")


class ProxySession(Session):
    """Serves one client of the proxy: handles its logins, and forwards commands such as INFO."""

    def __init__(
        self, connection: ClientConnection, first: Account, passwords: Passwords, guard: Guard
    ) -> None:
        """
        Prepare to serve the client on *connection*.

        *first* is the account that the client uses until it logs in with a password. *passwords*
        checks each login, and finds the account for it, unless *guard* has passwords.
        """
        self._connection, self._intake = connection, connection.intake
        self._account = self._first_account = first
        self._passwords, self._own_passwords = passwords, guard.passwords
        self._switches = 0
        """
        How often the account had switched servers at the time of this transaction's first WATCH.
        """

    @property
    @override
    def is_without_server(self) -> bool:
        return self._account.upstream.why_not is not None

    @override
    def log_in_without_password(self, certificate: str | None) -> None:
        """Wait until a server has said whether clients need a password, then serve this client."""
        account = self._account

        def judged(error: resp.Reply) -> None:
            login = STRANGER if self._own_passwords else account.login or STRANGER
            self._intake.become(self._intake.caller._replace(login=login, first_login=login))
            self._intake.use(account.port.rules)
            self._reply(error)
            if error:
                self._connection.close()

        self._await_verdict(account, judged)

    @override
    def perform(self, action: Action) -> None:
        account, caller = self._account, self._intake.caller
        dispatcher = self._connection.dispatcher
        match action:
            case Propose(encoding=None) | Watch() | Relayed():
                dispatcher.send(ASK_A_SERVER)
            case Propose(command=command) if (
                command[0] in PUBLISHING and account.feed.is_ending_some
            ):
                # Wait until the UNSUBSCRIBEs of other clients have taken effect. As at a server,
                # PUBLISH must not count a client that has already unsubscribed.
                job = self._perform_later(action)
                dispatcher.end_waiting = job.close
                account.feed.after_changes(job)
            case Become():
                self._become(action)
            case Ask("EXEC"):
                self._execute([*in_order(caller.queued)], 0)
            case Ask() if is_forwarded(action):
                dispatcher.end_waiting = forward(action, account, caller, self._reply)
            case Subscribe():
                job = dispatcher.change_subscriptions(action)
                account.feed.change(Change(action, job, lambda why: self._reply(not_done(why))))
            case LogIn():
                self._log_in(action)
            case _:
                if isinstance(action, WatchKeys) and not caller.watched:
                    self._switches = account.switches
                dispatcher.perform(action)

    @override
    def check_watched(
        self, watched: Mapping[str, int], on_outcome: OnOutcome
    ) -> Callable[[], object]:
        def ask(number: int) -> Changed:
            return Changed(number, dict(watched), self._switches != self._account.switches)

        upstream = self._account.upstream
        return partial(upstream.cancel, upstream.add(ServerCall(ask, on_outcome)))

    @override
    def close(self) -> None:
        self._account.name(self._intake.caller, "")

    def _reply(self, reply: resp.Reply) -> None:
        self._connection.dispatcher.reply(reply)

    def _perform_later(self, action: Action) -> Steps[None]:
        self._connection.dispatcher.end_waiting = None
        self._connection.dispatcher.perform(action)
        yield from ()

    def _execute(self, actions: list[Action], begin: int) -> None:
        """
        Run EXEC. First get a server's reply to each queued command that must be forwarded.

        INFO is such a command. *actions* holds the transaction's commands, and each forwarded one
        is replaced there by its reply. Those before the index *begin* have already been handled.
        """
        connection, caller = self._connection, self._intake.caller

        def answered(place: int, reply: resp.Reply) -> None:
            connection.dispatcher.end_waiting, actions[place] = None, reply
            self._execute(actions, place + 1)

        for place in range(begin, len(actions)):
            if isinstance(asked := actions[place], Ask) and is_forwarded(asked):
                then = connection.proposals.guarded(partial(answered, place))
                connection.dispatcher.end_waiting = forward(asked, self._account, caller, then)
                return
        queued: Queued = ()
        for action in actions:
            queued = queued, action
        self._intake.become(caller._replace(queued=queued))
        connection.dispatcher.perform(Ask("EXEC", ()))

    def _become(self, action: Become) -> None:
        before, after = self._intake.caller, action.caller
        self._connection.dispatcher.perform(action)
        # RESET takes the client back to the login with which it began.
        if after.login is not before.login and after.login is after.first_login:
            self._move_to(self._first_account)
        elif after.name != before.name:
            self._account.name(after, after.name)

    # -- logging in --------------------------------------------------------------------------------

    def _log_in(self, asked: LogIn) -> None:
        """Have the servers check the password in *asked*, and reply to the client."""
        if self._own_passwords:
            # These passwords are random and long, so guessing need not be slowed down.
            is_right = any(compare_digest(asked.password, own) for own in self._own_passwords)
            if is_right and asked.user == DEFAULT_USER:
                self._enter(asked, self._first_account)
            else:
                self._reply(WRONG_PASSWORD)
            return
        if len(asked.password) > STRANGERS_ARGUMENT_BYTES_MAX:
            # Refuse here, because a server would close the connection without answering such a long
            # password. The check would never end, and would block this user's later logins.
            self._reply(WRONG_PASSWORD)
            return

        def cancel() -> None:
            timeout.cancel()
            self._passwords.withdraw(attempt)

        def give_up() -> None:
            cancel()
            self._reply(NO_VERDICT)

        def checked(login: Login | None) -> None:
            timeout.cancel()
            if login is STRANGER:
                self._reply(WRONG_PASSWORD)
            else:
                self._enter(asked, self._passwords.account_for((asked.user, asked.password)))

        around = self._account.around
        attempt = Attempt(asked.user, asked.password, self._intake.caller.peer, checked)
        self._connection.dispatcher.end_waiting, timeout = cancel, Timeout()
        timeout.set(around.clock, around.timeout_seconds, give_up)
        self._passwords.check(attempt)

    def _enter(self, asked: LogIn, account: Account | None) -> None:
        """Move the client to the account of its login, once the servers have accepted the login."""
        if account is None or (self._intake.caller.subscriptions and account is not self._account):
            self._reply(TOO_MANY_LOGINS if account is None else SUBSCRIBED)
            return

        def judged(error: resp.Reply) -> None:
            if account.login is None or account.login is STRANGER:
                self._reply(error or WRONG_PASSWORD)
                return
            self._move_to(account)
            self._become(
                replace(asked.then, caller=asked.then.caller._replace(login=account.login))
            )
            self._reply(b"")

        self._await_verdict(account, self._connection.proposals.guarded(judged))

    def _move_to(self, account: Account) -> None:
        """Let the client use *account* from now on. No request may be under way."""
        if account is not self._account:
            caller = self._intake.caller
            self._account.name(caller, "")
            account.name(caller, caller.name)
            self._account = account
            self._connection.move_to(account.port)

    def _await_verdict(self, account: Account, then: Callable[[resp.Reply], None]) -> None:
        """
        Wait until the servers have accepted or refused the credentials of *account*.

        The callback *then* is called with empty bytes once they have answered, or with an error
        reply if no server has answered in time.
        """
        timeout = Timeout()

        def cancel() -> None:
            timeout.cancel()
            account.asking.pop(end, None)

        def end() -> None:
            cancel()
            then(b"" if account.login else not_done(Refused(reason=str(account.upstream.why_not))))

        if account.login is None:
            self._connection.dispatcher.end_waiting, account.asking[end] = cancel, None
            timeout.set(account.around.clock, account.around.timeout_seconds, end)
        else:
            end()
