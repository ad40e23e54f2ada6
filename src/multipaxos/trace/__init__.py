"""
The event trace of real and simulated servers: what happened, when, and on which server.

The code that runs a server notifies an observer. :class:`TraceObserver` turns each notification
into a :class:`TraceEvent` and passes it to sinks; :class:`Silence` is the observer that does
nothing.

Reading order: ``plain`` (objects to JSON values), ``unplain`` (the reverse), ``events``,
``schema``, ``file``, ``descriptions``, ``console``.
"""

from typing import TYPE_CHECKING

from multipaxos.trace.descriptions.values import describe_link, describe_state, printable, quoted
from multipaxos.trace.events import VERSION, Silence, Sink, TraceEvent, TraceObserver
from multipaxos.trace.file import FileSink, parse_line, read_trace, write_trace
from multipaxos.trace.plain import plain
from multipaxos.trace.schema import KINDS, TraceError, check_event, check_trace
from multipaxos.trace.unplain import (
    parse_link,
    parse_message,
    parse_outcome,
    parse_proposal,
    parse_request,
    unplain,
)

if TYPE_CHECKING:
    from multipaxos.trace.console import ConsoleSink

__all__ = [
    "KINDS",
    "VERSION",
    "ConsoleSink",
    "FileSink",
    "Silence",
    "Sink",
    "TraceError",
    "TraceEvent",
    "TraceObserver",
    "check_event",
    "check_trace",
    "describe_link",
    "describe_state",
    "parse_line",
    "parse_link",
    "parse_message",
    "parse_outcome",
    "parse_proposal",
    "parse_request",
    "plain",
    "printable",
    "quoted",
    "read_trace",
    "unplain",
    "write_trace",
]


def __getattr__(name: str) -> object:
    """Import the console on first use: it needs rich, and no other sink does."""
    if name != "ConsoleSink":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from multipaxos.trace.console import ConsoleSink  # noqa: PLC0415

    return ConsoleSink
