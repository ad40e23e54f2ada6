"""Run one simulation. Print its parameters (plan), and its result or the smallest failing run."""

import gc
import time
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from subprocess import CalledProcessError

from rich.text import Text

from multipaxos.cli.framework.entry_point import EXIT_FAILED, report_write_errors
from multipaxos.instruments.bugs import BUGS
from multipaxos.instruments.bugs.beginners import BEGINNER_DEMOS
from multipaxos.instruments.cli.options import check_safe_to_overwrite
from multipaxos.instruments.cli.printer import Printer
from multipaxos.instruments.cli.simulated_storage import build_run
from multipaxos.instruments.invariants.names import (
    ALL_RULES,
)
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.campaigns.shrink import ATTEMPTS_MAX, Shrinker
from multipaxos.instruments.simulation.gc_tuning import collecting_seldom
from multipaxos.instruments.simulation.hash_seeds import HASH_SEEDS, first_difference
from multipaxos.instruments.simulation.nemesis.fault_profiles import FAULT_PROFILES
from multipaxos.instruments.simulation.plan import RunPlan, render_numbers
from multipaxos.instruments.simulation.random_run import RunResult
from multipaxos.instruments.simulation.statistics import (
    CoverageEvent,
    Statistics,
    StatisticsCollector,
)
from multipaxos.instruments.simulation.workloads.commands import find_untested_commands
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Command
from multipaxos.trace import write_trace
from multipaxos.trace.colours import AMBER, GREEN, RED
from multipaxos.trace.descriptions.values import pluralize

PROGRESS_INTERVAL_SECONDS = 10.0
"""Without a terminal, a search for a smaller run reports this often."""
NO_REDIS_CLIENTS = (
    "This run has ordinary clients. Redis clients need --state-machine dictionary, fixed members, "
    "and with a master the strategies forwarding and detours."
)
"""These two strategies carry requests to the master."""


def simulate_one(printer: Printer, plan: RunPlan, trace: Path | None) -> int:
    """Run *plan*, print the result, and return the exit code."""
    if trace is not None:
        check_safe_to_overwrite(trace, "the trace of a simulation", b'"engine": "simulation"')
    _print_plan(printer, plan)
    collector = StatisticsCollector()
    run = build_run(replace(plan, traced=trace is not None), observers=(collector,))
    with collecting_seldom():  # Fewer garbage collections.
        violation = run.violation()
        result = run.result()
        gc.freeze()  # The run stays until the program ends, so no collection needs to scan it.
    if trace is not None:
        with report_write_errors(trace):
            write_trace(trace, run.cluster.trace.events)
    print_machine_error(printer, run.machine_error)
    if violation is not None:
        print_violation(printer, violation)
        shrink_and_print(printer, plan, violation)
        return EXIT_FAILED
    _print_result(printer, plan, result, collector.result(run.cluster.invariants.chosen, result))
    print_untested_commands(printer, plan, (request.command for request in run.requests))
    if run.redis is not None:
        printer.print_field("Redis clients", run.redis.summary())
    if run.undecided is not None:  # The check of invariant 11, linearizability, gave up.
        printer.print()
        printer.print(f"I11 Linearizable is unknown: {run.undecided}.", style=AMBER)
    if plan.bug is not None:  # A deliberately injected bug.
        printer.print()
        printer.print(
            f"The bug {plan.bug} broke no invariant in this run. Leave out --seed to try seeds "
            "until it does."
        )
    return 0


def _print_plan(printer: Printer, plan: RunPlan) -> None:
    """Print the plan of a run, and the random faults in it."""
    mode = "with masters" if plan.master else "without masters"
    parts = [pluralize(plan.servers, "server"), mode]
    parts += [f"with {strategy}" for strategy in plan.extra]
    parts += [f"without {strategy}" for strategy in plan.without]
    if plan.state != Register.kind:  # Not the default state machine.
        parts.append(f"state: {plan.state}")
    if plan.bug is not None:
        parts.append(f"bug {plan.bug}")
    if plan.focus is not None:  # The name of a fault profile.
        parts.append(f"focus on {plan.focus}")
    if plan.operations:  # Simulated administration, such as membership changes.
        parts.append("with an operator")
    parts.append(f"faults: {plan.faults}")
    printer.print(f"seed {plan.seed}: {', '.join(parts)}", style="bold")
    # As in swarm testing, each run has its own random configuration.
    for line in (*plan.fault_plan().describe(), *plan.swarm.describe(plan.strategies)):
        label, _, text = line.partition(": ")
        printer.print_field(label, text)
    if plan.focus and FAULT_PROFILES[plan.focus].has_redis_clients and not plan.has_redis_clients:
        printer.print(NO_REDIS_CLIENTS, style=AMBER)
    if plan.kept_requests:  # The requests that remain in a shrunk run.
        scheduled = {request.number for request in plan.request_schedule()}
        unknown = sorted(set(plan.kept_requests) - scheduled)
        if unknown:
            printer.print(
                f"This run has no request {render_numbers(unknown)} to keep.", style=AMBER
            )
    printer.print()


