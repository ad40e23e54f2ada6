"""
One trace for every engine: what happened, when, on which server.

The driver tells an observer; :class:`TraceObserver` turns that into :class:`TraceEvent` objects and
hands them to sinks. Read it in this order: plain, unplain, events, schema, file, words, console.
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
