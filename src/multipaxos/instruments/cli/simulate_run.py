"""Run one simulation, and print its plan and its result, or the smallest run that fails."""

import gc
import time
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from subprocess import CalledProcessError

from rich.text import Text

from multipaxos.cli.entry import EXIT_FAILED, writing
from multipaxos.instruments.bugs import BUGS
from multipaxos.instruments.bugs.beginners import FOR_BEGINNERS
from multipaxos.instruments.cli.options import check_replaceable
from multipaxos.instruments.cli.page import Page
from multipaxos.instruments.cli.simulated_storage import real_run
from multipaxos.instruments.invariants.names import (
    ALL_RULES,
)
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.campaigns.shrink import ATTEMPTS_MAX, Shrinking
from multipaxos.instruments.simulation.garbage import collecting_seldom
from multipaxos.instruments.simulation.hash_seeds import HASH_SEEDS, first_difference
from multipaxos.instruments.simulation.nemesis.focus import FOCUSES
from multipaxos.instruments.simulation.plan import RunPlan, render_numbers
from multipaxos.instruments.simulation.random_run import RunResult
from multipaxos.instruments.simulation.statistics import Counting, Sometimes, Statistics
from multipaxos.instruments.simulation.workloads.commands import untried
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Command
from multipaxos.trace import write_trace
from multipaxos.trace.colours import AMBER, GREEN, RED
from multipaxos.trace.words.values import counted

SILENT_SECONDS = 10.0
"""Without a terminal, a search for a smaller run reports this often."""
NO_REDIS_CLIENTS = (
    "This run has ordinary clients. Redis clients need --state-machine dictionary, fixed members, "
    "and with a master the strategies forwarding and detours."
)


def simulate_one(page: Page, plan: RunPlan, trace: Path | None) -> int:
    """Run *plan*, print the result, and return the exit code."""
    if trace is not None:
        check_replaceable(trace, "the trace of a simulation", b'"engine": "simulation"')
    _tell_plan(page, plan)
    counting = Counting()
    run = real_run(replace(plan, traced=trace is not None), observers=(counting,))
    with collecting_seldom():
        violation, result = run.violation(), run.result()
        gc.freeze()  # The run stays until the program ends, so no collection needs to scan it.
    if trace is not None:
        with writing(trace):
            write_trace(trace, run.cluster.trace.events)
    tell_machine_error(page, run.machine_error)
    if violation is not None:
        tell_violation(page, violation)
        tell_smallest(page, plan, violation)
        return EXIT_FAILED
    _tell_result(page, plan, result, counting.result(run.cluster.invariants.chosen, result))
    tell_untried(page, plan, (request.command for request in run.requests))
    if run.redis is not None:
        page.label("Redis clients", run.redis.summary())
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


def _tell_plan(page: Page, plan: RunPlan) -> None:
    """Print the plan of a run, and the random faults in it."""
    words = [counted(plan.servers, "server"), "with masters" if plan.master else "without masters"]
    words += [f"with {name}" for name in plan.extra]
    words += [f"without {name}" for name in plan.without]
    words += [] if plan.state == Register.kind else [f"state: {plan.state}"]
    words += [f"bug {plan.bug}"] if plan.bug is not None else []
    words += [f"focus on {plan.focus}"] if plan.focus is not None else []
    words += ["with an operator"] if plan.operations else []
    words.append(f"faults: {plan.faults}")
    page.say(f"seed {plan.seed}: {', '.join(words)}", style="bold")
    for line in (*plan.fault_plan().describe(), *plan.swarm.describe(plan.strategies)):
        label, _, text = line.partition(": ")
        page.label(label, text)
    if plan.focus and FOCUSES[plan.focus].has_redis_clients and not plan.has_redis_clients:
        page.say(NO_REDIS_CLIENTS, style=AMBER)
    drawn = (request.number for request in plan.request_schedule()) if plan.kept_requests else ()
    if unknown := sorted({*(plan.kept_requests or ())}.difference(drawn)):
        page.say(f"This run has no request {render_numbers(unknown)} to keep.", style=AMBER)
    page.say()


