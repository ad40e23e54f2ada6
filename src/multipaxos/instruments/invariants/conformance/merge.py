"""
Merges the traces of several servers into one causally consistent order.

Each file keeps its order, and a message arrives after it was sent. Other events are ordered by time
if the servers share a clock; otherwise their order is unknown.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import replace
from math import inf

from multipaxos.chain.events import EventKind
from multipaxos.instruments.invariants.conformance.trace_files import (
    ParsedTrace,
    TraceLine,
    all_lines,
    message_key,
)
from multipaxos.instruments.invariants.vote_records import ChosenLink
from multipaxos.trace import TraceEvent

EVENTS_TRACED_WITH_SAVE: frozenset[str] = frozenset({"chosen", *(kind.value for kind in EventKind)})
"""The events that a server traces together with a write to disk, before it sends anything."""


class CausalMerge:
    """Puts all lines of the *trace_files* into one causal order."""

    def __init__(self, trace_files: Sequence[ParsedTrace]) -> None:
        self._unread = [deque(trace_file.lines) for trace_file in trace_files]
        self.delivery_count = 0
        self.deliveries_without_send: list[TraceLine] = []
        self.traced_servers = {
            uid for trace_file in trace_files for uid in trace_file.traced_servers
        }
        self._sent_so_far: set[str] = set()
        self._all_sent: set[str] = set()
        """The messages that are sent anywhere in the traces."""
        self._start_time_by_clock: dict[str, float] = {}
        for line in all_lines(trace_files):
            start_time = self._start_time_by_clock.get(line.clock, inf)
            self._start_time_by_clock[line.clock] = min(start_time, line.event.seconds)
            if line.event.kind == "sent":
                self._all_sent.add(message_key(line))

    @property
    def clocks(self) -> tuple[str, ...]:
        """The clocks by which the lines were timed."""
        return tuple(self._start_time_by_clock)

    def lines(self) -> Iterator[TraceLine]:
        """Yield all lines in one order, keeping the lines of one server event together."""
        while waiting := [lines for lines in self._unread if lines]:
            ready = [lines for lines in waiting if self._is_causally_ready(lines[0])] or waiting
            lines = min(ready, key=lambda lines: self._comparable_time(lines[0]))
            yield self._consume(lines.popleft())
            while lines and lines[0].event.kind in EVENTS_TRACED_WITH_SAVE:
                yield self._consume(lines.popleft())

    def _comparable_time(self, line: TraceLine) -> float:
        if len(self._start_time_by_clock) == 1:
            return line.event.seconds
        return line.event.seconds - self._start_time_by_clock[line.clock]

    def _is_causally_ready(self, line: TraceLine) -> bool:
        if line.event.kind != "delivered":
            return True
        key = message_key(line)
        return key in self._sent_so_far or key not in self._all_sent

    def _consume(self, line: TraceLine) -> TraceLine:
        if line.event.kind == "sent":
            self._sent_so_far.add(message_key(line))
        elif line.event.kind == "delivered":
            self.delivery_count += 1
            is_sender_traced = line.event.fields["sender"] in self.traced_servers
            if is_sender_traced and message_key(line) not in self._sent_so_far:
                self.deliveries_without_send.append(line)
        return line


class MergedTrace:
    """
    The *events* of all trace files, for a viewer that needs a single trace.

    ``chosen`` events are added unless the traces already have some. Without a common clock, an
    event's time is its position in the order.
    """

    def __init__(
        self, trace_files: Sequence[ParsedTrace], clocks: Sequence[str], servers: Sequence[str]
    ) -> None:
        lines = all_lines(trace_files)
        self._has_one_clock = len(clocks) == 1
        self._adds_chosen_events = all(line.event.kind != "chosen" for line in lines)
        clock = clocks[0] if self._has_one_clock else "order of causes"
        fields = {
            **lines[0].event.fields,
            "servers": list(servers),
            "clock": clock,
            "about": {"merged": [str(trace_file.path) for trace_file in trace_files]},
        }
        begin = min(line.event.seconds for line in lines) if self._has_one_clock else 0.0
        self.events = [TraceEvent(seconds=begin, server="", kind="trace", fields=fields)]

    def add(self, line: TraceLine) -> None:
        """Append the event of *line*, unless it is a header."""
        event = line.event
        if event.kind == "trace":
            return
        seconds = event.seconds if self._has_one_clock else float(len(self.events))
        self.events.append(replace(event, seconds=seconds))

    def add_chosen_event(self, chosen: ChosenLink) -> None:
        """Insert a ``chosen`` event after the newest save, which completed the quorum."""
        if not self._adds_chosen_events:
            return
        index = len(self.events)
        while index > 1 and self.events[index - 1].kind != "saved":
            index -= 1
        seconds = self.events[index - 1].seconds
        server = chosen.acceptors[-1]
        trace_fields = chosen.traced
        event = TraceEvent(seconds=seconds, server=server, kind="chosen", fields=trace_fields)
        self.events.insert(index, event)
