"""Run one simulation, from its plan to its exit code."""

import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from rich.console import Console

from multipaxos.cli.entry import EXIT_FAILED, BadInputError, FailedError
from multipaxos.instruments.cli.simulate_report import (
    Page,
    tell_command,
    tell_counterexample,
    tell_plan,
    tell_result,
    tell_violation,
)
from multipaxos.instruments.cli.simulated_storage import real_run
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.campaigns.shrink import shrink
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.instruments.simulation.statistics import Counting
from multipaxos.trace import write_trace
from multipaxos.trace.colours import AMBER


def simulate_one(page: Page, plan: RunPlan, trace: Path | None) -> int:
    """Run *plan*, print the result, and return the exit code."""
    if trace is not None:
        check_replaceable(trace)
    tell_plan(page, plan)
    counting = Counting()
    run = real_run(replace(plan, traced=trace is not None), observers=(counting,))
    violation: InvariantViolation | None = None
    try:
        result = run.play()
    except InvariantViolation as error:
        violation, result = error, run.result()
    if trace is not None:
        _write(trace, run)
    if violation is not None:
        tell_violation(page, violation)
        tell_smallest(page, plan, violation)
        return EXIT_FAILED
    tell_result(page, plan, result, counting.result(run.cluster.invariants.chosen, result))
    if run.undecided is not None:
        page.say()
        page.say(f"I11 Linearizable is unknown: {run.undecided}.", style=AMBER)
    if plan.bug is not None:
        page.say()
        page.say(
            f"The bug {plan.bug} broke no invariant in this run. Leave out --seed to try seeds "
            "until it does."
        )
    return 0


def tell_smallest(page: Page, plan: RunPlan, violation: InvariantViolation) -> None:
    """Shrink the run, draw what is left as a diagram, and print how to repeat it."""
    smallest = plan

    def tell_attempt(attempts: int, smaller: RunPlan) -> None:
        nonlocal smallest
        smallest = smaller
        status.update(
            f"shrinking the run: {attempts} tries, {len(smaller.fault_schedule())} faults and "
            f"{len(smaller.request_schedule())} requests left"
        )

    # Ctrl+C stops the search and shows the smallest run so far.
    with suppress(KeyboardInterrupt), _shrinking() as status:
        smallest = shrink(plan, violation, play=play_plan, on_attempt=tell_attempt)
    tell_counterexample(page, smallest, plan)
    tell_command(page, smallest)


def play_plan(plan: RunPlan) -> InvariantViolation | None:
    """Play *plan* on its own kind of disks; return the violation, if any."""
    try:
        real_run(replace(plan, traced=False)).play()
    except InvariantViolation as violation:
        return violation
    return None


class _Status:
    """A progress line on standard error, if that is a terminal."""

    def __init__(self, console: Console) -> None:
        self._status = console.status("shrinking the run") if console.is_terminal else None

    def start(self) -> None:
        if self._status is not None:
            self._status.start()

    def update(self, text: str) -> None:
        if self._status is not None:
            self._status.update(text)

    def stop(self) -> None:
        if self._status is not None:
            self._status.stop()


@contextmanager
def _shrinking() -> Iterator[_Status]:
    status = _Status(Console(stderr=True, highlight=False))
    status.start()
    try:
        yield status
    finally:
        status.stop()


def check_replaceable(path: Path) -> None:
    """Refuse a *path* that cannot be written, or holds anything but the trace of a simulation."""
    try:
        if path.exists() and path.stat().st_size > 0 and not _is_simulation(path):
            raise BadInputError(
                f"{path} exists and is not the trace of a simulation, so it was not overwritten. "
                "Name another file."
            )
        with path.open("a"):
            pass
    except OSError as error:
        raise BadInputError(f"{path} cannot be written: {error.strerror}.") from error


def _is_simulation(path: Path) -> bool:
    with path.open(encoding="ascii", errors="replace") as file:
        line = file.readline()
    try:
        header = json.loads(line)
        return bool(header["kind"] == "trace" and header["engine"] == "simulation")
    except (ValueError, KeyError, TypeError):
        return False


def _write(path: Path, run: RandomRun) -> None:
    try:
        write_trace(path, run.cluster.trace.events)
    except OSError as error:
        raise FailedError(f"The trace could not be written to {path}: {error.strerror}.") from error
