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

BUFFERED_BYTES_MAX = 2**20
"""The buffer size; when it overflows, the oldest lines are dropped."""
BLOCK_BYTES = 2**16
"""The approximate size of each write."""
BATCH_DELAY_SECONDS = 0.01
"""
The writing thread's pause after each write.

Lines pile up meanwhile and are written together. Waking the thread for each line would be slow.
"""
RETRY_SECONDS = 1.0
"""The retry delay after an error, such as a full disk."""
DRAIN_SECONDS_MAX = 2.0
"""How long an exiting process waits for its output to drain."""


def make_output_nonblocking(format_notice: Callable[[str], str] = "... {}\n".format) -> None:
    """
    Make writes to standard output and standard error non-blocking in this process.

    This covers everything that Python writes there: prints, warnings, logs and tracebacks. At exit,
    the process waits up to DRAIN_SECONDS_MAX for the output to drain.

    If too much output piles up, the oldest lines are replaced by a notice that says how many were
    dropped. *format_notice* formats that notice.
    """
    original_streams = (sys.stdout, sys.stderr)
    try:
        stdout_fd, stderr_fd = (stream.fileno() for stream in original_streams)
    except OSError:
        return  # The streams have been replaced; leave them to their owner.
    stderr_output = LogOutput(stderr_fd, format_notice=format_notice)
    # If both streams have the same destination, they share one buffer, which keeps their order.
    # On Windows, that cannot be checked, because all pipes look alike.
    if not IS_WINDOWS and os.path.sameopenfile(stdout_fd, stderr_fd):
        stdout_output = stderr_output
    else:
        stdout_output = LogOutput(
            stdout_fd, on_error=_report_lost_output, format_notice=format_notice
        )
    for stream in original_streams:
        stream.flush()
    original_stdout, original_stderr = original_streams
    stdout = _wrap_as_text(stdout_output, like=original_stdout)
    stderr = _wrap_as_text(stderr_output, like=original_stderr)
    sys.stdout = stdout
    sys.stderr = stderr
    atexit.register(_drain_at_exit, (stdout_output, stderr_output), original_streams)


def _wrap_as_text(output: "LogOutput", *, like: TextIO) -> TextIO:
    return io.TextIOWrapper(
        cast("IO[bytes]", output), encoding=like.encoding, errors=like.errors, line_buffering=True
    )


def _report_lost_output(error: OSError) -> None:
    reason = "the reader closed the pipe" if isinstance(error, BrokenPipeError) else error.strerror
    sys.stderr.write(f"Standard output cannot be written, but the server continues: {reason}.\n")


def _drain_at_exit(outputs: Iterable["LogOutput"], original_streams: tuple[TextIO, TextIO]) -> None:
    deadline = time.monotonic() + DRAIN_SECONDS_MAX
    are_done = [output.drain(max(0.0, deadline - time.monotonic())) for output in outputs]
    # Restore the original, blocking streams for the interpreter's shutdown only if all output could
    # be written. Otherwise the shutdown might block on them.
    sys.stdout, sys.stderr = original_streams if all(are_done) else (None, None)


class LogOutput(io.RawIOBase):
    """
    Buffers bytes without blocking, and writes them to *descriptor* from its own thread.

    If the buffer exceeds *buffered_bytes_max*, the oldest lines are replaced by a line that counts
    them. The thread calls *on_error* when a write fails, but only for the first of several failures
    in a row.
    """

    def __init__(
        self,
        descriptor: int,
        *,
        on_error: Callable[[OSError], None] = lambda _: None,
        format_notice: Callable[[str], str] = "... {}\n".format,
        buffered_bytes_max: int = BUFFERED_BYTES_MAX,
    ) -> None:
        """Write to *descriptor*, which stays open."""
        super().__init__()
        self._descriptor = descriptor
        self._on_error = on_error
        self._format_notice = format_notice
        self._buffered_bytes_max = buffered_bytes_max
        self._buffer: deque[bytes] = deque()
        self._buffered_bytes = 0
        self._dropped_lines = 0
        """The number of dropped lines that no notice has reported yet."""
        self._why_dropped = ""
        self._error: OSError | None = None
        """The error of the last write, if it failed."""
        self._is_idle = True
        """Whether the thread has written everything, and waits for more."""
        self._is_exiting = False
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
        chunk = bytes(text)
        with self._changed:
            self._buffer.append(chunk)
            self._buffered_bytes += len(chunk)
            if self._buffered_bytes > self._buffered_bytes_max:
                self._drop_oldest()
            if self._is_idle:
                self._is_idle = False
                self._changed.notify_all()
            if self._thread is None:
                self._thread = Thread(target=self._run, daemon=True, name="write the output")
                self._thread.start()
        return len(chunk)

    def drain(self, seconds: float) -> bool:
        """Wait up to *seconds* for the buffer to drain; return whether everything was written."""
        with self._changed:
            self._is_exiting = True
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._is_idle, seconds)
            return self._is_idle and self._error is None

    # -- the thread --------------------------------------------------------------------------------

    def _run(self) -> None:
        while True:
            block = self._next_block()
            while block:
                written = self._write_some(block)
                block = block[written:]
            time.sleep(BATCH_DELAY_SECONDS)

    def _next_block(self) -> bytes:
        """Wait for something to write, and return it."""
        with self._changed:
            if not self._buffer:
                self._is_idle = True
                self._changed.notify_all()
                self._changed.wait_for(lambda: self._buffer)
            block = bytearray(self._dropped_lines_notice())
            while self._buffer and len(block) < BLOCK_BYTES:
                block += self._pop_oldest()
            return bytes(block)

    def _write_some(self, block: bytes) -> int:
        """
        Write as much of *block* as possible; return the number of bytes that the caller can drop.

        If the write fails while the process is exiting, give up and return the length of *block*.
        """
        try:
            written = native.file_calls.write(self._descriptor, block)  # The platform's os.write.
        except BlockingIOError:
            # Another process that shares the open file has made the file non-blocking. Wait for it
            # to become writable; the caller then tries again.
            select.select([], [self._descriptor], [], RETRY_SECONDS)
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
            if self._is_exiting:
                while self._buffer:
                    self._pop_oldest()
                return True
            self._changed.wait_for(lambda: self._is_exiting, RETRY_SECONDS)
            return False

    # -- the buffer --------------------------------------------------------------------------------

    def _drop_oldest(self) -> None:
        if self._error is None:
            self._why_dropped = "nobody read them in time"
        else:
            self._why_dropped = str(self._error.strerror)
        is_mid_line = False
        while self._buffer and (is_mid_line or self._buffered_bytes > self._buffered_bytes_max):
            oldest = self._pop_oldest()
            self._dropped_lines += oldest.count(b"\n")
            is_mid_line = not oldest.endswith(b"\n")

    def _pop_oldest(self) -> bytes:
        oldest = self._buffer.popleft()
        self._buffered_bytes -= len(oldest)
        return oldest

    def _dropped_lines_notice(self) -> bytes:
        dropped = self._dropped_lines
        self._dropped_lines = 0
        if dropped == 0:
            return b""
        lines = "one line is" if dropped == 1 else f"{dropped:,} lines are"
        return self._format_notice(f"{lines} missing here: {self._why_dropped}").encode()
