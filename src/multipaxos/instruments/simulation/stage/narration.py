"""Turns trace events into lines of text. Scenarios store their expected traces in this form."""

from typing import Any

from multipaxos.trace import TraceEvent
from multipaxos.trace.words.events import EVENTS
from multipaxos.trace.words.messages import describe_message

HIDDEN = frozenset(
    {
        "trace",
        "delivered",
        "returned",
        "duplicated",
        "timer cancelled",
        "wires",
        "disk",
        "clock rate",
    }
)
"""The kinds of event that are not shown, because they repeat a command or another event."""

SHOWN_TIMERS = frozenset({"backoff"})
"""Timers that are shown when set, because their lengths are random."""


def narrate(event: TraceEvent) -> str | None:
    """Return *event* as one line of text; None if events of its kind are not shown."""
    fields = event.fields
    if event.kind in HIDDEN or (event.kind == "timer set" and fields["timer"] not in SHOWN_TIMERS):
        return None
    match event.kind:
        case "sent":
            return f"{event.server}->{fields['receiver']} {_message(fields)}"
        case "dropped":
            way = f"{fields['sender']}->{fields['receiver']}"
            return f"{way} {_message(fields)}: {fields['reason']}"
        case "chosen":
            return f"*** {EVENTS['chosen'].line(fields)} ***"
        case "violated":
            return f"!!! {fields['text']} !!!"
        case kind:
            return f"{event.server} {EVENTS[kind].line(fields)}"


def _message(fields: Any) -> str:
    return f"#{fields['instance']} {describe_message(fields['message'])}"
