"""Turns trace events into lines of text, as the golden files of scripted simulations store them."""

from typing import Any

from multipaxos.trace import TraceEvent
from multipaxos.trace.descriptions.events import EVENT_WORDINGS
from multipaxos.trace.descriptions.messages import describe_message

HIDDEN_EVENTS = frozenset(
    {
        "trace",  # The header of a trace.
        "delivered",
        "returned",  # A client has received its reply.
        "duplicated",
        "timer cancelled",
        "wires",  # A change of the blocked network paths.
        "disk",
        "clock rate",
    }
)
"""The kinds of event that are not shown, because they repeat a script's line or another event."""

SHOWN_TIMERS = frozenset({"backoff"})
"""Timers that are shown when set, because their lengths are random."""


def narrate(event: TraceEvent) -> str | None:
    """Return *event* as one line of text; None if events of its kind are not shown."""
    fields = event.fields
    is_hidden_timer = event.kind == "timer set" and fields["timer"] not in SHOWN_TIMERS
    if event.kind in HIDDEN_EVENTS or is_hidden_timer:
        return None
    match event.kind:
        case "sent":
            return f"{event.server}->{fields['receiver']} {_format_message(fields)}"
        case "dropped":
            path = f"{fields['sender']}->{fields['receiver']}"
            return f"{path} {_format_message(fields)}: {fields['reason']}"
        case "chosen":
            return f"*** {EVENT_WORDINGS['chosen'].line(fields)} ***"
        case "violated":
            return f"!!! {fields['text']} !!!"
        case kind:
            return f"{event.server} {EVENT_WORDINGS[kind].line(fields)}"


def _format_message(fields: Any) -> str:
    return f"#{fields['instance']} {describe_message(fields['message'])}"