def _print_result(
    printer: Printer, plan: RunPlan, result: RunResult, statistics: Statistics
) -> None:
    """Print the result of a run that broke no invariant."""
    if plan.demands_progress:
        answered = "every request was answered"
    else:
        answered = "answers were not required, because the strategies that ensure them are left out"
    if result.harm:  # An undetected disk rollback caused a violation.
        printer.print(
            f"An old copy of a disk got past the alarm. {result.harm}", style=f"bold {AMBER}"
        )
    else:
        printer.print(
            f"No invariant broke in {plan.seconds:g} s with faults and "
            f"{result.peace_seconds:.1f} s without; {answered}.",
            style=f"bold {GREEN}",
        )
    printer.print_field(
        "requests",
        f"{result.requests}: {result.answered} answered, {result.refused} refused, "
        f"{result.unknown} abandoned by their clients",
    )
    printer.print_field("links", f"{statistics.links}")
    printer.print_field(
        "messages",
        f"{statistics.delivered:,} delivered of {statistics.sent:,} sent; {statistics.dropped:,} "
        f"lost, {statistics.duplicated:,} duplicated",
    )
    printer.print_field("rounds", f"{statistics.rounds}, {statistics.wasted_rounds} of them wasted")
    fault_counts = ", ".join(f"{kind} {count}" for kind, count in result.happened.items())
    printer.print_field("faults", fault_counts or "none")
    if plan.operations:
        operator_steps = ", ".join(f"{kind} {count}" for kind, count in result.steps_taken.items())
        printer.print_field("operator's steps", operator_steps or "none")
    seen = [f"{statistics.event_counts[event]} {event}" for event in CoverageEvent]
    printer.print_field("seen", ", ".join(seen))
    print_disk_rollbacks(printer, statistics)


def print_untested_commands(printer: Printer, plan: RunPlan, commands: Iterable[Command]) -> None:
    """Name the commands of a user's state machine that *commands* do not test."""
    if plan.machine.is_built_in:
        return
    reasons = ("was never sent", "only fails with the arguments drawn")
    for names, reason in zip(find_untested_commands(plan.machine, commands), reasons, strict=True):
        if names:
            subject = "Each" if len(names) > 1 else "It"
            printer.print(
                f"Not tested: {', '.join(names)}. {subject} {reason}. List "
                "valid commands in the class's `examples`, as tuples of strings.",
                style=f"bold {AMBER}",
            )
    if plan.machine.version > 1:  # Its method `upgraded` migrates the state of older versions.
        printer.print(
            "Not tested: `upgraded`. Call it on real states in your own tests.", style=AMBER
        )


def check_machine_determinism(printer: Printer, plan: RunPlan) -> int:
    """Check that a user's state machine does the same in every process; return the exit code."""
    if plan.machine.is_built_in:
        return 0
    try:
        difference = first_difference(plan.state, plan.seed)
    except CalledProcessError as error:
        printer.print("The state machine could not be run in another process:", style=f"bold {RED}")
        printer.console.print(Text(error.stderr.decode(errors="replace")), soft_wrap=True)
        return EXIT_FAILED
    if difference is None:
        printer.print_field(
            "hash seeds", f"the machine does the same under {len(HASH_SEEDS)} of them"
        )
        return 0
    printer.print()
    printer.print("But real servers would disagree: processes differ.", style=f"bold {RED}")
    printer.print_field("command", " ".join(difference.command) or "none yet, in `initial`")
    values = (
        f"{getattr(observation, difference.aspect)!r:.200}"
        for observation in difference.observations
    )
    description = "it differs" if difference.aspect == "state" else " or ".join(values)
    printer.print_field(difference.aspect, description)
    printer.print(
        "The order of a Map or a set differs from process to process, and so does hash(). Go "
        "through sorted(state), or use min(), and use no clock and no randomness."
    )
    return EXIT_FAILED


def print_machine_error(printer: Printer, traceback: str | None) -> None:
    """Print the first error of a user's state machine. It fails a command, but no invariant."""
    if traceback is not None:
        printer.console.print(Text(f"At least once, {traceback}\n", style=AMBER), soft_wrap=True)


def print_disk_rollbacks(printer: Printer, statistics: Statistics) -> None:
    """Print how many disk rollbacks the servers detected, if any were injected."""
    caught = statistics.rollbacks_detected_early + statistics.rollbacks_detected_late
    rollbacks = caught + statistics.rollbacks_undetected
    if rollbacks:
        printer.print_field(
            "old copies",
            f"{caught:,} of {rollbacks:,} caught ({caught / rollbacks:.0%}), "
            f"{statistics.rollbacks_detected_early:,} of them before the protocol started; "
            f"runs that ended at a forgotten vote: {statistics.rollback_violations}",
        )


# -- a violation -----------------------------------------------------------------------------------


