"""
Lists the programming exercises for the browser UI, and checks students' solutions.

Python in the student's own browser checks a solution in-process, in a worker that can be
terminated. Our web server uses a sandboxed subprocess instead.
"""

import ast
from collections.abc import Mapping
from contextlib import redirect_stdout, suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any

from multipaxos.instruments.invariants.names import (
    INVARIANT_NAMES,
    LINEARIZABLE,
    PROGRESS,
    STEPS_ALLOWED,  # Refinement of the formal specification.
)
from multipaxos.instruments.lab.run_json import RunJson, script_run_to_json, trace_to_json
from multipaxos.instruments.lab.script_runner import run_script
from multipaxos.instruments.practice.assessment import Assessment
from multipaxos.instruments.practice.catalogue import exercises, find_exercise
from multipaxos.instruments.practice.checking import BoundedOutput, check_solution
from multipaxos.instruments.practice.subprocess_check import OUTPUT_LENGTH_MAX, check_in_subprocess
from multipaxos.trace import TraceError
from multipaxos.trace.file import numbered_events

CHECKED_INVARIANTS = [
    name for name in INVARIANT_NAMES if name not in (LINEARIZABLE, PROGRESS, STEPS_ALLOWED)
]


def list_exercises() -> list[Mapping[str, str]]:
    """Return all exercises as JSON data, the easiest first."""
    return [
        {
            "name": name,
            "title": exercise.title,
            "task": _task_of(exercise.skeleton),
            "skeleton": exercise.skeleton,
        }
        for name, exercise in exercises().items()
    ]


def _task_of(skeleton: str) -> str:
    """Return the docstring of *skeleton*, without its title."""
    _title, _, task = str(ast.get_docstring(ast.parse(skeleton))).partition("\n\n")
    return task


def check_in_process(name: str, source: str) -> Mapping[str, Any]:
    """Check *source*, a solution of the exercise *name*, in this process. Raises ExerciseError."""
    find_exercise(name)
    Path(f"{name}.py").write_text(source, encoding="utf-8")
    with redirect_stdout(BoundedOutput()) as output:
        assessment = check_solution(name, with_trace=False)
    run = None
    if assessment.script:  # The simulator commands that expose the mistake.
        with redirect_stdout(BoundedOutput()):
            run = script_run_to_json(run_script(assessment.script))
    return _verdict_to_json(assessment, run, output.getvalue()[:OUTPUT_LENGTH_MAX])


def check_in_sandbox(name: str, source: str) -> Mapping[str, Any]:
    """Check *source*, a solution of the exercise *name*, in a sandboxed subprocess."""
    find_exercise(name)
    assessment, output = check_in_subprocess(name, source)
    # Build the run from its trace, because a replay would execute the solution in this process.
    lines = assessment.trace.splitlines(keepends=True)
    run = None
    with suppress(TraceError):  # The trace may be missing, or the solution may have corrupted it.
        events = [event for _, event in numbered_events(lines) if event]
        run = trace_to_json(
            events, title=f"What {name}.py does", checked_invariants=CHECKED_INVARIANTS
        )
    return _verdict_to_json(assessment, run, output)


def _verdict_to_json(assessment: Assessment, run: RunJson | None, output: str) -> Mapping[str, Any]:
    """Return JSON data, with the *run* that shows a mistake and the solution's *output*."""
    return asdict(assessment) | {"headline": assessment.headline, "run": run, "printed": output}
