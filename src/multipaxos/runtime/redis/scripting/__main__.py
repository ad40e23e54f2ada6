"""
A script worker as a process. Its server starts it, and it ends when the server does.

Nothing inside Lua can interrupt a script: one pattern match may take hours. So scripts run in a
forked child, which the kernel kills when a timer expires. The parent reports that, and forks again.
"""

import gc
import mmap
import os
import resource
import signal
import sys
import time
from contextlib import suppress
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, NoReturn

from msgspec import msgpack

from multipaxos.runtime.redis.commands.script_messages import (
    MEMORY_BYTES_MAX,
    SECONDS_MAX,
    Batch,
    Inquiry,
    Stop,
    Stopped,
)
from multipaxos.runtime.redis.scripting.sandbox import reason_for
from multipaxos.runtime.redis.scripting.worker import Worker

TIMERS = {signal.SIGPROF: Stop.SLOW, signal.SIGALRM: Stop.TIME}
"""The signals of the timers for processor time and for real time."""
REASONS = {
    **{reason.value: reason for reason in Stop},
    **{-number: reason for number, reason in TIMERS.items()},
    # Lua matches patterns by recursion in C, which a long pattern takes beyond the stack.
    -signal.SIGSEGV: Stop.CRASH,
    -signal.SIGBUS: Stop.CRASH,
    -signal.SIGABRT: Stop.CRASH,
    # Lua exits like this if its memory runs out before the script begins.
    1: Stop.MEMORY,
}
"""The exit codes of a child that a script has ended."""

BATCH_SECONDS = 0.02
"""Once a batch has taken this long, its other tasks wait for the next."""
QUICK_QUESTIONS = 100
"""A task that asks its server more often counts as slow: waiting takes no processor time."""
GROWTH_BYTES_MAX = 3 * MEMORY_BYTES_MAX
"""How much a child may grow: by Lua's memory, and by Python's copies of what passes in and out."""


class Child:
    """
    Runs batches until a script ends it.

    State: the *index* of the current task, in memory that the parent shares, and its number of
    *questions*; and when the batch should end.
    """

    def __init__(self, stream: Connection, index: mmap.mmap, processor_seconds: float) -> None:
        """Serve the server at *stream*; a task may take *processor_seconds*, unless that is 0."""
        self._stream = stream
        self._index = index
        self._questions = 0
        self._batch_end = 0.0
        self._processor_seconds = processor_seconds

    def serve(self, value_bytes_max: int) -> NoReturn:
        """Run each batch that arrives."""
        batch, self._index[0] = self._exchange(None), 0
        try:
            worker, decoder = Worker(self, value_bytes_max), msgpack.Decoder(Batch)
            _confine()
            while True:
                done = worker.run(decoder.decode(batch))
                _set_timers(processor_seconds=0, seconds=0)
                batch, self._index[0] = self._exchange(msgpack.encode(done)), 0
        except Exception as error:  # noqa: BLE001 - the server tells the script's client
            self.stop(reason_for(error))

    def begin(self, index: int) -> bool:
        """Start the timers for the task at *index*, unless the batch has taken long enough."""
        if not index:
            self._batch_end = time.monotonic() + BATCH_SECONDS
        elif time.monotonic() > self._batch_end:
            return False
        self._index[0], self._questions = index, 0
        _set_timers(processor_seconds=self._processor_seconds, seconds=SECONDS_MAX)
        return True

    def ask(self, question: Inquiry) -> Any:
        """Return the server's answer to *question*."""
        self._questions += 1
        if self._processor_seconds and self._questions > QUICK_QUESTIONS:
            self.stop(Stop.SLOW)
        # To end in the middle of a message would garble the stream for the next child.
        signal.pthread_sigmask(signal.SIG_BLOCK, TIMERS)
        answer = self._exchange(msgpack.encode(question))
        signal.pthread_sigmask(signal.SIG_UNBLOCK, TIMERS)
        return msgpack.decode(answer)

    def stop(self, reason: Stop) -> NoReturn:
        """End the process."""
        os._exit(reason)

    def _exchange(self, report: bytes | None) -> bytes:
        """Send *report*, if any, and return the next message. A failure ends the whole worker."""
        try:
            if report is not None:
                self._stream.send_bytes(report)
            return self._stream.recv_bytes()
        except (EOFError, ConnectionError):
            os._exit(0)
        except MemoryError:
            os._exit(os.EX_OSERR)


def _set_timers(*, processor_seconds: float, seconds: float) -> None:
    signal.setitimer(signal.ITIMER_PROF, processor_seconds)
    signal.setitimer(signal.ITIMER_REAL, seconds)


def _confine() -> None:
    """Forbid new files, sockets and processes, and limit the memory where the system tells it."""
    limits = dict.fromkeys((resource.RLIMIT_NOFILE, resource.RLIMIT_NPROC, resource.RLIMIT_CORE), 0)
    with suppress(OSError):
        pages = int(Path("/proc/self/statm").read_text(encoding="ascii").split()[0])
        limits[resource.RLIMIT_AS] = pages * resource.getpagesize() + GROWTH_BYTES_MAX
    for kind, limit in limits.items():
        inherited, _ = resource.getrlimit(kind)
        if inherited == resource.RLIM_INFINITY or limit < inherited:
            resource.setrlimit(kind, (limit, limit))


def main() -> None:
    """Run the worker that :class:`WorkerProcess` describes in the arguments."""
    # A service manager signals all processes at once, but the server still has clients to answer.
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    for number in TIMERS:
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, TIMERS)
    descriptor, value_bytes_max, processor_seconds = sys.argv[1:]
    stream, index = Connection(int(descriptor)), mmap.mmap(-1, 1)
    gc.freeze()
    while True:
        try:
            child = os.fork()
        except OSError:
            os._exit(os.EX_OSERR)
        if not child:
            Child(stream, index, float(processor_seconds)).serve(int(value_bytes_max))
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        reason = REASONS.get(code)
        if reason is None:
            os._exit(code % 256)  # A signal's number is negative, and wraps around.
        with suppress(ConnectionError):  # The next child will notice, and end.
            stream.send_bytes(msgpack.encode(Stopped(index[0], reason)))


if __name__ == "__main__":
    main()
