"""What the card of each server shows: the state that the server's events have reported so far."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from multipaxos.machines.register import Register
from multipaxos.trace import TraceEvent
from multipaxos.trace.descriptions.values import brief_state, describe_value

DECISION_KINDS = ("resolved", "learned")


@dataclass(slots=True)
class Card:
    """The state of one server. A trace does not report the value that a server starts with."""

    link: int | None = None
    """The link that the server is working on."""
    value: str = ""
    """The last write that it has applied, or the state that it has caught up to."""
    is_master: bool = False

    def update(self, event: TraceEvent) -> None:
        """Apply the next *event* of this server."""
        fields: Mapping[str, Any] = event.fields
        match event.kind:
            case "lease began":
                self.is_master = True
            case "lease ended" | "started" | "crashed":
                self.is_master = False
            case "saved" | "members":
                self.link = fields["instance"]
            case "caught up":
                self.link = fields["instance"]
                self.value = brief_state(fields["value"])
            case kind if kind in DECISION_KINDS:
                self.link = fields["instance"] + 1
                self.value = _describe_last_write(fields["link"]) or self.value


def _describe_last_write(link: Any) -> str | None:
    match link:
        case {"type": "Founding"}:
            return "no value yet"
        case {"type": "Updates", "updates": updates}:
            writes = [update for update in updates if _is_write(update["command"])]
            return describe_value({**link, "updates": writes[-1:]}) if writes else None
    return None


def _is_write(command: list[str]) -> bool:
    # A register knows the reads of both built-in state machines.
    return command[0] != "MULTIPAXOS" and not Register().is_read(tuple(command))
