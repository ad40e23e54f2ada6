"""Recognizes the background traffic of an idle cluster."""

from collections.abc import Mapping, Sequence
from typing import Any

from multipaxos.trace.events import TraceEvent

SYNC = "sync"
RENEWAL = "renewals"
LATE_VOTES = "late votes"

CHATTER = {
    "Sync": SYNC,
    "WhereAreYou": "position queries",
    "IAmAt": "position queries",
}
"""Messages that servers exchange even when idle, and their purposes."""

_TOLD_OF_LINK = frozenset({"chosen", "resolved", "learned", "accepted"})


class Routine:
    """
    Identifies routine traffic: position reports, and links that only renew the master's lease.

    It is built once from the whole trace, and is immutable.
    """

    def __init__(self, events: Sequence[TraceEvent]) -> None:
        """Find the renewals among the links of *events*."""
        links: dict[int, Any] = {}
        for event in events:
            if event.kind in _TOLD_OF_LINK:
                fields: Mapping[str, Any] = event.fields
                links[fields["instance"]] = fields.get("link") or fields["value"]
        self.renewals: set[int] = set()
        master = None
        for instance in sorted(links):
            match links[instance]:
                case {"type": "NewMaster", "uid": uid}:
                    if uid == master:
                        self.renewals.add(instance)
                    master = uid

    def of_message(self, message: Mapping[str, Any], instance: int | None) -> str:
        """Return the purpose of a routine *message* about *instance*, otherwise ""."""
        if "proposal_id" in message:
            return self.of_link(instance)
        return CHATTER.get(str(message["type"]), "")

    def of_link(self, instance: int | None) -> str:
        """Return the purpose of link *instance* if it is routine, otherwise ""."""
        return RENEWAL if instance in self.renewals else ""
