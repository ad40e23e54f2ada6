"""Print the results of ``multipaxos simulate``: plans, totals, tables and violations."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from rich.text import Text

from multipaxos.instruments.cli.page import GAP, INDENT, Page, aligned
from multipaxos.instruments.cli.simulated_storage import real_run
from multipaxos.instruments.diagram import text_diagram
from multipaxos.instruments.invariants.names import RULES
from multipaxos.instruments.invariants.step_coverage import NEEDS
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.campaigns.campaign import CampaignPlan, Tally
from multipaxos.instruments.simulation.campaigns.search import Search
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RunResult
from multipaxos.instruments.simulation.statistics import MEANINGS, Sometimes, Statistics
from multipaxos.machines.register import Register
from multipaxos.trace.colours import AMBER, GREEN, RED
from multipaxos.trace.words.values import counted

DIAGRAM_LINES_MAX = 120
RARE = 0.1
"""A step is marked if less than this share of the runs that could take it did."""

HEADS = (
    ("", "", "", "", "", "parti-", "wasted", "simulated"),
    ("", "runs", "links", "messages", "crashes", "tions", "rounds", "time"),
)


# -- one run ---------------------------------------------------------------------------------------


def tell_plan(page: Page, plan: RunPlan) -> None:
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
    page.say()


def tell_result(page: Page, plan: RunPlan, result: RunResult, statistics: Statistics) -> None:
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


# -- a campaign ------------------------------------------------------------------------------------


def tell_tally(page: Page, tally: Tally) -> None:
    """Print the table of what was covered."""
    blank = [""] * len(HEADS[0])
    rows = [
        *HEADS,
        *(_cells(f"faults: {name}", sums) for name, sums in tally.by_level.items()),
        blank,
        *(_cells(name, sums) for name, sums in tally.by_combination.items()),
        blank,
        _cells("all", tally.total),
    ]
    for place, row in enumerate(aligned(rows, are_numbers=True)):
        gap = GAP if len(GAP.join(row)) <= page.width else " "
        is_bold = place < len(HEADS) or place == len(rows) - 1
        page.console.print(Text(gap.join(row).rstrip(), style="bold" if is_bold else ""))


def _cells(name: str, sums: Statistics) -> list[str]:
    return [
        name,
        f"{sums.runs:,}",
        f"{sums.links:,}",
        f"{sums.delivered:,}",
        f"{sums.crashes:,}",
        f"{sums.partitions:,}",
        f"{sums.wasted_rounds:,}",
        duration(sums.seconds),
    ]


def duration(seconds: float) -> str:
    """Return *seconds* in a unit that suits the length."""
    for unit, size in (("days", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * size:
            return f"{seconds / size:.1f} {unit}"
    return f"{seconds:.1f} s"


def tell_sometimes(page: Page, plan: CampaignPlan, total: Statistics) -> bool:
    """Print how often each notable event happened; return whether all required ones did."""
    page.say()
    page.say("It happened that", style="bold")
    width = max(len(f"{total.seen[each]:,}") for each in Sometimes)
    for each in Sometimes:
        count = total.seen[each]
        style = (RED if each in plan.demanded else AMBER) if count == 0 else ""
        line = Text.assemble(INDENT, (f"{count:>{width},} times", style), f"  {MEANINGS[each]}")
        page.console.print(line)
    missing = [each.value for each in plan.demanded if not total.seen[each]]
    if missing:
        page.say()
        page.say(
            f"This many runs should include {' and '.join(missing)}, but had none: the result "
            "says nothing about them.",
            style=f"bold {RED}",
        )
    return not missing


def tell_steps(page: Page, total: Statistics) -> None:
    """Print how many runs took each step of the specification, and how many I14 gave up on."""
    page.say()
    page.say("Runs that took a step of the specification, of those that could", style="bold")
    width = len(f"{total.runs:,}")
    for step in filter(total.could_take.get, NEEDS):
        took, could = total.took[step], total.could_take[step]
        counts = f"{took:>{width},} of {could:>{width},}", AMBER if took < RARE * could else ""
        page.console.print(Text.assemble(INDENT, counts, f"  {step}"))
    page.say(
        f"I14 stopped early in {total.stopped_early:,} of {counted(total.runs, 'run')}, "
        "where an old copy of a disk took part."
    )


def tell_situations(page: Page, search: Search) -> None:
    """Print how many runs reached each rare situation."""
    page.say()
    page.say("Runs that reached a rare situation, in which", style="bold")
    width = max(len(f"{count:,}") for count in search.counts.values())
    for situation, count in search.counts.items():
        line = Text.assemble(
            INDENT, (f"{count:>{width},}", "" if count else AMBER), f"  {situation}"
        )
        page.console.print(line)


def tell_speed(page: Page, total: Statistics, seconds: float) -> None:
    """Print the speed, the only result that depends on the machine."""
    if seconds > 0:
        page.say()
        page.say(
            f"{duration(total.seconds)} were simulated in {duration(seconds)}: "
            f"{total.seconds / seconds:,.0f} simulated seconds per second, "
            f"{total.delivered / seconds:,.0f} messages per second.",
        )


# -- a violation -----------------------------------------------------------------------------------


def tell_violation(page: Page, violation: InvariantViolation) -> None:
    """Print the broken invariant, its rule, and how it broke."""
    at = "" if violation.link is None else f" at link {violation.link}"
    page.say(f"{violation.name} was broken{at}.", style=f"bold {RED}")
    page.label("the rule", RULES.get(violation.name, ""))
    page.label("what happened", violation.explanation)


def tell_counterexample(page: Page, plan: RunPlan, original: RunPlan) -> None:
    """Print the run of *plan*, which was shrunk from *original*, as a diagram."""
    run = real_run(replace(plan, traced=True))
    violation = run.violation()
    assert violation is not None, "equal plans give equal runs"
    page.say()
    page.say(
        f"The smallest run found that shows it: {_size(plan)}, down from {_size(original)}.", "bold"
    )
    page.label("what happened", str(violation))
    if steps := plan.step_schedule():
        page.label("operator's steps", ", ".join(f"{s.kind} at {s.at:.1f} s" for s in steps))
    page.say()
    diagram = text_diagram(run.cluster.trace.events, width=page.diagram_width)
    for line in _shortened([*diagram.split("\n")]):
        page.console.print(line)


def _size(plan: RunPlan) -> str:
    faults, requests = len(plan.fault_schedule()), len(plan.request_schedule())
    sizes = counted(plan.servers, "server"), counted(faults, "fault"), counted(requests, "request")
    return f"{', '.join(sizes)}, {plan.seconds:g} s"


def _shortened(lines: Sequence[Text]) -> Iterator[Text]:
    """Yield *lines*; if there are too many, only the heading and the end, where it breaks."""
    if len(lines) <= DIAGRAM_LINES_MAX:
        yield from lines
        return
    yield lines[0]
    left_out = len(lines) - DIAGRAM_LINES_MAX
    yield Text(
        f"... {left_out} more lines: see them with --trace FILE and multipaxos diagram", style="dim"
    )
    yield from lines[-DIAGRAM_LINES_MAX + 1 :]


def tell_command(page: Page, plan: RunPlan) -> None:
    """Print the command that repeats the run of *plan*, on one line to copy."""
    page.say()
    page.say("To repeat it:", "bold")
    page.console.print(Text(plan.command_line()))
