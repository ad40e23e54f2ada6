"""
Check solutions of exercises in this process.

This is for the reader's own browser, where Python runs in a worker that can be terminated. The
lab's server uses a separate process instead.
"""

from collections.abc import Mapping
from contextlib import redirect_stdout
from dataclasses import asdict
from pathlib import Path
from typing import Any

from multipaxos.instruments.lab.play import play
from multipaxos.instruments.lab.run import run_of
from multipaxos.instruments.practice.catalogue import exercises, find_exercise
from multipaxos.instruments.practice.checking import Output, check

PRINTED_LENGTH_MAX = 2_000


def exercises_told() -> list[Mapping[str, str]]:
    """Return all exercises as plain data, the easiest first."""
    return [
        {"name": name, "title": exercise.title, "skeleton": exercise.skeleton}
        for name, exercise in exercises().items()
    ]


def check_told(name: str, source: str) -> Mapping[str, Any]:
    """
    Check *source*, a solution of the exercise *name*, and return the verdict as plain data.

    It includes the *run* that shows a mistake, if any, and what the solution *printed*. Raises
    ExerciseError.
    """
    find_exercise(name)
    Path(f"{name}.py").write_text(source, encoding="utf-8")
    printed = Output()
    with redirect_stdout(printed):
        assessment = check(name, traces=False)
    with redirect_stdout(Output()):
        run = run_of(play(assessment.script)) if assessment.script else None
    return asdict(assessment) | {
        "headline": assessment.headline,
        "run": run,
        "printed": printed.getvalue()[:PRINTED_LENGTH_MAX],
    }
