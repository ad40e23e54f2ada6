"""Reads and writes trace files, which record a run's events as one JSON object per line."""

import errno
import json
import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO

from multipaxos.text_file import TextFileError, error_with_path, read_lines
from multipaxos.trace.events import TIME_DECIMALS, TraceEvent
from multipaxos.trace.schema import EMPTY_TRACE_ERROR, TraceError, check_next_event

PRIVATE_MODE = 0o600


class FileSink:
    """
    Appends each event to a file as one line of JSON.

    A write error ends the trace, with a message on standard error. The server keeps running,
    because its guarantees do not depend on the trace.
    """

    def __init__(self, path: Path) -> None:
        """
        Open *path* for appending. Raises OSError if that fails, or if the file is not a trace.

        The events contain stored values, so only the file's owner may read it.

        A partial last line, left by a killed process, is removed: it would make the rest
        unreadable. A complete last line that only lacks its newline gets one.
        """
        self.path = path
        if path.is_file():
            if path.stat().st_size:
                _repair_last_line(path)
            with suppress(PermissionError):  # Another user owns the file, and decides who reads it.
                path.chmod(PRIVATE_MODE)
        # One write per line: a killed process rarely leaves a partial line, and processes that
        # share a file do not interleave within lines.
        opener = partial(os.open, mode=PRIVATE_MODE)
        self._file = open(path, "ab", buffering=0, opener=opener)  # noqa: SIM115 - see close

    def write(self, event: TraceEvent) -> None:
        """Append *event*; after the first failure do nothing."""
        if self._file.closed:
            return
        try:
            line = format_line(event).encode("ascii") + b"\n"
            written = self._file.write(line)
            if written < len(line):
                # A short write means a full disk; the next write raises the error.
                self._file.write(line[written:])
        except OSError as error:
            sys.stderr.write(f"The trace ends here: {self.path} cannot be written: {error}\n")
            self.close()

    def close(self) -> None:
        """Close the file."""
        with suppress(OSError):  # Unwritten data is lost, but the file is closed anyway.
            self._file.close()


def format_line(event: TraceEvent) -> str:
    """Return *event* as one line of ASCII JSON, without a newline."""
    return json.dumps(plain_event(event))


def plain_event(event: TraceEvent) -> dict[str, object]:
    """Return *event* as a JSON-compatible dict."""
    reserved = {
        "time": round(event.seconds, TIME_DECIMALS),
        "server": event.server,
        "kind": event.kind,
    }
    assert reserved.keys().isdisjoint(event.fields), "a field may not hide time, server or kind"
    return {**reserved, **event.fields}


def parse_line(line: str) -> TraceEvent:
    """
    Return the event that :func:`format_line` wrote.

    Raises :class:`~multipaxos.trace.schema.TraceError` for any other line. Use
    :func:`~multipaxos.trace.schema.check_event` to validate the event against the schema.
    """
    try:
        fields = json.loads(line)
        seconds = fields.pop("time")
        server = fields.pop("server")
        kind = fields.pop("kind")
    except (ValueError, KeyError, AttributeError, TypeError, RecursionError) as error:
        stripped = line.rstrip("\n")
        raise TraceError(f"not a trace event: {stripped[:80]!r}") from error
    return TraceEvent(seconds=seconds, server=server, kind=kind, fields=fields)


def write_trace(path: Path, events: Iterable[TraceEvent]) -> None:
    """Write *events* to *path*, replacing any existing file. Raises OSError."""
    with path.open("w", encoding="ascii") as file:
        file.writelines(f"{format_line(event)}\n" for event in events)


def read_trace(path: Path, *, leaves_out_half_line: bool = False) -> Iterator[TraceEvent]:
    """
    Yield the validated events of the file at *path*, in order.

    ``-`` is standard input; see :func:`~multipaxos.text_file.read_text` for encodings and
    compression. Raises TraceError, naming the file and line, if the trace is damaged, of another
    version, or ends in a partial line. With *leaves_out_half_line*, such a line is skipped instead.
    Raises OSError if the file cannot be read.
    """
    try:
        for number, event in numbered_events(read_lines(path)):
            if event is not None:
                yield event
            elif not leaves_out_half_line:
                raise TraceError(f"line {number}: the line is cut off; remove it to read the rest")  # noqa: TRY301
    except (TextFileError, TraceError) as error:
        raise TraceError(error_with_path(path, error)) from error


def numbered_events(lines: Iterable[str]) -> Iterator[tuple[int, TraceEvent | None]]:
    """
    Yield the line number, from 1, and the validated event for each of a trace's *lines*.

    A partial last line, as left by a killed process, yields None. Blank lines are skipped. Raises
    TraceError, naming the line.
    """
    is_first = True
    for number, line in enumerate(lines, start=1):
        if line.isspace():
            continue
        if not is_first and not line.endswith("\n") and _is_truncated(line):
            yield number, None
            return
        try:
            event = parse_line(line)
            check_next_event(event, is_first=is_first)
        except TraceError as error:
            raise TraceError(f"line {number}: {error}") from error
        is_first = False
        yield number, event
    if is_first:
        raise TraceError(EMPTY_TRACE_ERROR)


def _is_truncated(line: str | bytes) -> bool:
    """Return whether *line* is truncated, rather than just missing its newline."""
    try:
        json.loads(line)
    except (ValueError, RecursionError):
        return True
    return False


def _repair_last_line(path: Path) -> None:
    with path.open("r+b") as file:
        if not _LINE_PREFIX.startswith(file.read(len(_LINE_PREFIX))):
            raise FileExistsError(errno.EEXIST, "the file exists and is not a trace", str(path))
        last_line = _read_last_line(file)
        if not last_line:
            return
        if _is_truncated(last_line):
            file.truncate(file.tell() - len(last_line))
        else:
            file.write(b"\n")


def _read_last_line(file: BinaryIO) -> bytes:
    """Return what follows the last newline in *file*, and leave its position at the end."""
    size = file.seek(0, os.SEEK_END)
    tail = b""
    while b"\n" not in tail and len(tail) < size:
        file.seek(max(0, size - 2 * len(tail) - 1))
        tail = file.read()
    return tail.rpartition(b"\n")[2]


_LINE_PREFIX = b'{"time": '
