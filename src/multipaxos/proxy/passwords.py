"""
Asks the servers to check passwords, a few at a time, and slows down clients that guess.

The servers cannot slow such clients down by themselves. They see only the proxy's address, and they
are not asked about a password that the proxy already knows to be right.
"""

from collections.abc import Callable
from functools import partial
from typing import TypeAlias

from multipaxos.front_end.guessing import DELAY_SECONDS, Guessing, RefusalLog, host_of
from multipaxos.front_end.log import Log
from multipaxos.front_end.logins import STRANGER, Attempt, Login
from multipaxos.loop.reactor import Scheduler
from multipaxos.proxy.account import Account
from multipaxos.proxy.server_connection import Credentials

TRIED_TOGETHER = 32
"""The most passwords that are being checked at a time. Each needs a connection to every server."""

_Who: TypeAlias = tuple[str, str]
"""A host and a user."""


class Passwords:
    """
    Checks passwords, one at a time for each pair of host and user.

    A check runs to its end even if its client disconnects.
    """

    def __init__(
        self,
        clock: Scheduler,
        log: Log,
        accounts: dict[Credentials, Account],
        account_for: Callable[[Credentials], Account | None],
    ) -> None:
        """
        Check passwords by logging in to the servers with them.

        *accounts* maps each pair of user name and password to an account. An account connects to
        the servers and logs in with that pair. The function *account_for* finds or creates the
        account for a pair; it returns None if there are too many accounts.
        """
        self._clock, self._accounts, self.account_for = clock, accounts, account_for
        self._guessing = Guessing(clock.seconds)
        self._refusals = RefusalLog(clock, log.alert)
        self._waiting: dict[_Who, dict[Attempt, None]] = {}
        """The attempts that wait for their answers, by host and user."""
        self._tried: set[_Who] = set()
        """The hosts and users for which a password is being checked."""

    def check(self, attempt: Attempt) -> None:
        """
        Have the password of *attempt* checked, and call its ``on_verdict`` with the result.

        The result is the login if the password is right, STRANGER if it is wrong, and None if it
        cannot be checked.
        """
        who, account = _who_made(attempt), self._accounts.get((attempt.user, attempt.password))
        if account is not None and account.is_admitted and self._guessing.knows(*who):
            attempt.on_verdict(account.login)
        else:
            self._waiting.setdefault(who, {})[attempt] = None
            self._try_next()

    def withdraw(self, attempt: Attempt) -> None:
        """Remove *attempt* from the waiting attempts, so that it gets no answer."""
        attempts = self._waiting.get(who := _who_made(attempt), {})
        attempts.pop(attempt, None)
        if not attempts:
            self._waiting.pop(who, None)

    def _try_next(self) -> None:
        """Start waiting checks, oldest first, but prefer hosts for which no check is running."""
        while len(self._tried) < TRIED_TOGETHER and (
            ready := [who for who in self._waiting if who not in self._tried]
        ):
            busy = {host for host, _ in self._tried}
            who = next((who for who in ready if who[0] not in busy), ready[0])
            self._waiting[who] = attempts = self._waiting.pop(who)
            self._try(who, next(iter(attempts)).password)

    def _try(self, who: _Who, password: bytes) -> None:
        account, began = self.account_for((who[1], password)), self._clock.seconds()

        def judged() -> None:
            login = None
            if account is not None:
                account.asking.pop(judged, None)
                login = account.login
            waits = self._guessing.must_wait(*who, is_right=login not in (None, STRANGER))
            left = began + DELAY_SECONDS - self._clock.seconds() if waits else 0
            self._clock.callLater(max(0, left), partial(self._tell, who, password, login))

        self._tried.add(who)
        if account is not None and account.login is None:
            account.asking[judged] = None
        else:
            judged()

    def _tell(self, who: _Who, password: bytes, login: Login | None) -> None:
        """Answer each waiting attempt that offered *password* for the host and user in *who*."""
        self._tried.remove(who)
        for attempt in [one for one in self._waiting.get(who, ()) if one.password == password]:
            if login is STRANGER:
                known = {key[0] for key, one in self._accounts.items() if key and one.is_admitted}
                self._refusals.note(who[1] if who[1] in known else None, attempt.address)
            elif login is not None:
                self._guessing.logged_in(*who)
            self.withdraw(attempt)
            attempt.on_verdict(login)
        self._try_next()


def _who_made(attempt: Attempt) -> _Who:
    return host_of(attempt.address), attempt.user
