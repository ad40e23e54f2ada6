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

FREE_MISTAKES = 5
"""The number of wrong passwords from one host that are refused without a delay."""
DELAY_SECONDS = 0.5
"""
How long the reply to a login attempt is delayed once the client's host has sent FREE_MISTAKES wrong
passwords. The delay is short, so that even a client with a short timeout can still log in.
"""
FORGET_SECONDS = 60.0
"""A host's wrong passwords are forgotten this long after the last one."""
QUIET_SECONDS = 10.0
"""The minimum time between two lines of the log about wrong passwords."""
HOSTS_MAX = 4096
"""
The maximum number of entries in each of two tables: that of the hosts that sent wrong passwords,
and that of the successful logins.
"""


class Guessing:
    """Decides which login attempts get a delayed reply."""

    def __init__(self, seconds: Callable[[], float]) -> None:
        """Begin without history. *seconds* is a function that returns the current time."""
        self._seconds = seconds
        self._mistakes: OrderedDict[str, tuple[int, float]] = OrderedDict()
        """For each host, the number of its wrong passwords and the time of the last one."""
        self._known: OrderedDict[tuple[str, str], None] = OrderedDict()
        """The pairs of a host and a user who has logged in from there, oldest first."""

    def must_wait(self, host: str, user: str, *, is_right: bool) -> bool:
        """Tell whether to delay the reply to a login attempt, and count the attempt if it fails."""
        count, last_at = self._mistakes.get(host, (0, 0.0))
        if self._seconds() - last_at >= FORGET_SECONDS:
            count = 0
        if not is_right:
            _keep(self._mistakes, host, (count + 1, self._seconds()))
        return count >= FREE_MISTAKES and not (is_right and self.knows(host, user))

    def knows(self, host: str, user: str) -> bool:
        """Tell whether *user* has logged in from *host*."""
        return (host, user) in self._known

    def logged_in(self, host: str, user: str) -> None:
        """Note that a client at *host* was told that its password for *user* is right."""
        _keep(self._known, (host, user), None)


class RefusalLog:
    """Logs wrong passwords at a bounded rate."""

    def __init__(self, clock: Scheduler, alert: Callable[..., None]) -> None:
        """Begin with nothing to report. *alert* is the function that writes a line to the log."""
        self.is_quiet = False
        """Whether a line was logged so recently that the next one must wait."""
        self._clock, self._alert, self._quiet = clock, alert, Timeout()
        self._count = 0
        """The number of wrong passwords that have not been reported in the log yet."""
        self._last: tuple[str | None, str] = None, ""
        """The user and the address of the newest wrong password."""

    def note(self, user: str | None, address: str) -> None:
        """
        Log that a wrong password came from *address*.

        If a line was logged recently, only count the password: the next log line will include it.

        Pass *user* only if a user of that name exists: any other name may be a password that was
        typed into the wrong field.
        """
        self._count, self._last = self._count + 1, (user, address)
        if not self.is_quiet:
            self._log()

    def close(self) -> None:
        """Cancel the timer that would write the next line to the log."""
        self._quiet.cancel()

    def _log(self) -> None:
        count, self._count, self.is_quiet = self._count, 0, self._count > 0
        if count:
            user, address = self._last
            which = "a wrong password" if count == 1 else f"{count} wrong passwords, the last"
            text = f"refused {which} for {user or 'an unknown user'} from {address}"
            self._alert("wrong password", text, count=count, user=user, address=address)
            self._quiet.set(self._clock, QUIET_SECONDS, self._log)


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
    six = IPv6Address(host.strip("[]"))
    return str(six.ipv4_mapped or IPv6Address(int(six) >> 64 << 64))


def _keep(newest: OrderedDict[K, V], key: K, value: V) -> None:
    """Store *value* as the newest entry, and drop the oldest if there are too many."""
    newest[key] = value
    newest.move_to_end(key)
    if len(newest) > HOSTS_MAX:
        newest.popitem(last=False)
