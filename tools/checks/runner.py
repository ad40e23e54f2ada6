"""Runs two parts at a time, and a third that mostly waits. It also stops those that hang."""

import os
import shlex
import signal
import subprocess
import time
from collections.abc import Container, Sequence
from contextlib import suppress
from pathlib import Path
from threading import Event

from tools.checks.memory import Memory
from tools.checks.parts import ROOT, Part
from tools.checks.results import NAME_WIDTH, UNAVAILABLE, Outcome, Result, outcome_of

JOBS = 2
WAITING_JOBS = 1
POLL_SECONDS = 0.1
CLEANUP_SECONDS_MAX = 60
"""How long an interrupted part may take to stop its servers."""


class Job:
    """A running part. It has its own process group, and writes to the file *log*."""

    def __init__(self, part: Part, log: Path) -> None:
        self.part = part
        self.log = log
        self._shown_length = 0
        self._began = time.monotonic()
        lines = [f"{{ {part.needs}; }} || exit {UNAVAILABLE}"]
        for command in part.commands():
            lines += [shlex.join(["echo", command]), f"{command} || exit"]
        with log.open("wb") as output:
            self._process = subprocess.Popen(  # noqa: S603 - our own commands
                ["bash", "-c", "\n".join(lines)],  # noqa: S607
                cwd=ROOT,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )

    def poll(self, interrupted: Event, *, may_skip: bool) -> Result | None:
        """Return the result, or None if the part goes on. Stop it if interrupted or overdue."""
        seconds = time.monotonic() - self._began
        if (exit_code := self._process.poll()) is not None:
            outcome, note = outcome_of(exit_code, self._read_log(), may_skip=may_skip)
        elif interrupted.is_set():
            self.stop()
            outcome, note = Outcome.COULD_NOT_RUN, "interrupted"
        elif seconds > 60 * self.part.minutes_max:
            self.stop()
            outcome, note = Outcome.FAILED, f"did not end within {self.part.minutes_max:g} minutes"
        else:
            return None
        return Result(self.part.name, outcome, seconds, note)

    def show_log(self) -> None:
        """Print what the part has written since the last call."""
        text = self._read_log()
        print(text[self._shown_length :], end="", flush=True)
        self._shown_length = len(text)

    def stop(self) -> None:
        """Do what Ctrl-C would, and then kill whatever remains."""
        with suppress(ProcessLookupError, subprocess.TimeoutExpired):
            os.killpg(self._process.pid, signal.SIGINT)
            self._process.wait(CLEANUP_SECONDS_MAX)
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()

    def _read_log(self) -> str:
        return self.log.read_text(encoding="utf-8", errors="replace")


def run_parts(
    parts: Sequence[Part],
    logs: Path,
    *,
    may_skip: Container[Part],
    interrupted: Event,
    memory: Memory | None,
) -> dict[Part, Result]:
    """
    Start the *parts* in order, and return a result for each, even after an interruption.

    The *memory* learns of each start and each end at once.
    Only the parts in *may_skip* pass if they skip a test. The output of a part is printed if the
    part has not passed, or while it runs if it is the only one.
    """
    logs.mkdir(parents=True, exist_ok=True)
    for part in parts:
        (logs / f"{part.name}.log").unlink(missing_ok=True)
    results = {part: Result(part.name, Outcome.COULD_NOT_RUN, 0, "interrupted") for part in parts}
    waiting = [*parts]
    jobs: list[Job] = []
    try:
        while jobs or (waiting and not interrupted.is_set()):
            while not interrupted.is_set() and (starting := _next_part(waiting, jobs)):
                waiting.remove(starting)
                print(f"{starting.name:<{NAME_WIDTH}}started", flush=True)
                if memory:
                    memory.note_start(starting)
                jobs.append(Job(starting, logs / f"{starting.name}.log"))
            time.sleep(POLL_SECONDS)
            for job in jobs.copy():
                result = job.poll(interrupted, may_skip=job.part in may_skip)
                if len(parts) == 1 or (result and result.outcome is not Outcome.PASSED):
                    job.show_log()
                if result:
                    jobs.remove(job)
                    results[job.part] = memory.note_end(job.part, result) if memory else result
                    print(results[job.part].row(), flush=True)
    finally:  # Printing fails once the terminal or a pipe has closed.
        for job in jobs:
            job.stop()
    return results


def _next_part(waiting: list[Part], jobs: list[Job]) -> Part | None:
    """Return the first part that has room beside the *jobs*. None overtakes one that runs alone."""
    for part in waiting:
        if _has_room(jobs, part):
            return part
        if part.runs_alone:
            break
    return None


def _has_room(jobs: list[Job], part: Part) -> bool:
    if part.runs_alone or any(job.part.runs_alone for job in jobs):
        return not jobs
    alike = [job for job in jobs if job.part.mostly_waits == part.mostly_waits]
    return len(alike) < (WAITING_JOBS if part.mostly_waits else JOBS)
