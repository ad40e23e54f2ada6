"""A trace filter that keeps the background traffic of an idle cluster off the console."""

from collections import deque
from typing import Any

from multipaxos.trace.events import Sink, TraceEvent
from multipaxos.trace.plain import master_elected_by

RENEWALS_REMEMBERED = 16
"""The number of recent lease renewals for which late votes are still filtered out."""


class IdleTrafficFilter:
    """Passes events on to a *sink*, except log position reports, pings and lease renewals."""

    def __init__(self, sink: Sink) -> None:
        self._sink = sink
        self._master: str | None = None
        """The winner of the latest election."""
        self._lease_holder: str | None = None
        """The holder of the lease in the latest lease event."""
        self._renewals: deque[int] = deque(maxlen=RENEWALS_REMEMBERED)
        """The numbers of the newest links that only renewed a lease."""

    def write(self, event: TraceEvent) -> None:
        """Pass *event* on, unless it is idle traffic."""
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
            case "resolved" | "learned" if master := master_elected_by(fields["link"]):
                # A link that elects a master was decided: this server saw the quorum, or was told.
                previous_master = self._master
                self._master = master
                return master == previous_master
            case "lease began" | "foreign lease":  # This server's lease, or another server's.
                previous_holder = self._lease_holder
                self._lease_holder = fields.get("master", event.server)
                return bool(self._lease_holder == previous_holder)
            case "lease ended":
                # Show the next lease, even if the same master wins it back.
                self._master = self._lease_holder = None
        return False

    def _is_idle_message(self, message: Any, instance: int) -> bool:
        # Sync reports a log position. Probe and Probed are the master's ping and its reply.
        if message["type"] in ("Sync", "Probe", "Probed", "RenewLease", "LeaseRenewed"):
            return True
        if message["type"] in ("WhereAreYou", "IAmAt"):  # A log position query, and its reply.
            return instance > 0  # After bootstrap, members keep polling unresponsive peers.
        # Proposal number 1 is reserved for the master. Any other number means an election.
        if message["type"] not in ("Accept", "Accepted") or message["proposal_id"][:2] != "1.":
            return False
        if master_elected_by(message.get("value")) and instance not in self._renewals:
            self._renewals.append(instance)
        return instance in self._renewals
