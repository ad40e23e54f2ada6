"""Run one simulation, from its plan to its exit code."""

from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from multipaxos.cli.entry import EXIT_FAILED, writing
from multipaxos.instruments.cli.options import check_replaceable
from multipaxos.instruments.cli.progress import status_line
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
from multipaxos.instruments.simulation.statistics import Counting
from multipaxos.trace import write_trace
from multipaxos.trace.colours import AMBER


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
    with suppress(KeyboardInterrupt), status_line("shrinking the run") as status:
        smallest = shrink(plan, violation, play=play_plan, on_attempt=tell_attempt)
    tell_counterexample(page, smallest, plan)
    tell_command(page, smallest)


def play_plan(plan: RunPlan) -> InvariantViolation | None:
    """Play *plan* on its own kind of disks; return the violation, if any."""
    return real_run(replace(plan, traced=False)).violation()
