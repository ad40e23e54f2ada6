"""
The errors that simulated clients may get although a single Redis would give none.

Any other error that Redis would not give fails the run.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from multipaxos.chain.links import FORGOTTEN, NOT_PROPOSED, RequestID
from multipaxos.instruments.simulation.redis.record import RecordedCall, RecordedConnection
from multipaxos.instruments.simulation.workloads.redis.client_operations import (
    PROPOSE,
    WATCH_CHANGES,
)
from multipaxos.machines.state_machine import Command

FAULT_ERRORS = ("CLUSTERDOWN", "UNKNOWN", "REFUSED busy")
"""The prefixes of the errors that a fault may cause."""
SCRIPT_ERRORS = ("NOSCRIPT", "REFUSED other clients kept changing the script's keys")
"""
The prefixes of the errors that any script may get, even in a run without faults.

A server may not know the script's digest, or other clients may keep changing a slow script's keys.
"""


@dataclass(kw_only=True)
class AllowedErrors:
    """The facts about a run, such as faults and lowered limits, that can explain errors."""

    has_faults: bool = False
    """Whether the run has faults. Clients that connect directly to a server may notice them."""
    has_snapshots: bool = False
    """Whether a server may have caught up by copying all data, which skips published messages."""
    short_timeout_proxy: str | None = None
    """The name of the proxy whose timeout is so short that its clients may see faults, if any."""
    retrying_proxies: set[str] = field(default_factory=set)
    """The proxies that have sent requests to a second server, as when the first master appears."""
    may_drop_connections: bool = False
    """Whether the run has set a limit so low that any connection may be closed for exceeding it."""
    limit_errors: list[str] = field(default_factory=list)
    """Substrings of the errors that the run's lowered limits may cause."""
    forgets_scripts: bool = False
    """Whether a running server may forget a script, because of SCRIPT FLUSH or a small cache."""
    forgotten_requests: set[RequestID] = field(default_factory=set)
    """The requests for which a server has answered that it no longer knows the result."""
    forgotten_commands: set[Command] = field(default_factory=set)
    """The commands of the :attr:`forgotten_requests`."""

    def find_allowed_error(self, call: RecordedCall) -> str | None:
        """Return the first allowed error in the replies to *call*; None if there is none."""
        is_exposed_to_faults = self._is_exposed_to_faults(call.connection)
        # NOPERM is allowed only for SELECT, subscriptions and our change feed, MULTIPAXOS WATCH.
        # For any other command, the reference model predicts whether it is permitted. Only the
        # ACL user "limited" lacks permissions.
        arguments = call.requests[0]
        is_change_watch = arguments[:2] == WATCH_CHANGES
        is_unpredicted = arguments[0].endswith((b"SELECT", b"SUBSCRIBE")) or is_change_watch
        may_lack_permission = is_unpredicted and call.connection.route.user == "limited"
        for error in _errors_in(call.replies):
            if FORGOTTEN.reason in error and not self._may_be_forgotten(call, error):
                continue
            if (
                error.startswith(SCRIPT_ERRORS)
                or (may_lack_permission and error.startswith("NOPERM"))
                or (is_exposed_to_faults and error.startswith(FAULT_ERRORS))
                or any(substring in error for substring in self.limit_errors)
            ):
                return error
        return None

    def has_fault_error(self, call: RecordedCall) -> bool:
        """Return whether *call* has an error that only a fault explains."""
        return any(error.startswith(FAULT_ERRORS) for error in _errors_in(call.replies))

    def may_be_dropped(self, connection: RecordedConnection) -> bool:
        """Return whether the server or proxy had a valid reason to close *connection*."""
        command_names = (call.requests[0][0] for call in connection.calls)
        is_subscriber = any(name.endswith(b"SUBSCRIBE") for name in command_names)
        may_miss_messages = is_subscriber and (self.has_faults or self.has_snapshots)
        return (
            self.may_drop_connections or may_miss_messages or self._is_exposed_to_faults(connection)
        )

    def _may_be_forgotten(self, call: RecordedCall, error: str) -> bool:
        """
        Return whether there is a valid cause for *error*, which reports a forgotten result.

        A server that applies every link itself forgets no result.
        """
        # A request may already be old on arrival: with our command MULTIPAXOS PROPOSE, a client
        # states when it first sent the request, and a proxy may have tried another server first.
        may_be_proxy_retry = call.connection.route.endpoint in self.retrying_proxies
        may_be_old = may_be_proxy_retry or call.requests[0][:2] == PROPOSE
        is_old = may_be_old and NOT_PROPOSED.reason in error
        return is_old or self.has_faults or self.has_snapshots

    def _is_exposed_to_faults(self, connection: RecordedConnection) -> bool:
        route = connection.route
        is_shielded = route.is_proxied and route.endpoint != self.short_timeout_proxy
        return self.has_faults and not is_shielded


def _errors_in(replies: list[Any]) -> Iterator[str]:
    """Yield the errors in *replies*. Inside arrays, yield only UNKNOWN (a lost result)."""
    for reply in replies:
        if isinstance(reply, Exception):
            yield str(reply)
        elif isinstance(reply, list):
            yield from (error for error in _errors_in(reply) if error.startswith("UNKNOWN"))
