"""Starts and controls the child processes that generate a benchmark's load."""

import json
import os
import subprocess
import sys
import threading
from collections.abc import Sequence
from contextlib import AbstractContextManager, suppress
from typing import Any

import msgspec
from typing_extensions import override

from multipaxos.instruments.bench.plan import BenchError, LoadPlan
from multipaxos.instruments.bench.reply_stats import LoadResult

EXIT_SECONDS_MAX = 5.0

PROGRAM = (sys.executable, "-m", "multipaxos.instruments.bench.load_process")


class LoadProcess(AbstractContextManager["LoadProcess"]):
    """
    A child process that generates the load described by a plan; it stops when the context exits.

    *program* can be any load generator with the same input and output.
    """

    def __init__(self, plan: LoadPlan, program: Sequence[str] = PROGRAM) -> None:
        """Start the process and send it the *plan*."""
        self.answers = 0
        """The number of server replies that the child has reported so far."""
        self.errors = 0
        """The number of errors that the child has reported so far."""
        self.result: LoadResult | None = None
        """The final result, once the child has reported it."""
        self._failure: str | None = None
        self._ready = threading.Event()
        self._process = subprocess.Popen(  # noqa: S603 - this program itself, or a benchmark's
            program,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            # Only the parent gets Ctrl+C; it then stops the child cleanly.
            process_group=0,
        )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()
        self._write_line(msgspec.json.encode(plan, enc_hook=os.fspath))

    @override
    def __exit__(self, *_: object) -> None:
        assert self._process.stdin is not None
        # The child exits when its input closes.
        with suppress(OSError):
            self._process.stdin.close()
        try:
            self._process.wait(EXIT_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self._reader.join()

    def wait_until_ready(self, seconds: float) -> None:
        """Wait until all clients are connected, or raise BenchError."""
        if not self._ready.wait(seconds):
            raise BenchError(f"the clients were not connected within {seconds:.0f} seconds")
        if self._failure is not None:
            raise BenchError(self._failure)

    def begin(self) -> None:
        """Start the load."""
        self._write_line(b"begin")

    def wait(self, seconds: float) -> bool:
        """Wait up to *seconds* for the process to finish; return whether it did."""
        self._reader.join(seconds)
        if self._reader.is_alive():
            return False
        if self._failure is not None or self.result is None:
            raise BenchError(self._failure or "a load process ended without a result")
        return True

    def _write_line(self, line: bytes) -> None:
        assert self._process.stdin is not None
        # If the child has died, the reader thread reports it.
        with suppress(OSError):
            self._process.stdin.write(line + b"\n")
            self._process.stdin.flush()

    def _read(self) -> None:
        assert self._process.stdout is not None
        with self._process.stdout as lines:
            for line in lines:
                self._handle_report(json.loads(line))
        if not self._ready.is_set():
            self._failure = self._failure or "a load process ended before it was ready"
            self._ready.set()

    def _handle_report(self, report: dict[str, Any]) -> None:
        if "failed" in report:
            self._failure = report["failed"]
        elif "result" in report:
            self.result = msgspec.convert(report["result"], LoadResult, strict=False)
        elif "ready" in report:
            self._ready.set()
        else:
            self.answers = report["answers"]
            self.errors = report["errors"]
