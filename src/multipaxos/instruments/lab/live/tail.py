"""The end of a trace that is still being written."""

from pathlib import Path

from multipaxos.trace import TraceError, TraceEvent, check_event, parse_line

BLOCK_BYTES_MAX = 4 * 2**20
"""Maximum bytes per read."""


class TraceTail:
    """
    Reads what a server appends to its trace.

    State: how far the file at *path* has been *read*. That is always the end of a line, because a
    restarted server truncates a partial one.
    """

    def __init__(self, path: Path) -> None:
        """Read *path* from its start; it need not exist yet."""
        self.path = path
        self.read = 0

    def new_events(self) -> list[TraceEvent]:
        """Return the events in new lines, skipping invalid lines."""
        try:
            with self.path.open("rb") as file:
                file.seek(self.read)
                block = file.read(BLOCK_BYTES_MAX)
                # A line may be longer than a block; it is read as a whole.
                while b"\n" not in block and (more := file.read(BLOCK_BYTES_MAX)):
                    block += more
        except FileNotFoundError:
            return []
        *lines, half = block.split(b"\n")
        self.read += len(block) - len(half)
        return [event for line in lines if (event := _event(line)) is not None]


def _event(line: bytes) -> TraceEvent | None:
    try:
        event = parse_line(line.decode("ascii"))
        check_event(event)
    except (TraceError, UnicodeDecodeError):
        # Whatever else stands in the file cannot be shown.
        return None
    return event
