"""
Slows down clients that guess passwords, without locking anybody out.

Delaying only the replies to wrong passwords would achieve little. A guesser could tell from the
delay that its guess was wrong, and would not need to wait for the reply.

So if a host keeps sending wrong passwords, the replies to its correct passwords are delayed too.
The exception is a user who has logged in from that host before: that user's correct password is
answered at once.

The passwords for one user are checked one at a time, so a guesser gains nothing from opening more
connections.
"""

from collections import OrderedDict
from collections.abc import Callable
from ipaddress import IPv6Address
from typing import TypeVar

from multipaxos.loop.reactor import Scheduler, Timeout

K = TypeVar("K")
V = TypeVar("V")

UNDELAYED_FAILURES_MAX = 5
"""The number of wrong passwords from one host that are refused without a delay."""
DELAY_SECONDS = 0.5
"""
How long the reply to a login attempt is delayed after UNDELAYED_FAILURES_MAX wrong passwords from
its host. The delay is short, so that even a client with a short timeout can still log in.
"""
FAILURE_EXPIRY_SECONDS = 60.0
"""A host's wrong passwords are forgotten this long after the last one."""
LOG_INTERVAL_SECONDS = 10.0
"""The minimum time between two lines of the log about wrong passwords."""
HOSTS_MAX = 4096
"""The maximum number of entries in the table of failed logins, and in that of successful logins."""


class LoginThrottle:
    """Decides which login attempts get a delayed reply."""

    def __init__(self, now: Callable[[], float]) -> None:
        """*now* returns the current time."""
        self._now = now
        self._failures: OrderedDict[str, tuple[int, float]] = OrderedDict()
        """For each host, the number of its wrong passwords and the time of the last one."""
        self._past_logins: OrderedDict[tuple[str, str], None] = OrderedDict()
        """The pairs of a host and a user who has logged in from there, oldest first."""

    def should_delay(self, host: str, user: str, *, is_correct: bool) -> bool:
        """Return whether to delay the reply to a login attempt. Count the attempt if it fails."""
        count, last_at = self._failures.get(host, (0, 0.0))
        if self._now() - last_at >= FAILURE_EXPIRY_SECONDS:
            count = 0
        if not is_correct:
            _lru_put(self._failures, host, (count + 1, self._now()))
        if count < UNDELAYED_FAILURES_MAX:
            return False
        return not (is_correct and self.has_logged_in(host, user))

    def has_logged_in(self, host: str, user: str) -> bool:
        """Return whether *user* has logged in from *host*."""
        return (host, user) in self._past_logins

    def record_login(self, host: str, user: str) -> None:
        """Record that a client at *host* has logged in as *user*."""
        _lru_put(self._past_logins, (host, user), None)


class FailedLoginLog:
    """Logs wrong passwords at a bounded rate."""

    def __init__(self, clock: Scheduler, log_warning: Callable[..., None]) -> None:
        """*log_warning* writes a warning to the log."""
        self.is_throttled = False
        """Whether a line was logged so recently that the next one must wait."""
        self._clock = clock
        self._log_warning = log_warning
        self._throttle_timer = Timeout()
        self._unreported_count = 0
        """The number of wrong passwords that have not been reported in the log yet."""
        self._last_failure: tuple[str | None, str] = None, ""
        """The user and the address of the newest wrong password."""

    def record_failure(self, user: str | None, address: str) -> None:
        """
        Log that a wrong password came from *address*.

        If a line was logged recently, only count the password: the next log line will include it.

        Pass *user* only if a user of that name exists: any other name may be a password that was
        typed into the wrong field.
        """
        self._unreported_count += 1
        self._last_failure = (user, address)
        if not self.is_throttled:
            self._log()

    def close(self) -> None:
        """Cancel the timer that would write the next line to the log."""
        self._throttle_timer.cancel()

    def _log(self) -> None:
        count = self._unreported_count
        self._unreported_count = 0
        self.is_throttled = count > 0
        if count:
            user, address = self._last_failure
            description = "a wrong password" if count == 1 else f"{count} wrong passwords, the last"
            text = f"refused {description} for {user or 'an unknown user'} from {address}"
            self._log_warning("wrong password", text, count=count, user=user, address=address)
            self._throttle_timer.set(self._clock, LOG_INTERVAL_SECONDS, self._log)


def host_of(address: str) -> str:
    """
    Return the host of a client's *address*.

    An IPv6 address is reduced to its /64 prefix, because one host may own that whole network.

    >>> [host_of(each) for each in ("10.0.0.5:1", "[::ffff:10.0.0.5]:1", "[2001:db8::7:8]:1")]
    ['10.0.0.5', '10.0.0.5', '2001:db8::']
    """
    host = address.rpartition(":")[0]
    if not host.startswith("["):
        return host
    ipv6 = IPv6Address(host.strip("[]"))
    return str(ipv6.ipv4_mapped or IPv6Address(int(ipv6) >> 64 << 64))


def _lru_put(table: OrderedDict[K, V], key: K, value: V) -> None:
    """Store *value* as the newest entry, and drop the oldest if there are too many."""
    table[key] = value
    table.move_to_end(key)
    if len(table) > HOSTS_MAX:
        table.popitem(last=False)
