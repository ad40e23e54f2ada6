"""
The exercises as the page gets them, and the verdicts on solutions.

The reader's own browser checks a solution in its process, a worker that can be terminated. The
lab's server uses a confined process instead.
"""

from collections.abc import Mapping
from contextlib import redirect_stdout, suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any

from multipaxos.instruments.invariants.names import LINEARIZABLE, NAMES, PROGRESS, STEPS_ALLOWED
from multipaxos.instruments.lab.play import play
from multipaxos.instruments.lab.run import Run, run_of, run_of_trace
from multipaxos.instruments.practice.assessment import Assessment
from multipaxos.instruments.practice.catalogue import exercises, find_exercise
from multipaxos.instruments.practice.checking import Output, check
from multipaxos.instruments.practice.subprocess_check import PRINTED_LENGTH_MAX, check_apart
from multipaxos.trace import TraceError
from multipaxos.trace.file import numbered_events

CHECKED = [name for name in NAMES if name not in (LINEARIZABLE, PROGRESS, STEPS_ALLOWED)]


def exercises_told() -> list[Mapping[str, str]]:
    """Return all exercises as plain data, the easiest first."""
    return [
        {"name": name, "title": exercise.title, "skeleton": exercise.skeleton}
        for name, exercise in exercises().items()
    ]


def check_told(name: str, source: str) -> Mapping[str, Any]:
    """Check *source*, a solution of the exercise *name*, in this process. Raises ExerciseError."""
    find_exercise(name)
    Path(f"{name}.py").write_text(source, encoding="utf-8")
    with redirect_stdout(Output()) as printed:
        assessment = check(name, traces=False)
    with redirect_stdout(Output()):
        run = run_of(play(assessment.script)) if assessment.script else None
    return _verdict(assessment, run, printed.getvalue()[:PRINTED_LENGTH_MAX])


def check_confined(name: str, source: str) -> Mapping[str, Any]:
    """Check it in a confined process. The run comes from a trace: a replay would run the code."""
    find_exercise(name)
    assessment, printed = check_apart(name, source)
    lines, run = assessment.trace.splitlines(keepends=True), None
    with suppress(TraceError):  # There may be none, and a solution can write what it likes there.
        events = [event for _, event in numbered_events(lines) if event]
        run = run_of_trace(events, title=f"What {name}.py does", judged=CHECKED)
    return _verdict(assessment, run, printed)


def _verdict(assessment: Assessment, run: Run | None, printed: str) -> Mapping[str, Any]:
    """Return plain data, with the *run* that shows a mistake and what the solution *printed*."""
    return asdict(assessment) | {"headline": assessment.headline, "run": run, "printed": printed}
