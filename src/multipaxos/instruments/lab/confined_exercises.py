"""Check solutions for the lab's server, each in a confined process."""

from collections.abc import Mapping
from dataclasses import asdict
from typing import Any

from multipaxos.instruments.invariants.names import LINEARIZABLE, NAMES, PROGRESS, STEPS_ALLOWED
from multipaxos.instruments.lab.run import Run, run_of_trace
from multipaxos.instruments.practice.catalogue import find_exercise
from multipaxos.instruments.practice.subprocess_check import check_apart
from multipaxos.trace import TraceError
from multipaxos.trace.file import numbered_events

CHECKED = [name for name in NAMES if name not in (LINEARIZABLE, PROGRESS, STEPS_ALLOWED)]


def check_confined(name: str, source: str) -> Mapping[str, Any]:
    """
    Check *source*, a solution of the exercise *name*, and return the verdict as plain data.

    The run that shows a mistake comes from a trace, because replaying it would run the solution in
    the server. Raises ExerciseError.
    """
    find_exercise(name)
    assessment, printed = check_apart(name, source)
    run = _run(assessment.trace, title=f"What {name}.py does")
    return asdict(assessment) | {"headline": assessment.headline, "run": run, "printed": printed}


def _run(trace: str, *, title: str) -> Run | None:
    try:
        events = [event for _, event in numbered_events(trace.splitlines(keepends=True)) if event]
    except TraceError:
        return None  # A solution can write what it likes there.
    return run_of_trace(events, title=title, judged=CHECKED) if events else None
