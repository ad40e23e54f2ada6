"""Run one simulation, from its plan to its exit code."""

import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from multipaxos.cli.entry import EXIT_FAILED, writing
from multipaxos.instruments.cli.options import check_replaceable
from multipaxos.instruments.cli.page import Page
from multipaxos.instruments.cli.progress import status_line
from multipaxos.instruments.cli.simulate_report import (
    tell_command,
    tell_counterexample,
    tell_machine_error,
    tell_plan,
    tell_result,
    tell_violation,
)
from multipaxos.instruments.cli.simulated_storage import real_run
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.campaigns.shrink import ATTEMPTS_MAX, Shrinking
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.statistics import Counting
from multipaxos.trace import write_trace
from multipaxos.trace.colours import AMBER

SILENT_SECONDS = 10.0
"""Without a terminal, a search for a smaller run reports this often."""


def simulate_one(page: Page, plan: RunPlan, trace: Path | None) -> int:
    """Run *plan*, print the result, and return the exit code."""
    if trace is not None:
        check_replaceable(trace, "simulation")
    tell_plan(page, plan)
    counting = Counting()
    run = real_run(replace(plan, traced=trace is not None), observers=(counting,))
    violation, result = run.violation(), run.result()
    if trace is not None:
        with writing(trace):
            write_trace(trace, run.cluster.trace.events)
    tell_machine_error(page, run.machine_error)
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
    smallest, told_at = plan, time.monotonic()

    def tell_attempt(attempts: int, smaller: RunPlan) -> None:
        nonlocal smallest, told_at
        smallest = smaller
        text = (
            f"shrinking the run: {attempts} of at most {ATTEMPTS_MAX} tries, "
            f"{len(smaller.fault_schedule())} faults and {len(smaller.request_schedule())} "
            "requests left; Ctrl+C shows the smallest so far"
        )
        status.update(text)
        if not status.console.is_terminal and time.monotonic() >= told_at + SILENT_SECONDS:
            status.console.print(text, soft_wrap=True)
            told_at = time.monotonic()

    with suppress(KeyboardInterrupt), status_line("shrinking the run") as status:
        smallest = Shrinking(plan, violation.name, play_plan, on_attempt=tell_attempt).smallest()
    tell_counterexample(page, smallest, plan)
    tell_command(page, smallest)


def play_plan(plan: RunPlan) -> InvariantViolation | None:
    """Play *plan* on its own kind of disks; return the violation, if any."""
    return real_run(replace(plan, traced=False)).violation()
