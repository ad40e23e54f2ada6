"""``ServerProcess`` runs a server as a child process, captures its output, and can pause it."""

import os
import sys
import threading
from pathlib import Path

import pytest

from multipaxos.instruments.cli.server_harness import KEPT_CHARACTERS_MAX, ServerProcess, wait_until

pytestmark = pytest.mark.live

VERBOSE_PROGRAM = """
print("ready")
for number in range(30_000):
    print(f"{number:>50}")
print("x" * 3_000_000)
print("stops: its disk is full")
"""


def test_only_the_newest_lines_of_a_server_are_kept() -> None:
    """A server may print for a year, so its captured output must be bounded."""
    line_lengths: list[int] = []
    process = ServerProcess(
        "A",
        [],
        on_line=lambda line: line_lengths.append(len(line)),
        program=[sys.executable, "-c", VERBOSE_PROGRAM],
    )

    assert wait_until(lambda: process.exit_code is not None, seconds=60.0)
    assert process.terminate() == 0

    assert process.is_ready
    assert process.lines[-1] == "stops: its disk is full"
    assert sum(len(line) for line in process.lines) <= KEPT_CHARACTERS_MAX
    assert sum(line_lengths) == 5 + 30_000 * 50 + 3_000_000 + len(process.lines[-1])


def test_pause_waits_until_the_process_is_stopped(monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel sends SIGHUP to an orphan only if it is already stopped; a later stop is final."""
    process = ServerProcess("A", [], accepts_input=True, program=[sys.executable, "-c", "input()"])
    kill = os.kill
    with monkeypatch.context() as patch:
        patch.setattr(os, "kill", lambda *arguments: threading.Timer(0.3, kill, arguments).start())

        process.pause()

    state = Path(f"/proc/{process.pid}/stat").read_text(encoding="ascii").rpartition(")")[2]
    process.kill()
    assert state.split()[0] == "T"  # Stopped by a signal.
