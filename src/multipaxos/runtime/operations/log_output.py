"""
Output that never blocks the program.

A write to a paused terminal, a hung log collector or a busy disk can block indefinitely, so a
dedicated thread does the writing.

Polling for free space before each write would not help: another process may fill that space, and a
file on disk is always reported as writable. O_NONBLOCK would not help either: the flag affects
every process that shares the open file, and makes their writes fail.
"""

import atexit
import io
import os
import select
import sys
import time
from collections import deque
from collections.abc import Callable, Iterable
from threading import Condition, Thread
from typing import IO, TextIO, cast

from typing_extensions import Buffer, override

from multipaxos.system.native import native
from multipaxos.system.platforms import IS_WINDOWS

WAITING_BYTES_MAX = 2**20
"""The buffer size; when it overflows, the oldest lines are dropped."""
BLOCK_BYTES = 2**16
"""The approximate size of each write."""
GATHER_SECONDS = 0.01
"""
The writing thread's pause after each write.

Lines pile up meanwhile and are written together. Waking the thread for each line would be slow.
"""
PAUSE_SECONDS = 1.0
"""The retry delay after an error, such as a full disk."""
END_SECONDS_MAX = 2.0
"""How long an exiting process waits for its output to drain."""


def make_output_nonblocking(line_of: Callable[[str], str] = "... {}\n".format) -> None:
    """
    Make writes to standard output and standard error non-blocking in this process.

    This covers everything that Python writes there: prints, warnings, logs and tracebacks. At exit,
    the process waits up to END_SECONDS_MAX for the output to drain.

    If too much output piles up, the oldest lines are replaced by a notice that says how many were
    dropped. *line_of* formats that notice.
    """
    old = (sys.stdout, sys.stderr)
    try:
        out, err = (stream.fileno() for stream in old)
    except OSError:
        return  # The streams have been replaced; leave them to their owner.
    errors = LogOutput(err, line_of=line_of)
    # If both streams have the same destination, they share one buffer, which keeps their order.
    is_one = not IS_WINDOWS and os.path.sameopenfile(out, err)  # There, all pipes look alike.
    prints = errors if is_one else LogOutput(out, on_error=_report_lost_output, line_of=line_of)
    for stream in old:
        stream.flush()
    sys.stdout, sys.stderr = _text_on(prints, like=old[0]), _text_on(errors, like=old[1])
    atexit.register(_end_output, (prints, errors), old)


def _text_on(output: "LogOutput", *, like: TextIO) -> TextIO:
    return io.TextIOWrapper(
        cast("IO[bytes]", output), encoding=like.encoding, errors=like.errors, line_buffering=True
    )


def _report_lost_output(error: OSError) -> None:
    why = "the reader closed the pipe" if isinstance(error, BrokenPipeError) else error.strerror
    sys.stderr.write(f"Standard output cannot be written, but the server continues: {why}.\n")


def _end_output(outputs: Iterable["LogOutput"], old: tuple[TextIO, TextIO]) -> None:
    deadline = time.monotonic() + END_SECONDS_MAX
    are_done = [output.finish(max(0.0, deadline - time.monotonic())) for output in outputs]
    # Restore the original, blocking streams for the interpreter's shutdown only if all output could
    # be written. Otherwise the shutdown might block on them.
    sys.stdout, sys.stderr = old if all(are_done) else (None, None)


