"""Follow the trace files of a running cluster, and merge their recent events for the web UI."""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from operator import attrgetter
from pathlib import Path

from multipaxos.trace import TraceError, TraceEvent, check_event, parse_line

KEPT_MAX = 20_000
"""Maximum events retained."""
REORDER_WINDOW_SECONDS = 0.15
"""How late an event may reach its file. Newer events are held back to be sorted."""
BLOCK_BYTES_MAX = 4 * 2**20
"""Maximum bytes per read."""


@dataclass
class TraceTail:
    """Reads what a server appends to its trace, which need not exist yet."""

    path: Path
    offset: int = 0
    """
    How far the file has been read.

    That is always the end of a line, because a restarted server truncates a partial one.
    """

    def new_events(self) -> list[TraceEvent]:
        """Return the events in new lines, skipping invalid lines."""
        try:
            with self.path.open("rb") as file:
                file.seek(self.offset)
                block = file.read(BLOCK_BYTES_MAX)
                # A line may be longer than a block; it is read as a whole.
                while b"\n" not in block and (more := file.read(BLOCK_BYTES_MAX)):
                    block += more
        except FileNotFoundError:
            return []
        *lines, partial_line = block.split(b"\n")
        self.offset += len(block) - len(partial_line)
        return [event for event in map(_parse_event, lines) if event is not None]


def _parse_event(line: bytes) -> TraceEvent | None:
    try:
        event = parse_line(line.decode("ascii"))
        check_event(event)
    except (TraceError, UnicodeDecodeError):
        return None
    return event


class EventStream:
    """Merges the traces of one machine's servers by time, and numbers the events."""

    def __init__(self, tails: Sequence[TraceTail], *, clock: Callable[[], float]) -> None:
        """*clock* must be the source of the timestamps in *tails*."""
        self.header: TraceEvent | None = None
        """The latest trace header."""
        self.membership_event: TraceEvent | None = None
        """The event that names the members before the oldest event that is kept."""
        self.total_count = 0
        """The number of all events so far, including those that are no longer kept."""
        self._tails = tuple(tails)
        self._clock = clock
        self._retained: deque[TraceEvent] = deque(maxlen=KEPT_MAX)
        self._reorder_buffer: list[TraceEvent] = []
        """The events that are held back because an older one may still arrive."""

    def add_event(self, kind: str, server: str, fields: Mapping[str, object]) -> None:
        """Add an event that a server cannot report, such as its own crash, at the current time."""
        event = TraceEvent(seconds=self._clock(), server=server, kind=kind, fields=fields)
        self._reorder_buffer.append(event)

    def poll(self) -> list[TraceEvent]:
        """Read the files, and return the events that have been added to the stream."""
        for tail in self._tails:
            self._reorder_buffer += tail.new_events()
        # The sort is stable, so a server's events with equal timestamps keep their order.
        self._reorder_buffer.sort(key=attrgetter("seconds"))
        cutoff = self._clock() - REORDER_WINDOW_SECONDS
        count = sum(event.seconds <= cutoff for event in self._reorder_buffer)
        added = self._reorder_buffer[:count]
        for event in added:
            if event.kind == "trace":  # The header line of a trace file.
                self.header = event
            if len(self._retained) == KEPT_MAX and self._retained[0].kind == "members":
                self.membership_event = self._retained[0]
            self._retained.append(event)
        self.total_count += count
        del self._reorder_buffer[:count]
        return added

    @property
    def oldest_index(self) -> int:
        """The number of the oldest event that is kept."""
        return self.total_count - len(self._retained)

    def between(self, since: int, until: int) -> list[TraceEvent]:
        """Return the kept events from *since* up to, but excluding, *until*."""
        first = max(0, since - self.oldest_index)
        last = max(first, until - self.oldest_index)
        return list(islice(self._retained, first, last))