def _tell_result(page: Page, plan: RunPlan, result: RunResult, statistics: Statistics) -> None:
    """Print the result of a run that broke no invariant."""
    answered = (
        "every request was answered"
        if plan.demands_progress
        else "answers were not required, because the strategies that ensure them are left out"
    )
    if result.harm:
        page.say(f"An old copy of a disk got past the alarm. {result.harm}", style=f"bold {AMBER}")
    else:
        page.say(
            f"No invariant broke in {plan.seconds:g} s with faults and "
            f"{result.peace_seconds:.1f} s without; {answered}.",
            style=f"bold {GREEN}",
        )
    page.label(
        "requests",
        f"{result.requests}: {result.answered} answered, {result.refused} refused, "
        f"{result.unknown} abandoned by their clients",
    )
    page.label("links", f"{statistics.links}")
    page.label(
        "messages",
        f"{statistics.delivered:,} delivered of {statistics.sent:,} sent; {statistics.dropped:,} "
        f"lost, {statistics.duplicated:,} duplicated",
    )
    page.label("rounds", f"{statistics.rounds}, {statistics.wasted_rounds} of them wasted")
    happened = ", ".join(f"{kind} {count}" for kind, count in result.happened.items())
    page.label("faults", happened or "none")
    if plan.operations:
        taken = ", ".join(f"{kind} {count}" for kind, count in result.steps_taken.items())
        page.label("operator's steps", taken or "none")
    seen = [f"{statistics.seen[each]} {each}" for each in Sometimes]
    page.label("seen", ", ".join(seen))
    tell_old_copies(page, statistics)


def tell_untried(page: Page, plan: RunPlan, commands: Iterable[Command]) -> None:
    """Name the commands of a user's state machine that *commands* do not test."""
    if plan.machine.is_built_in:
        return
    lacks = ("was never sent", "only fails with the arguments drawn")
    for names, lack in zip(untried(plan.machine, commands), lacks, strict=True):
        if names:
            page.say(
                f"Not tested: {', '.join(names)}. {'Each' if names[1:] else 'It'} {lack}. List "
                "valid commands in the class's `examples`, as tuples of strings.",
                style=f"bold {AMBER}",
            )
    if plan.machine.version > 1:
        page.say("Not tested: `upgraded`. Call it on real states in your own tests.", style=AMBER)


def compare_processes(page: Page, plan: RunPlan) -> int:
    """Check that a user's state machine does the same in every process; return the exit code."""
    if plan.machine.is_built_in:
        return 0
    try:
        found = first_difference(plan.state, plan.seed)
    except CalledProcessError as error:
        page.say("The state machine could not be run in another process:", style=f"bold {RED}")
        page.console.print(Text(error.stderr.decode(errors="replace")), soft_wrap=True)
        return EXIT_FAILED
    if found is None:
        page.label("hash seeds", f"the machine does the same under {len(HASH_SEEDS)} of them")
        return 0
    page.say()
    page.say("But real servers would disagree: processes differ.", style=f"bold {RED}")
    page.label("command", " ".join(found.command) or "none yet, in `initial`")
    values = (f"{getattr(one, found.aspect)!r:.200}" for one in found.observations)
    page.label(found.aspect, "it differs" if found.aspect == "state" else " or ".join(values))
    page.say(
        "The order of a Map or a set differs from process to process, and so does hash(). Go "
        "through sorted(state), or use min(), and use no clock and no randomness."
    )
    return EXIT_FAILED


def tell_machine_error(page: Page, traceback: str | None) -> None:
    """Print the first error of a user's state machine. It fails a command, but no invariant."""
    if traceback is not None:
        page.console.print(Text(f"At least once, {traceback}\n", style=AMBER), soft_wrap=True)


def tell_old_copies(page: Page, sums: Statistics) -> None:
    """Print the share that the alarm caught, if any were put back."""
    caught = sums.copies_in_time + sums.copies_late
    if copies := caught + sums.copies_missed:
        page.label(
            "old copies",
            f"{caught:,} of {copies:,} caught ({caught / copies:.0%}), {sums.copies_in_time:,} of "
            f"them before the protocol started; runs that ended at a forgotten vote: {sums.harmed}",
        )


# -- a violation -----------------------------------------------------------------------------------


def tell_violation(page: Page, violation: InvariantViolation) -> None:
    """Print the broken invariant, its rule, and how it broke."""
    at = "" if violation.link is None else f" at link {violation.link}"
    page.say(f"{violation.name} was broken{at}.", style=f"bold {RED}")
    page.label("the rule", ALL_RULES.get(violation.name, ""))
    page.label("what happened", violation.explanation)


