"""Looks after an embedded server, which has neither a service manager nor a console of its own."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from multipaxos.embedding.event_loop import EventLoop
from multipaxos.runtime.node.status import phase
from multipaxos.runtime.server import Server

RESTART_SECONDS = 5.0
FIRST_REMINDER_SECONDS = 10.0
"""By then, a server that was started together with the others has its vote."""
REMINDER_SECONDS = 30.0


@dataclass(eq=False)
class Keeper:
    """
    Warns while a server has no vote or is cut off, and restarts it after a halt that can pass.

    It serves for one run of the *server*, and has at most one call pending. Without *restart*, a
    server that halts stays down.
    """

    server: Server
    event_loop: EventLoop
    warn: Callable[[str], None]
    restart: Callable[[], object] | None

    def __post_init__(self) -> None:
        self._later = self.event_loop.later
        self._call = self._later(FIRST_REMINDER_SECONDS, self._check_vote)

    @property
    def would_restart(self) -> bool:
        """Whether a halt of the server, past or future, is followed by a new start."""
        return self.restart is not None and not self.server.driver.halted_for_good

    def halted(self, reason: str) -> None:
        """Plan a new start, unless that would only end for the same *reason*."""
        self.cancel()
        if self.restart is None:
            return
        if self.server.driver.halted_for_good:
            self._stay_down(reason)
        else:
            self._call = self._later(RESTART_SECONDS, partial(self._try, self.restart))

    def cancel(self) -> None:
        """Cancel the pending call."""
        if self._call.active():
            self._call.cancel()

    def _check_vote(self) -> None:
        server = self.server
        self._call = self._later(REMINDER_SECONDS, self._check_vote)
        if server.contact.lost_votes():
            self.warn(f"it does not take part: {server.why_not_ready()}")
        elif phase(server.replica) != "serving":
            self.warn(f"it has no vote: {server.why_not_ready()}. {_how_to_get_a_vote(server)}")
        elif server.contact.why_cut_off:
            self.warn(f"it is cut off: {server.why_not_ready()}. See 'multipaxos status'")

    def _try(self, restart: Callable[[], object]) -> None:
        try:
            restart()
        except Exception as error:  # noqa: BLE001 - a lack of memory or descriptors passes too
            self._call = self._later(RESTART_SECONDS, partial(self._try, restart))
            self.warn(f"it cannot start yet, and tries again in {RESTART_SECONDS:g} s: {error}")
        else:
            self.warn("it has started again")

    def _stay_down(self, reason: str) -> None:
        self._call = self._later(REMINDER_SECONDS, partial(self._stay_down, reason))
        self.warn(f"it stays down until you restart this program: {reason}")


def _how_to_get_a_vote(server: Server) -> str:
    uid, charter = server.uid, server.replica.snapshot.charter
    if charter is None:
        return (
            "A new cluster needs all its servers once. If this server is new to a running cluster, "
            f"run 'multipaxos members add {uid}', or 'multipaxos members replace OLD {uid}'"
        )
    if not server.replica.is_outsider:
        return "It gets one once it has caught up with a majority: see 'multipaxos status'"
    if server.replica.was_member:
        return f"It was removed: stop it, or run 'multipaxos members add {uid}'"
    unlisted = [voter for voter in charter.voters if voter not in server.config.servers]
    change = f"replace {unlisted[0]} {uid}" if unlisted else f"add {uid}"
    return f"The members are {', '.join(charter.voters)}: run 'multipaxos members {change}'"