class LogOutput(io.RawIOBase):
    """
    Buffers bytes without blocking, and writes them to *descriptor* from its own thread.

    If the buffer exceeds *waiting_bytes_max*, the oldest lines are replaced by a line that counts
    them. The thread calls *on_error* when a write fails, but only for the first of several failures
    in a row.
    """

    def __init__(
        self,
        descriptor: int,
        *,
        on_error: Callable[[OSError], None] = lambda _: None,
        line_of: Callable[[str], str] = "... {}\n".format,
        waiting_bytes_max: int = WAITING_BYTES_MAX,
    ) -> None:
        """Write to *descriptor*, which stays open."""
        super().__init__()
        self._descriptor = descriptor
        self._on_error = on_error
        self._line_of = line_of
        self._waiting_bytes_max = waiting_bytes_max
        self._buffer: deque[bytes] = deque()
        self._waiting_bytes = 0
        self._dropped = 0
        """The number of dropped lines that no notice has reported yet."""
        self._why_dropped = ""
        self._error: OSError | None = None
        """The error of the last write, if it failed."""
        self._is_idle = True
        """Whether the thread has written everything, and waits for more."""
        self._is_ending = False
        """Whether the process is exiting, so that a failed write is not retried."""
        self._thread: Thread | None = None
        # This condition's lock must be reentrant: a finalizer may print in the middle of a write.
        self._changed = Condition()

    @override
    def writable(self) -> bool:
        return True

    @override
    def fileno(self) -> int:
        return self._descriptor

    @override
    def isatty(self) -> bool:
        return os.isatty(self._descriptor)

    @override
    def write(self, text: Buffer, /) -> int:
        """Buffer *text* for the thread."""
        taken = bytes(text)
        with self._changed:
            self._buffer.append(taken)
            self._waiting_bytes += len(taken)
            if self._waiting_bytes > self._waiting_bytes_max:
                self._drop_oldest()
            if self._is_idle:
                self._is_idle = False
                self._changed.notify_all()
            if self._thread is None:
                self._thread = Thread(target=self._run, daemon=True, name="write the output")
                self._thread.start()
        return len(taken)

    def finish(self, seconds: float) -> bool:
        """Wait up to *seconds* for the buffer to drain; return whether everything was written."""
        with self._changed:
            self._is_ending = True
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._is_idle, seconds)
            return self._is_idle and self._error is None

    # -- the thread --------------------------------------------------------------------------------

    def _run(self) -> None:
        while True:
            block = self._take()
            while block:
                block = block[self._write_some(block) :]
            time.sleep(GATHER_SECONDS)

    def _take(self) -> bytes:
        """Wait for something to write, and return it."""
        with self._changed:
            if not self._buffer:
                self._is_idle = True
                self._changed.notify_all()
                self._changed.wait_for(lambda: self._buffer)
            block = bytearray(self._note_of_dropped())
            while self._buffer and len(block) < BLOCK_BYTES:
                block += self._pop_oldest()
            return bytes(block)

    def _write_some(self, block: bytes) -> int:
        """
        Write as much of *block* as possible; return the number of bytes that the caller can drop.

        If the write fails while the process is exiting, give up and return the length of *block*.
        """
        try:
            written = native.file_calls.write(self._descriptor, block)
        except BlockingIOError:
            # Another process that shares the open file has made the file non-blocking. Wait for it
            # to become writable; the caller then tries again.
            select.select([], [self._descriptor], [], PAUSE_SECONDS)
            return 0
        except OSError as error:
            return len(block) if self._pause_or_give_up(error) else 0
        self._error = None
        return written

    def _pause_or_give_up(self, error: OSError) -> bool:
        """
        Handle a failed write, and return whether to give up.

        If the process is exiting, empty the buffer and give up. Otherwise pause before the retry.
        """
        if self._error is None:
            self._on_error(error)
        with self._changed:
            self._error = error
            if self._is_ending:
                while self._buffer:
                    self._pop_oldest()
                return True
            self._changed.wait_for(lambda: self._is_ending, PAUSE_SECONDS)
            return False

    # -- the buffer --------------------------------------------------------------------------------

    def _drop_oldest(self) -> None:
        self._why_dropped = (
            "nobody read them in time" if self._error is None else str(self._error.strerror)
        )
        is_cut = False
        while self._buffer and (is_cut or self._waiting_bytes > self._waiting_bytes_max):
            oldest = self._pop_oldest()
            self._dropped += oldest.count(b"\n")
            is_cut = not oldest.endswith(b"\n")

    def _pop_oldest(self) -> bytes:
        oldest = self._buffer.popleft()
        self._waiting_bytes -= len(oldest)
        return oldest

    def _note_of_dropped(self) -> bytes:
        dropped, self._dropped = self._dropped, 0
        if dropped == 0:
            return b""
        lines = "one line is" if dropped == 1 else f"{dropped:,} lines are"
        return self._line_of(f"{lines} missing here: {self._why_dropped}").encode()
