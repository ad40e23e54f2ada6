"""Keeps the background traffic of an idle cluster off the console."""

from collections import deque
from typing import Any

from multipaxos.trace.events import Sink, TraceEvent
from multipaxos.trace.plain import master_in

RENEWALS_REMEMBERED = 16
"""Late votes on this many of the newest renewals are recognized."""


class IdleTrafficFilter:
    """Passes events on to a *sink*, except syncs, probes and whatever only renews a lease."""

    def __init__(self, sink: Sink) -> None:
        """Write to *sink*."""
        self._sink = sink
        self._master: str | None = None
        """The master that the newest election has named."""
        self._lease_holder: str | None = None
        """The server whose lease was last reported as respected or begun."""
        self._renewals: deque[int] = deque(maxlen=RENEWALS_REMEMBERED)
        """The numbers of the newest links that only renewed a lease."""

    def write(self, event: TraceEvent) -> None:
        """Pass *event* on, unless it is routine."""
        if not self._is_idle_traffic(event):
            self._sink.write(event)

    def close(self) -> None:
        """Close the sink."""
        self._sink.close()

    def _is_idle_traffic(self, event: TraceEvent) -> bool:
        fields = event.fields
        match event.kind:
            case "sent" | "delivered":
                return self._is_idle_message(fields["message"], fields["instance"])
            case "refused":
                return bool(fields["message"]["type"] in ("Probe", "RenewLease", "LeaseRenewed"))
            case "resolved" | "learned" if master := master_in(fields["link"]):
                before, self._master = self._master, master
                return master == before
            case "lease began" | "foreign lease":
                before, self._lease_holder = self._lease_holder, fields.get("master", event.server)
                return bool(self._lease_holder == before)
            case "lease ended":
                # A master that has lost its lease and wins it back is news.
                self._master = self._lease_holder = None
        return False

    def _is_idle_message(self, message: Any, instance: int) -> bool:
        if message["type"] in ("Sync", "Probe", "Probed", "RenewLease", "LeaseRenewed"):
            return True
        if message["type"] in ("WhereAreYou", "IAmAt"):
            return instance > 0  # Members keep asking those that are silent.
        # Only the master has number 1. A round with any other number is an election.
        if message["type"] not in ("Accept", "Accepted") or message["proposal_id"][:2] != "1.":
            return False
        if master_in(message.get("value")) and instance not in self._renewals:
            self._renewals.append(instance)
        return instance in self._renewals
