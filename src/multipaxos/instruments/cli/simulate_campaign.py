"""Run a campaign of simulated runs, with its progress and its result."""

import time
from collections.abc import Generator
from contextlib import ExitStack, closing
from functools import partial
from itertools import islice
from random import Random

from rich.progress import BarColumn, MofNCompleteColumn, TimeRemainingColumn
from rich.text import Text

from multipaxos.cli.entry import EXIT_FAILED, EXIT_INTERRUPTED, BadInputError, FailedError, sentence
from multipaxos.cli.output import table
from multipaxos.instruments.cli.campaign_folder import CampaignFolder
from multipaxos.instruments.cli.page import Page
from multipaxos.instruments.cli.progress import progress_bar
from multipaxos.instruments.cli.simulate_run import (
    tell_command,
    tell_machine_error,
    tell_old_copies,
    tell_smallest,
    tell_untried,
    tell_violation,
)
from multipaxos.instruments.cli.simulated_storage import disks_of, messenger_of
from multipaxos.instruments.invariants.step_coverage import NEEDS
from multipaxos.instruments.simulation.campaigns.campaign import (
    CampaignPlan,
    CampaignRun,
    RunReport,
    Tally,
    in_order,
    play,
)
from multipaxos.instruments.simulation.campaigns.dask_cluster import (
    ClusterError,
    reports_of_cluster,
)
from multipaxos.instruments.simulation.campaigns.search import Search
from multipaxos.instruments.simulation.campaigns.workers import WorkerLostError, Workers
from multipaxos.instruments.simulation.statistics import MEANINGS, Sometimes, Statistics
from multipaxos.trace.colours import AMBER, GREEN, RED
from multipaxos.trace.words.values import counted

RUNS_ALONE = 5
"""Runs with a bug that this process tries before it starts others."""

RARE = 0.1
"""A step is marked if less than this share of the runs that could take it did."""
HEADS = (
    ("", "", "", "", "", "parti-", "wasted", "simulated"),
    ("", "runs", "links", "messages", "crashes", "tions", "rounds", "time"),
)

work = partial(play, disks_of=disks_of, messengers=messenger_of)
"""What every process does with a run."""


def simulate_many(
    page: Page, plan: CampaignPlan, *, jobs: int, dask: str | None, folder: CampaignFolder | None
) -> int:
    """
    Play the runs of *plan*, print the result, and return the exit code.

    With a *folder*, resume after the runs in it, and continue after failed runs.
    """
    runs = counted(plan.runs, "run")
    page.say(f"campaign of seed {plan.seed}: {runs}", style="bold")
    if folder is not None:
        folder.begin(plan)
        page.say(f"{folder.progress.done:,} of them are already done in {folder.folder}")
    page.say()
    began = time.monotonic()
    search = Search() if folder is None else folder.search
    tally, failed, interrupted = _play_all(page, plan, search, jobs=jobs, dask=dask, folder=folder)
    seconds = time.monotonic() - began
    tell_machine_error(page, tally.machine_error)
    if failed is not None:
        return _tell_failure(page, tally, failed, seconds)
    _tell_tally(page, tally)
    has_all = interrupted or folder is not None or _tell_sometimes(page, plan, tally.total)
    tell_old_copies(page, tally.total)
    _tell_steps(page, tally.total)
    _tell_situations(page, search)
    _tell_speed(page, tally.total, seconds)
    page.say()
    if folder is not None:
        _tell_folder(page, folder, plan, interrupted=interrupted)
    elif interrupted:
        so_far = f"{tally.total.runs:,} of {runs}"
        page.say(f"Interrupted after {so_far}: no invariant broke so far.", style=f"bold {AMBER}")
    elif plan.pattern.bug is not None:
        page.say(f"The bug {plan.pattern.bug} broke no invariant in {runs}.", style=f"bold {AMBER}")
    else:
        page.say(f"No invariant broke in {runs}.", style=f"bold {GREEN if has_all else AMBER}")
    _tell_undecided(page, tally)
    # The runs are played elsewhere, so draw as many commands as a few of them have.
    draw = plan.pattern.commands(Random(plan.seed)).draw
    tell_untried(page, plan.pattern, (draw(n, is_read=n % 3 == 0) for n in range(2000)))
    if interrupted:
        return EXIT_INTERRUPTED
    return EXIT_FAILED if not has_all or (folder is not None and folder.progress.found) else 0


def _tell_undecided(page: Page, tally: Tally) -> None:
    if tally.undecided:
        runs = counted(tally.undecided, "run")
        page.say(
            f"Whether I11 Linearizable holds is unknown in {runs}: the search for an order gave "
            "up.",
            style=AMBER,
        )


def _tell_folder(
    page: Page, folder: CampaignFolder, plan: CampaignPlan, *, interrupted: bool
) -> None:
    """Print the campaign's progress, and where to find the commands that repeat failed runs."""
    runs = f"{folder.progress.done:,} of {plan.runs:,} runs"
    if interrupted:
        page.say(f"Interrupted after {runs}: repeat the command to resume.", style=f"bold {AMBER}")
    if folder.progress.found:
        page.say(
            f"{folder.progress.found:,} of {folder.progress.done:,} runs failed.",
            style=f"bold {RED}",
        )
        page.say(
            f"Each has a file in {folder.folder}, which begins with the command that repeats it."
        )
    else:
        page.say(f"No invariant broke in {runs}.", style=f"bold {GREEN}")


