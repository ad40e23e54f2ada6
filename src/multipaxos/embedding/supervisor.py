"""Supervises a server that is embedded in an application, and so has no service manager."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from multipaxos.embedding.event_loop import EventLoop
from multipaxos.runtime.node.health.status import phase
from multipaxos.runtime.server import Server

RESTART_SECONDS = 5.0
FIRST_REMINDER_SECONDS = 10.0
"""After this time, a server that was started together with the others should be voting."""
REMINDER_SECONDS = 30.0


@dataclass(eq=False)
class EmbeddedSupervisor:
    """
    Warns while a server cannot vote or is partitioned, and restarts it after a transient failure.

    Each start of the server creates a new supervisor, which has at most one timer pending. A server
    *halts* when it stops itself after a failure. Without *restart*, it then stays down.
    """

    server: Server
    event_loop: EventLoop
    warn: Callable[[str], None]
    restart: Callable[[], object] | None

    def __post_init__(self) -> None:
        self._call_later = self.event_loop.call_later
        self._timer = self._call_later(FIRST_REMINDER_SECONDS, self._warn_unless_voting)

    @property
    def would_restart(self) -> bool:
        """Whether a halt of the server, past or future, is followed by a restart."""
        return self.restart is not None and not self.server.driver.halted_permanently

    def handle_halt(self, reason: str) -> None:
        """Schedule a restart, unless the failure is permanent."""
        self.cancel()
        if self.restart is None:
            return
        if self.server.driver.halted_permanently:
            self._warn_still_down(reason)
        else:
            try_restart = partial(self._try_restart, self.restart)
            self._timer = self._call_later(RESTART_SECONDS, try_restart)

    def cancel(self) -> None:
        """Cancel the pending timer."""
        if self._timer.active():
            self._timer.cancel()

    def _warn_unless_voting(self) -> None:
        server = self.server
        self._timer = self._call_later(REMINDER_SECONDS, self._warn_unless_voting)
        if server.connectivity.voters_without_state():  # Too many have lost their disks.
            self.warn(f"it does not take part: {server.why_not_ready()}")
        elif phase(server.replica) != "serving":
            self.warn(f"it has no vote: {server.why_not_ready()}. {_membership_hint(server)}")
        elif server.connectivity.why_cut_off:  # It is partitioned from its peers.
            self.warn(f"it is cut off: {server.why_not_ready()}. See 'multipaxos status'")

    def _try_restart(self, restart: Callable[[], object]) -> None:
        try:
            restart()
        except Exception as error:  # noqa: BLE001 - a lack of memory or descriptors is transient
            self._timer = self._call_later(RESTART_SECONDS, partial(self._try_restart, restart))
            self.warn(f"it cannot start yet, and tries again in {RESTART_SECONDS:g} s: {error}")
        else:
            self.warn("it has started again")

    def _warn_still_down(self, reason: str) -> None:
        self._timer = self._call_later(REMINDER_SECONDS, partial(self._warn_still_down, reason))
        self.warn(f"it stays down until you restart this program: {reason}")


def _membership_hint(server: Server) -> str:
    uid = server.uid
    membership = server.replica.snapshot.charter
    if membership is None:
        return (
            "A new cluster needs all its servers once. If this server is new to a running cluster, "
            f"run 'multipaxos members add {uid}', or 'multipaxos members replace OLD {uid}'"
        )
    is_member = not server.replica.is_outsider
    if is_member:
        return "It gets one once it has caught up with a majority: see 'multipaxos status'"
    if server.replica.was_member:
        return f"It was removed: stop it, or run 'multipaxos members add {uid}'"
    unlisted = [voter for voter in membership.voters if voter not in server.config.servers]
    change = f"replace {unlisted[0]} {uid}" if unlisted else f"add {uid}"
    return f"The members are {', '.join(membership.voters)}: run 'multipaxos members {change}'"
