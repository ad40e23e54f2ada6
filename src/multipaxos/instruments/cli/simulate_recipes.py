"""``multipaxos simulate --recipes``: test the recipes."""

import logging
from collections import Counter
from contextlib import closing
from dataclasses import dataclass

from multipaxos.cli.framework.entry_point import BadInputError
from multipaxos.instruments.cli.printer import Printer
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.campaigns.workers import WorkerPool
from multipaxos.instruments.simulation.recipes.injected_bugs import RECIPE_BUGS
from multipaxos.instruments.simulation.recipes.run import RecipeRun
from multipaxos.recipes.execution.calls import log
from multipaxos.trace import printable

_NULL_HANDLER = logging.NullHandler()
"""Keeps the warnings of simulated programs off the terminal."""


@dataclass(frozen=True, slots=True)
class RecipeRunReport:
    """The event *counters* of the run with *seed*, and the *violation* that ended it, if any."""

    seed: int
    counters: Counter[str]
    violation: str | None


def simulate_recipes(printer: Printer, *, seed: int, runs: int, jobs: int, bug: str | None) -> int:
    """Simulate *runs* consecutive seeds from *seed*, until a run fails. Return the exit code."""
    if bug is not None and bug not in RECIPE_BUGS:
        raise BadInputError(
            f'The recipes have no bug "{printable(bug, length_max=40)}". They have '
            f"{', '.join(RECIPE_BUGS)}."
        )
    unit = "run" if runs == 1 else "runs"
    printer.print(f"Playing {runs} {unit} of the recipes, from seed {seed}.")
    tasks = ((task_seed, bug) for task_seed in range(seed, seed + runs))
    total = Counter[str]()
    processes = 0  # Without worker processes, the runs take place in this process.
    if jobs > 1 and runs > 1:
        processes = min(jobs, runs)
    with closing(WorkerPool(run_seed, processes)) as workers:
        reports = workers.map_unordered(tasks) if processes else map(run_seed, tasks)
        for report in reports:
            if report.violation is not None:
                printer.print(report.violation, "bold red")
                repeat_options = f"--recipes --seed {report.seed}"
                if bug:
                    repeat_options += f" --bug {bug}"
                printer.print(f"To repeat it: multipaxos simulate {repeat_options}")
                return 1
            total += report.counters
    printer.print("Every promise held.", "green")
    for name, count in total.items():
        printer.print_field(name, f"{count:,}")
    return 0


def run_seed(task: tuple[int, str | None]) -> RecipeRunReport:
    """Simulate one run. *task* is its seed, and the name of the bug to inject or None."""
    seed, bug_name = task
    log.logger.addHandler(_NULL_HANDLER)
    bug = None if bug_name is None else RECIPE_BUGS[bug_name]
    with closing(RecipeRun(seed, bug)) as run:
        try:
            run.play()
        except InvariantViolation as violation:
            return RecipeRunReport(seed, run.counts(), str(violation))
        return RecipeRunReport(seed, run.counts(), None)