def print_violation(printer: Printer, violation: InvariantViolation) -> None:
    """Print the broken invariant, its rule, and how it broke."""
    link_clause = "" if violation.link is None else f" at link {violation.link}"
    printer.print(f"{violation.name} was broken{link_clause}.", style=f"bold {RED}")
    printer.print_field("the rule", ALL_RULES.get(violation.name, ""))
    printer.print_field("what happened", violation.explanation)


def _print_counterexample(printer: Printer, plan: RunPlan, original: RunPlan) -> None:
    """Print the run of *plan*, which was shrunk from *original*: a diagram, or its Redis calls."""
    run = build_run(replace(plan, traced=not plan.has_redis_clients))
    violation = run.violation()
    assert violation is not None, "equal plans give equal runs"
    printer.print()
    bug = BUGS.get(plan.bug or "")
    shrunk = "" if plan is original else f", down from {_describe_size(original)}"
    printer.print(f"The smallest run found that shows it: {_describe_size(plan)}{shrunk}.", "bold")
    if bug is not None:
        printer.print_field("the bug", bug.summary)
        printer.print_field("its mistake", bug.mistake)
    printer.print_field("what happened", str(violation))
    for setting in plan.swarm.describe(plan.strategies):
        if setting.startswith("quorums: "):
            printer.print_field(*setting.split(": "))
    if steps := plan.step_schedule():
        printer.print_field(
            "operator's steps", ", ".join(f"{step.kind} at {step.at:.1f} s" for step in steps)
        )
    printer.print()
    if run.redis is None:
        cluster = run.cluster
        last_active_server = cluster.servers[cluster.acting]
        last_active_server.trace.record("violated", violation.traced)
        # Drawing is imported only now, so that a run without a violation starts sooner.
        from multipaxos.instruments.cli.simulate_diagram import draw_violation

        lines = draw_violation(cluster.trace.events, plan, violation, printer.diagram_width)
    else:
        lines = map(Text, run.redis.transcript(violation))
    for line in lines:
        printer.console.print(line)
    if plan.bug in BEGINNER_DEMOS:
        printer.print()
        printer.print("To see the harm that this bug does, in a short run:")
        printer.console.print(f"multipaxos bugs {plan.bug}")
    elif bug is not None and bug.shortest and violation.name != bug.shortest[-1].breaks:
        # The model checker has a counterexample in which this bug breaks a further invariant.
        printer.print()
        printer.print("This run ends at the first broken rule. To see the harm that follows:")
        printer.console.print(Text(bug.commands[0]))


def _describe_size(plan: RunPlan) -> str:
    faults = len(plan.fault_schedule())
    requests = len(plan.request_schedule())
    sizes = (
        pluralize(plan.servers, "server"),
        pluralize(faults, "fault"),
        pluralize(requests, "request"),
    )
    return f"{', '.join(sizes)}, {plan.seconds:g} s"


def print_repeat_command(printer: Printer, plan: RunPlan) -> None:
    """Print the command that repeats the run of *plan*, on one line to copy."""
    printer.print()
    printer.print("To repeat it:", "bold")
    printer.console.print(Text(plan.command_line()))


def shrink_and_print(printer: Printer, plan: RunPlan, violation: InvariantViolation) -> None:
    """Shrink the run, draw what is left as a diagram, and print how to repeat it."""
    from multipaxos.instruments.cli.progress import status_line

    smallest = plan
    reported_at = time.monotonic()

    def report_attempt(attempts: int, smaller: RunPlan) -> None:
        nonlocal smallest, reported_at
        smallest = smaller
        faults = pluralize(len(smaller.fault_schedule()), "fault")
        requests = pluralize(len(smaller.request_schedule()), "request")
        text = (
            f"shrinking the run: {attempts} of at most {ATTEMPTS_MAX} tries, "
            f"{faults} and {requests} left; Ctrl+C shows the smallest so far"
        )
        status.update(text)
        if (
            not status.console.is_terminal
            and time.monotonic() >= reported_at + PROGRESS_INTERVAL_SECONDS
        ):
            status.console.print(text, soft_wrap=True)
            reported_at = time.monotonic()

    try:
        # A run that names the requests to keep has been shrunk before.
        if plan.kept_requests is None:
            with status_line("shrinking the run") as status:
                shrinker = Shrinker(plan, violation.name, find_violation, on_attempt=report_attempt)
                smallest = shrinker.shrink()
    except KeyboardInterrupt:
        printer.print()
        printer.print("Shrinking was cut short, so a smaller run may show it too.", style=AMBER)
    _print_counterexample(printer, smallest, plan)
    request_numbers = tuple(request.number for request in smallest.request_schedule())
    print_repeat_command(printer, replace(smallest, kept_requests=request_numbers))


def find_violation(plan: RunPlan) -> InvariantViolation | None:
    """Run *plan* without tracing, and return its violation, if any."""
    return build_run(replace(plan, traced=False)).violation()
