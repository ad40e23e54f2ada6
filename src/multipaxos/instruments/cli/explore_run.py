"""Run ``multipaxos explore``, and print what it finds."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from multipaxos.cli.entry import (
    EXIT_FAILED,
    EXIT_INTERRUPTED,
    FailedError,
    refusing,
    sentence,
    writing,
)
from multipaxos.instruments.bugs import Bug
from multipaxos.instruments.cli.options import check_replaceable
from multipaxos.instruments.cli.page import Page
from multipaxos.instruments.cli.processes import interrupt_at_end
from multipaxos.instruments.cli.progress import status_line
from multipaxos.instruments.diagram import text_diagram
from multipaxos.instruments.exploration.contents import UncopiableError, UnexploredChanceError
from multipaxos.instruments.exploration.engine import explore
from multipaxos.instruments.exploration.result import Case, Exploration, Progress
from multipaxos.instruments.exploration.roles.bounds import BoundsError
from multipaxos.instruments.invariants.names import RULES
from multipaxos.instruments.simulation.campaigns.workers import WorkerLostError
from multipaxos.trace import write_trace
from multipaxos.trace.colours import AMBER, GREEN, RED
from multipaxos.trace.words.values import counted


def explore_cases(
    cases: Sequence[Case], bug: Bug | None, *, jobs: int, states_max: int | None, path: Path | None
) -> int:
    """Explore *cases* up to the first that fails, print each result, and return the exit code."""
    page = Page()
    if path is not None:
        check_replaceable(path, "the trace of an exploration", b'"engine": "exploration"')
    interrupt_at_end()
    for number, case in enumerate(cases, start=1):
        if number > 1:
            page.say()
        if len(cases) > 1:
            page.say(f"Part {number} of {len(cases)}")
        _tell_case(page, case, bug)
        found = _explore(case, jobs=jobs, states_max=states_max)
        _tell_counts(page, found)
        if found.violation is not None:
            _tell_counterexample(page, case, found, path)
            return EXIT_FAILED
        if code := _tell_safety(page, found, bug):
            return code
    return 0


def _explore(case: Case, *, jobs: int, states_max: int | None) -> Exploration[Any, Any]:
    def show(progress: Progress) -> None:
        line.update(
            f"{progress.states:,} states, depth {progress.depth}, "
            f"{progress.states_per_second:,.0f} states/s, {progress.memory_bytes / 1e6:,.0f} MB"
        )

    try:
        with refusing(UncopiableError, UnexploredChanceError), status_line() as line:
            return explore(case.model, jobs=jobs, states_max=states_max, on_progress=show)
    except (WorkerLostError, BoundsError) as error:
        raise FailedError(sentence(error)) from error


# -- before and after ------------------------------------------------------------------------------


def _tell_case(page: Page, case: Case, bug: Bug | None) -> None:
    page.say(case.title, style="bold")
    page.label("bounds", ", ".join(f"{name} {number}" for name, number in case.bounds.items()))
    if bug is not None:
        page.label("bug", f"{bug.name}: {bug.summary}", style=AMBER)
    if case.warning:
        click.echo(case.warning, err=True)


def _tell_counts(page: Page, found: Exploration[Any, Any]) -> None:
    page.label("states", f"{found.states:,} distinct")
    page.label("transitions", f"{found.transitions:,}")
    page.label("depth", f"{found.depth}, the longest of the shortest paths to a state")
    page.label("speed", f"{found.states_per_second:,.0f} states/s, {found.seconds:.1f} s in total")
    page.label("memory", f"{found.bytes_per_state:.0f} bytes per state")
    page.say()


def _tell_safety(page: Page, found: Exploration[Any, Any], bug: Bug | None) -> int:
    if found.interrupted:
        page.say("Interrupted: no invariant broke so far.", f"bold {AMBER}")
        return EXIT_INTERRUPTED
    if not found.complete:
        page.say(
            "Stopped at --states-max: no invariant broke so far, but there are more states.",
            style=f"bold {AMBER}",
        )
        return 0
    if bug is not None:
        page.say(
            f"Complete: the bug {bug.name} broke no invariant within these bounds.", f"bold {AMBER}"
        )
    else:
        page.say("Complete: no invariant breaks within these bounds.", style=f"bold {GREEN}")
    for name in found.missing:
        page.say(f"It never happened that {name}: these bounds are too small to show it.", AMBER)
    return 0


def _tell_counterexample(
    page: Page, case: Case, found: Exploration[Any, Any], path: Path | None
) -> None:
    violation = found.violation
    assert violation is not None
    steps = counted(len(found.path), "step")
    at = "" if violation.link is None else f" at link {violation.link}"
    page.say(f"{violation.name} is broken{at}, after {steps}.", style=f"bold {RED}")
    page.label("the rule", RULES.get(violation.name, ""))
    page.label("what happened", violation.explanation)
    for broken in case.on_the_way(found):
        if broken.violation.name != violation.name:
            page.label(f"at step {broken.step}", str(broken.violation))
    events = case.tell(found)
    if path is not None:
        with writing(path):
            write_trace(path, events)
    page.say()
    page.console.print(text_diagram(events, width=page.diagram_width))
    if path is not None:
        page.say()
        page.say(f"wrote {path}")
