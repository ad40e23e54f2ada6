"""``multipaxos simulate --recipes``: a campaign in which programs contend for the recipes."""

import logging
from collections import Counter
from contextlib import closing
from dataclasses import dataclass

from multipaxos.cli.entry import BadInputError
from multipaxos.instruments.cli.page import Page
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.campaigns.workers import Workers
from multipaxos.instruments.simulation.recipes.mistakes import MISTAKES
from multipaxos.instruments.simulation.recipes.run import RecipeRun
from multipaxos.recipes.calls import log
from multipaxos.trace import printable

_UNHEARD = logging.NullHandler()
"""Keeps the warnings of simulated programs off the terminal."""


@dataclass(frozen=True, slots=True)
class Report:
    """What the run of *seed* *counted*, and the *violation* that ended it, if any."""

    seed: int
    counted: Counter[str]
    violation: str | None


def simulate_recipes(page: Page, *, seed: int, runs: int, jobs: int, bug: str | None) -> int:
    """Play *runs* runs, from *seed* on, until one fails; return the exit code."""
    if bug is not None and bug not in MISTAKES:
        raise BadInputError(
            f'The recipes have no bug "{printable(bug, length_max=40)}". They have '
            f"{', '.join(MISTAKES)}."
        )
    page.say(f"Playing {runs} {'run' if runs == 1 else 'runs'} of the recipes, from seed {seed}.")
    tasks, total = ((each, bug) for each in range(seed, seed + runs)), Counter[str]()
    processes = min(jobs, runs) if jobs > 1 and runs > 1 else 0
    with closing(Workers(play, processes)) as workers:
        for report in workers.reports(tasks) if processes else map(play, tasks):
            if report.violation is not None:
                page.say(report.violation, "bold red")
                again = f"--recipes --seed {report.seed}" + (f" --bug {bug}" if bug else "")
                page.say(f"To repeat it: multipaxos simulate {again}")
                return 1
            total += report.counted
    page.say("Every promise held.", "green")
    for name, count in total.items():
        page.label(name, f"{count:,}")
    return 0


def play(task: tuple[int, str | None]) -> Report:
    """Play the run of a seed, with the bug of that name if there is one."""
    seed, bug = task
    log.addHandler(_UNHEARD)
    with closing(RecipeRun(seed, None if bug is None else MISTAKES[bug])) as run:
        try:
            run.play()
        except InvariantViolation as violation:
            return Report(seed, run.counts(), str(violation))
        return Report(seed, run.counts(), None)
