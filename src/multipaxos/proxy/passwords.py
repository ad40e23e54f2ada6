"""
Lets our Redis proxy check passwords at the servers, a few at a time, and slow down guessing.

The servers cannot slow such clients down by themselves. They see only the proxy's address, and they
are not asked about a password that the proxy already knows to be right.
"""

from collections.abc import Callable
from functools import partial
from typing import TypeAlias

from multipaxos.front_end.log import Log
from multipaxos.front_end.login_throttle import (
    DELAY_SECONDS,
    FailedLoginLog,
    LoginThrottle,
    host_of,
)
from multipaxos.front_end.logins import UNAUTHENTICATED, Login, LoginAttempt
from multipaxos.loop.reactor import Scheduler
from multipaxos.proxy.login_context import LoginContext
from multipaxos.proxy.server_connection import Credentials

CONCURRENT_CHECKS_MAX = 32
"""The most passwords that are being checked at a time. Each needs a connection to every server."""

_HostAndUser: TypeAlias = tuple[str, str]


class PasswordChecker:
    """
    Checks passwords, one at a time for each pair of host and user.

    A check runs to its end even if its client disconnects.
    """

    def __init__(
        self,
        clock: Scheduler,
        log: Log,
        login_contexts: dict[Credentials, LoginContext],
        login_context_for: Callable[[Credentials], LoginContext | None],
    ) -> None:
        """
        Check passwords by logging in to the servers with them.

        A login context connects to the servers with one user name and password.
        *login_context_for* finds it in *login_contexts* or creates it, and returns None if there
        are too many.
        """
        self._clock = clock
        self._login_contexts = login_contexts
        self.login_context_for = login_context_for
        self._throttle = LoginThrottle(clock.seconds)
        self._failure_log = FailedLoginLog(clock, log.warning_event)
        self._waiting: dict[_HostAndUser, dict[LoginAttempt, None]] = {}
        """The attempts that wait for their answers, by host and user."""
        self._in_progress: set[_HostAndUser] = set()
        """The hosts and users for which a password is being checked."""

    def check(self, attempt: LoginAttempt) -> None:
        """
        Have the password of *attempt* checked, and call its ``on_checked`` with the result.

        The result is the login if the password is right, UNAUTHENTICATED if it is wrong, and None
        if it cannot be checked.
        """
        host_and_user = _host_and_user(attempt)
        login_context = self._login_contexts.get((attempt.user, attempt.password))
        if (
            login_context is not None
            and login_context.is_authenticated
            and self._throttle.has_logged_in(*host_and_user)
        ):
            attempt.on_checked(login_context.login)
        else:
            self._waiting.setdefault(host_and_user, {})[attempt] = None
            self._start_waiting_checks()

    def withdraw(self, attempt: LoginAttempt) -> None:
        """Remove *attempt* from the waiting attempts, so that it gets no answer."""
        host_and_user = _host_and_user(attempt)
        attempts = self._waiting.get(host_and_user, {})
        attempts.pop(attempt, None)
        if not attempts:
            self._waiting.pop(host_and_user, None)

    def _start_waiting_checks(self) -> None:
        """Start waiting checks, oldest first, but prefer hosts for which no check is running."""
        while len(self._in_progress) < CONCURRENT_CHECKS_MAX:
            ready = [pair for pair in self._waiting if pair not in self._in_progress]
            if not ready:
                return
            busy_hosts = {host for host, _ in self._in_progress}
            from_idle_hosts = ((host, user) for host, user in ready if host not in busy_hosts)
            host_and_user = next(from_idle_hosts, ready[0])
            # Move this pair to the end of the queue.
            attempts = self._waiting.pop(host_and_user)
            self._waiting[host_and_user] = attempts
            self._start_check(host_and_user, next(iter(attempts)).password)

    def _start_check(self, host_and_user: _HostAndUser, password: bytes) -> None:
        host, user = host_and_user
        login_context = self.login_context_for((user, password))
        started_at = self._clock.seconds()

        def on_checked() -> None:
            login = None
            if login_context is not None:
                login_context.login_callbacks.pop(on_checked, None)
                login = login_context.login
            is_correct = login not in (None, UNAUTHENTICATED)
            delay_seconds: float = 0
            if self._throttle.should_delay(host, user, is_correct=is_correct):
                delay_seconds = started_at + DELAY_SECONDS - self._clock.seconds()
            self._clock.callLater(
                max(0, delay_seconds),
                partial(self._answer_attempts, host_and_user, password, login),
            )

        self._in_progress.add(host_and_user)
        if login_context is not None and login_context.login is None:
            login_context.login_callbacks[on_checked] = None
        else:
            on_checked()

    def _answer_attempts(
        self, host_and_user: _HostAndUser, password: bytes, login: Login | None
    ) -> None:
        """Answer each waiting attempt of *host_and_user* that offered *password*."""
        host, user = host_and_user
        self._in_progress.remove(host_and_user)
        waiting = self._waiting.get(host_and_user, ())
        matching = [attempt for attempt in waiting if attempt.password == password]
        for attempt in matching:
            if login is UNAUTHENTICATED:
                known_users = {
                    credentials[0]
                    for credentials, login_context in self._login_contexts.items()
                    if credentials and login_context.is_authenticated
                }
                logged_user = user if user in known_users else None
                self._failure_log.record_failure(logged_user, attempt.address)
            elif login is not None:
                self._throttle.record_login(host, user)
            self.withdraw(attempt)
            attempt.on_checked(login)
        self._start_waiting_checks()


def _host_and_user(attempt: LoginAttempt) -> _HostAndUser:
    return host_of(attempt.address), attempt.user
