"""
Merges the traces of several servers into one causally consistent order.

Each file keeps its order, and a message arrives after it was sent. Other events are ordered by time
if the servers share a clock; otherwise their order is unknown.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from math import inf

from multipaxos.chain.events import EventKind
from multipaxos.instruments.invariants.conformance.source import Line, Source, content, lines_of

SAID: frozenset[str] = frozenset({"chosen", *(kind.value for kind in EventKind)})
"""The events that a server traces together with a save, before it sends anything."""


class Merge:
    """
    One order of all lines of the *sources*.

    State: the messages that were sent, so far and in total; the number of *arrivals*, and of
    those without an earlier departure (*unsent*).
    """

    def __init__(self, sources: Sequence[Source]) -> None:
        """Begin before the first line of each."""
        self._unread = [deque(source.lines) for source in sources]
        self.arrivals = 0
        self.unsent: list[Line] = []
        self.tellers = {uid for source in sources for uid in source.tellers}
        self._has_left: set[str] = set()
        self._will_leave: set[str] = set()
        self._began: dict[str, float] = {}
        for line in lines_of(sources):
            self._began[line.clock] = min(self._began.get(line.clock, inf), line.event.seconds)
            if line.event.kind == "sent":
                self._will_leave.add(content(line))

    @property
    def clocks(self) -> tuple[str, ...]:
        """The clocks by which the lines were timed."""
        return tuple(self._began)

    def lines(self) -> Iterator[Line]:
        """Yield all lines in one order, keeping the lines of one server event together."""
        while waiting := [lines for lines in self._unread if lines]:
            ready = [lines for lines in waiting if self._may_come(lines[0])] or waiting
            lines = min(ready, key=lambda lines: self._time_of(lines[0]))
            yield self._take(lines.popleft())
            while lines and lines[0].event.kind in SAID:
                yield self._take(lines.popleft())

    def _time_of(self, line: Line) -> float:
        if len(self._began) == 1:
            return line.event.seconds
        return line.event.seconds - self._began[line.clock]

    def _may_come(self, line: Line) -> bool:
        if line.event.kind != "delivered":
            return True
        key = content(line)
        return key in self._has_left or key not in self._will_leave

    def _take(self, line: Line) -> Line:
        if line.event.kind == "sent":
            self._has_left.add(content(line))
        elif line.event.kind == "delivered":
            self.arrivals += 1
            is_told = line.event.fields["sender"] in self.tellers
            if is_told and content(line) not in self._has_left:
                self.unsent.append(line)
        return line