def _play_all(
    page: Page,
    plan: CampaignPlan,
    search: Search,
    *,
    jobs: int,
    dask: str | None,
    folder: CampaignFolder | None,
) -> tuple[Tally, RunReport | None, bool]:
    """Run to the end, a failure or Ctrl+C; return ``(totals, failure, interrupted)``."""
    tally = Tally()
    first = 0 if folder is None else folder.progress.done
    bar = progress_bar(BarColumn(bar_width=None), MofNCompleteColumn(), TimeRemainingColumn())
    task, began = bar.add_task("runs", total=plan.runs, completed=first, speed=""), time.monotonic()
    try:
        with closing(_reports(plan, search, first, jobs=jobs, dask=dask)) as reports, bar:
            for report in in_order(reports, first):
                tally.add(report)
                search.note(
                    report.run.number,
                    report.run.plan,
                    report.situations,
                    messages=report.statistics.delivered,
                )
                speed = tally.total.seconds / max(1e-3, time.monotonic() - began)
                bar.update(task, advance=1, speed=f"{speed:,.0f} s/s")
                if folder is not None:
                    folder.note(report)
                elif report.failed:
                    return tally, report, False
    except KeyboardInterrupt:
        return tally, None, True
    except ClusterError as error:
        raise BadInputError(sentence(error)) from error
    except WorkerLostError as error:
        _tell_tally(page, tally)
        page.say()
        raise FailedError(sentence(error)) from error
    return tally, None, False


def _reports(
    plan: CampaignPlan, search: Search, first: int, *, jobs: int, dask: str | None
) -> Generator[RunReport, None, None]:
    """Yield the reports of all runs from number *first* on, as they finish."""
    generations = plan.generations(search, first)
    if dask is not None:
        yield from reports_of_cluster(dask, work, generations)
        return
    # Most bugs show in the first few runs, before other processes could start.
    alone = plan.runs if jobs == 1 else RUNS_ALONE if plan.pattern.bug is not None else 0
    with ExitStack() as stack:
        workers: Workers[CampaignRun, RunReport] | None = None
        for runs in generations:
            yield from map(work, islice(runs, alone))
            if alone < plan.runs - first:
                if workers is None:
                    workers = Workers(work, min(jobs, plan.runs - first - alone))
                    stack.callback(workers.close)
                yield from workers.reports(runs)


def _tell_failure(page: Page, tally: Tally, failed: RunReport, seconds: float) -> int:
    run = failed.run
    if run.plan.bug is None:
        # A search for a known bug needs no statistics.
        _tell_tally(page, tally)
        _tell_speed(page, tally.total, seconds)
        page.say()
    page.say(f"Run {run.number + 1}, with seed {run.plan.seed}, failed.", style=f"bold {RED}")
    if failed.violation is not None:
        tell_violation(page, failed.violation)
        tell_smallest(page, run.plan, failed.violation)
    else:
        assert failed.fault is not None
        page.say("It ended with an error in the program:")
        page.console.print(failed.fault.rstrip())
        tell_command(page, run.plan)
    return EXIT_FAILED


# -- statistics ------------------------------------------------------------------------------------


def _tell_tally(page: Page, tally: Tally) -> None:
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
    lines = table(rows, numbers=range(1, len(blank)))
    if max(map(len, lines)) > page.width:
        lines = table(rows, numbers=range(1, len(blank)), gap=" ")
    for place, line in enumerate(lines):
        page.console.print(line, style="bold" if place < len(HEADS) or line is lines[-1] else "")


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


def _tell_sometimes(page: Page, plan: CampaignPlan, total: Statistics) -> bool:
    """Print how often each notable event happened; return whether all required ones did."""
    rows = []
    for each in Sometimes:
        style = "" if total.seen[each] else RED if each in plan.demanded else AMBER
        rows.append((Text(f"{total.seen[each]:,} times", style), MEANINGS[each]))
    page.counts("It happened that", rows)
    missing = [each.value for each in plan.demanded if not total.seen[each]]
    if missing:
        page.say()
        page.say(
            f"This many runs should include {' and '.join(missing)}, but had none: the result "
            "says nothing about them.",
            style=f"bold {RED}",
        )
    return not missing


def _tell_steps(page: Page, total: Statistics) -> None:
    """Print how many runs took each step of the specification, and how many I14 gave up on."""
    rows, width = [], len(f"{total.runs:,}")
    for step in filter(total.could_take.get, NEEDS):
        took, could = total.took[step], total.could_take[step]
        style = AMBER if took < RARE * could else ""
        rows.append((Text(f"{took:>{width},} of {could:>{width},}", style), step))
    page.counts("Runs that took a step of the specification, of those that could", rows)
    page.say(
        f"I14 stopped early in {total.stopped_early:,} of {counted(total.runs, 'run')}, "
        "where an old copy of a disk took part."
    )


def _tell_situations(page: Page, search: Search) -> None:
    """Print how many runs reached each rare situation."""
    rows = [(Text(f"{n:,}", "" if n else AMBER), what) for what, n in search.counts.items()]
    page.counts("Runs that reached a rare situation, in which", rows)


def _tell_speed(page: Page, total: Statistics, seconds: float) -> None:
    """Print the speed, the only result that depends on the machine."""
    if seconds > 0:
        page.say()
        page.say(
            f"{duration(total.seconds)} were simulated in {duration(seconds)}: "
            f"{total.seconds / seconds:,.0f} simulated seconds per second, "
            f"{total.delivered / seconds:,.0f} messages per second.",
        )