def _tell_counterexample(page: Page, plan: RunPlan, original: RunPlan) -> None:
    """Print the run of *plan*, which was shrunk from *original*: a diagram, or its Redis calls."""
    run = real_run(replace(plan, traced=not plan.has_redis_clients))
    violation = run.violation()
    assert violation is not None, "equal plans give equal runs"
    page.say()
    bug = BUGS.get(plan.bug or "")
    shrunk = "" if plan is original else f", down from {_size(original)}"
    page.say(f"The smallest run found that shows it: {_size(plan)}{shrunk}.", "bold")
    if bug is not None:
        page.label("the bug", bug.summary)
        page.label("its mistake", bug.mistake)
    page.label("what happened", str(violation))
    for setting in plan.swarm.describe(plan.strategies):
        if setting.startswith("quorums: "):
            page.label(*setting.split(": "))
    if steps := plan.step_schedule():
        page.label("operator's steps", ", ".join(f"{s.kind} at {s.at:.1f} s" for s in steps))
    page.say()
    if run.redis is None:
        cluster = run.cluster
        cluster.servers[cluster.acting].trace.record("violated", violation.traced)
        # Drawing is imported only now, so that a run without a violation starts sooner.
        from multipaxos.instruments.cli.simulate_diagram import diagram_of

        lines = diagram_of(cluster.trace.events, plan, violation, page.diagram_width)
    else:
        lines = map(Text, run.redis.transcript(violation))
    for line in lines:
        page.console.print(line)
    if plan.bug in FOR_BEGINNERS:
        page.say()
        page.say("To see the harm that this bug does, in a short run:")
        page.console.print(f"multipaxos bugs {plan.bug}")
    elif bug is not None and bug.shortest and violation.name != bug.shortest[-1].breaks:
        page.say()
        page.say("This run ends at the first broken rule. To see the harm that follows:")
        page.console.print(Text(bug.commands[0]))


def _size(plan: RunPlan) -> str:
    faults, requests = len(plan.fault_schedule()), len(plan.request_schedule())
    sizes = counted(plan.servers, "server"), counted(faults, "fault"), counted(requests, "request")
    return f"{', '.join(sizes)}, {plan.seconds:g} s"


def tell_command(page: Page, plan: RunPlan) -> None:
    """Print the command that repeats the run of *plan*, on one line to copy."""
    page.say()
    page.say("To repeat it:", "bold")
    page.console.print(Text(plan.command_line()))


def tell_smallest(page: Page, plan: RunPlan, violation: InvariantViolation) -> None:
    """Shrink the run, draw what is left as a diagram, and print how to repeat it."""
    from multipaxos.instruments.cli.progress import status_line

    smallest, told_at = plan, time.monotonic()

    def tell_attempt(attempts: int, smaller: RunPlan) -> None:
        nonlocal smallest, told_at
        smallest = smaller
        faults = counted(len(smaller.fault_schedule()), "fault")
        requests = counted(len(smaller.request_schedule()), "request")
        text = (
            f"shrinking the run: {attempts} of at most {ATTEMPTS_MAX} tries, "
            f"{faults} and {requests} left; Ctrl+C shows the smallest so far"
        )
        status.update(text)
        if not status.console.is_terminal and time.monotonic() >= told_at + SILENT_SECONDS:
            status.console.print(text, soft_wrap=True)
            told_at = time.monotonic()

    try:
        # A run that names the requests to keep has been shrunk before.
        if plan.kept_requests is None:
            with status_line("shrinking the run") as status:
                shrinking = Shrinking(plan, violation.name, play_plan, on_attempt=tell_attempt)
                smallest = shrinking.smallest()
    except KeyboardInterrupt:
        page.say()
        page.say("Shrinking was cut short, so a smaller run may show it too.", style=AMBER)
    _tell_counterexample(page, smallest, plan)
    kept = tuple(request.number for request in smallest.request_schedule())
    tell_command(page, replace(smallest, kept_requests=kept))


def play_plan(plan: RunPlan) -> InvariantViolation | None:
    """Play *plan* on its own kind of disks; return the violation, if any."""
    return real_run(replace(plan, traced=False)).violation()
