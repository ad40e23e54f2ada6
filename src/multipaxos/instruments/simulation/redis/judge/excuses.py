"""I18: which errors the clients of a run may get, although a single Redis would give none."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from multipaxos.instruments.simulation.redis.record import Call, Connection

OF_FAULTS = ("CLUSTERDOWN", "UNKNOWN", "REFUSED busy")
"""How the errors begin that a fault may cause."""
OF_SCRIPTS = ("NOSCRIPT", "REFUSED other clients kept changing the script's keys")
"""How the errors begin that any script may get: it may be unknown to a server, or slow."""
OF_UPGRADE = ("upgrade", "unknown command", "DB index")
"""What the errors contain that a client gets for something that the chain's version lacks."""


@dataclass(kw_only=True)
class Excuses:
    """What has happened in a run, as far as it explains errors."""

    has_faults: bool = False
    """Whether servers or their messages were disturbed, which their own clients may notice."""
    has_snapshots: bool = False
    """Whether a server was sent a snapshot, in which the messages for its subscribers are lost."""
    may_time_out: bool = False
    """Whether proxies give up so soon that their clients may notice faults too."""
    may_drop: bool = False
    """Whether a limit may close any connection."""
    of_limits: list[str] = field(default_factory=list)
    """What the errors of the limits contain that the run has lowered."""
    is_older: bool = False
    """Whether the chain began with an earlier version."""

    def for_error(self, call: Call) -> str | None:
        """Return an error of *call* that has a reason; None if there is none."""
        notices_faults = self._notices_faults(call.connection)
        parts = (*self.of_limits, *(OF_UPGRADE if self.is_older else ()))
        is_limited = call.connection.route.user == "limited"
        for error in _errors_in(call.replies):
            if (
                error.startswith(OF_SCRIPTS)
                or (is_limited and error.startswith("NOPERM"))
                or (notices_faults and error.startswith(OF_FAULTS))
                or any(part in error for part in parts)
            ):
                return error
        return None

    def is_of_fault(self, call: Call) -> bool:
        """Tell whether *call* has an error that only a fault explains."""
        return any(error.startswith(OF_FAULTS) for error in _errors_in(call.replies))

    def may_be_dropped(self, connection: Connection) -> bool:
        """Tell whether the other end had a reason to close *connection*."""
        is_subscriber = any(call.requests[0][0].endswith(b"SUBSCRIBE") for call in connection.calls)
        has_gap = is_subscriber and (self.has_faults or self.has_snapshots)
        return self.may_drop or has_gap or self._notices_faults(connection) or self.is_older

    def _notices_faults(self, connection: Connection) -> bool:
        return self.has_faults and (self.may_time_out or not connection.route.is_proxied)


def _errors_in(replies: list[Any]) -> Iterator[str]:
    """Yield the errors among *replies*, and those for a result that was lost, at any depth."""
    for reply in replies:
        if isinstance(reply, Exception):
            yield str(reply)
        elif isinstance(reply, list):
            yield from (error for error in _errors_in(reply) if error.startswith("UNKNOWN"))
