"""``multipaxos simulate --runs``: run a campaign, and report on it."""

import time
from collections.abc import Generator
from contextlib import ExitStack, closing
from functools import partial
from itertools import islice
from random import Random

from rich.progress import BarColumn, MofNCompleteColumn, TimeRemainingColumn
from rich.text import Text

from multipaxos.cli.framework.entry_point import (
    EXIT_FAILED,
    EXIT_INTERRUPTED,
    BadInputError,
    CliFailureError,
)
from multipaxos.cli.framework.output import table
from multipaxos.errors import as_sentence
from multipaxos.instruments.cli.campaign_folder import CampaignFolder
from multipaxos.instruments.cli.printer import Printer
from multipaxos.instruments.cli.progress import progress_bar
from multipaxos.instruments.cli.simulate_run import (
    print_disk_rollbacks,
    print_machine_error,
    print_repeat_command,
    print_untested_commands,
    print_violation,
    shrink_and_print,
)
from multipaxos.instruments.cli.simulated_storage import disk_factory, make_messenger
from multipaxos.instruments.invariants.step_coverage import SPEC_STEP_PREREQUISITES
from multipaxos.instruments.simulation.campaigns.campaign import (
    CampaignPlan,
    CampaignRun,
    CampaignTotals,
    RunReport,
    execute_run,
    in_run_order,
)
from multipaxos.instruments.simulation.campaigns.dask_cluster import (
    DaskClusterError,
    run_on_dask,
)
from multipaxos.instruments.simulation.campaigns.guided_search import GuidedSearch
from multipaxos.instruments.simulation.campaigns.workers import WorkerLostError, WorkerPool
from multipaxos.instruments.simulation.statistics import (
    EVENT_DESCRIPTIONS,
    CoverageEvent,
    Statistics,
)
from multipaxos.trace.colours import AMBER, GREEN, RED
from multipaxos.trace.descriptions.values import pluralize
from multipaxos.units import format_duration

IN_PROCESS_RUNS = 5
"""With an injected bug, the number of runs to try before worker processes are started."""

RARE_FRACTION = 0.1
"""A specification step is highlighted if less than this fraction of the eligible runs took it."""
TABLE_HEADERS = (
    ("", "", "", "", "", "parti-", "wasted", "simulated"),
    ("", "runs", "links", "messages", "crashes", "tions", "rounds", "time"),
)

worker_task = partial(execute_run, disk_factory_for=disk_factory, messengers=make_messenger)


def simulate_many(
    printer: Printer,
    plan: CampaignPlan,
    *,
    jobs: int,
    dask: str | None,
    folder: CampaignFolder | None,
) -> int:
    """
    Execute the runs of *plan*, print the result, and return the exit code.

    With a *folder*, resume after the runs in it, and continue after failed runs.
    """
    base_plan = plan.pattern  # The template for each run's plan.
    runs = pluralize(plan.runs, "run")
    printer.print(f"campaign of seed {plan.seed}: {runs}", style="bold")
    if folder is not None:
        folder.begin(plan)
        printer.print(f"{folder.progress.done:,} of them are already done in {folder.folder}")
    printer.print()
    started_at = time.monotonic()
    # The search steers later runs toward rare states, as a coverage-guided fuzzer does.
    search = GuidedSearch() if folder is None else folder.search
    totals, failed, interrupted = _run_all(
        printer, plan, search, jobs=jobs, dask=dask, folder=folder
    )
    seconds = time.monotonic() - started_at
    print_machine_error(printer, totals.machine_error)
    if failed is not None:
        return _print_failure(printer, totals, failed, seconds)
    _print_totals(printer, totals)
    is_covered = True
    if not interrupted and folder is None:
        is_covered = _print_event_coverage(printer, plan, totals.total)
    print_disk_rollbacks(printer, totals.total)
    _print_spec_coverage(printer, totals.total)
    _print_rare_states(printer, search)
    _print_speed(printer, totals.total, seconds)
    printer.print()
    if folder is not None:
        _print_saved_progress(printer, folder, plan, interrupted=interrupted)
    elif interrupted:
        so_far = f"{totals.total.runs:,} of {runs}"
        printer.print(
            f"Interrupted after {so_far}: no invariant broke so far.", style=f"bold {AMBER}"
        )
    elif base_plan.bug is not None:
        printer.print(
            f"The bug {base_plan.bug} broke no invariant in {runs}.", style=f"bold {AMBER}"
        )
    else:
        colour = GREEN if is_covered else AMBER
        printer.print(f"No invariant broke in {runs}.", style=f"bold {colour}")
    _print_undecided(printer, totals)
    # The workers do not report their commands, so generate a sample as large as a few runs.
    generate_command = base_plan.commands(Random(plan.seed)).generate
    sample = (generate_command(number, is_read=number % 3 == 0) for number in range(2000))
    print_untested_commands(printer, base_plan, sample)
    if interrupted:
        return EXIT_INTERRUPTED
    has_failures = folder is not None and folder.progress.found
    if has_failures or not is_covered:
        return EXIT_FAILED
    return 0


def _print_undecided(printer: Printer, totals: CampaignTotals) -> None:
    if totals.inconclusive_runs:
        runs = pluralize(totals.inconclusive_runs, "run")
        printer.print(
            f"Whether I11 Linearizable holds is unknown in {runs}: the search for an order gave "
            "up.",
            style=AMBER,
        )


def _print_saved_progress(
    printer: Printer, folder: CampaignFolder, plan: CampaignPlan, *, interrupted: bool
) -> None:
    """Print the campaign's progress, and where to find the commands that repeat failed runs."""
    runs = f"{folder.progress.done:,} of {plan.runs:,} runs"
    if interrupted:
        printer.print(
            f"Interrupted after {runs}: repeat the command to resume.", style=f"bold {AMBER}"
        )
    if folder.progress.found:
        printer.print(
            f"{folder.progress.found:,} of {folder.progress.done:,} runs failed.",
            style=f"bold {RED}",
        )
        printer.print(
            f"Each has a file in {folder.folder}, which begins with the command that repeats it."
        )
    else:
        printer.print(f"No invariant broke in {runs}.", style=f"bold {GREEN}")


def _run_all(
    printer: Printer,
    plan: CampaignPlan,
    search: GuidedSearch,
    *,
    jobs: int,
    dask: str | None,
    folder: CampaignFolder | None,
) -> tuple[CampaignTotals, RunReport | None, bool]:
    """Run to the end, a failure or Ctrl+C; return ``(totals, failure, interrupted)``."""
    totals = CampaignTotals()
    first_run = 0 if folder is None else folder.progress.done
    bar = progress_bar(BarColumn(bar_width=None), MofNCompleteColumn(), TimeRemainingColumn())
    task = bar.add_task("runs", total=plan.runs, completed=first_run, speed="")
    started_at = time.monotonic()
    try:
        with (
            closing(_generate_reports(plan, search, first_run, jobs=jobs, dask=dask)) as reports,
            bar,
        ):
            for report in in_run_order(reports, first_run):
                totals.add(report)
                search.record_run(
                    report.run.number,
                    report.run.plan,
                    report.rare_states,
                    messages=report.statistics.delivered,
                )
                speed = totals.total.seconds / max(1e-3, time.monotonic() - started_at)
                bar.update(task, advance=1, speed=f"{speed:,.0f} s/s")
                if folder is not None:
                    folder.record_run(report)
                elif report.failed:
                    return totals, report, False
    except KeyboardInterrupt:
        return totals, None, True
    except DaskClusterError as error:
        raise BadInputError(as_sentence(error)) from error
    except WorkerLostError as error:
        _print_totals(printer, totals)
        printer.print()
        raise CliFailureError(as_sentence(error)) from error
    return totals, None, False


def _generate_reports(
    plan: CampaignPlan, search: GuidedSearch, first_run: int, *, jobs: int, dask: str | None
) -> Generator[RunReport, None, None]:
    """Yield the reports of all runs from number *first_run* on, as they finish."""
    # A generation is a batch of runs, planned from the results of the earlier batches.
    generations = plan.generations(search, first_run)
    if dask is not None:
        yield from run_on_dask(dask, worker_task, generations)
        return
    if jobs == 1:
        in_process_runs = plan.runs
    elif plan.pattern.bug is not None:
        # Most bugs show in the first few runs, before other processes could start.
        in_process_runs = IN_PROCESS_RUNS
    else:
        in_process_runs = 0
    worker_runs = plan.runs - first_run - in_process_runs
    with ExitStack() as stack:
        workers: WorkerPool[CampaignRun, RunReport] | None = None
        for runs in generations:
            yield from map(worker_task, islice(runs, in_process_runs))
            if worker_runs > 0:
                if workers is None:
                    workers = WorkerPool(worker_task, min(jobs, worker_runs))
                    stack.callback(workers.close)
                yield from workers.map_unordered(runs)


def _print_failure(
    printer: Printer, totals: CampaignTotals, failed: RunReport, seconds: float
) -> int:
    run = failed.run
    if run.plan.bug is None:
        # A search for a known bug needs no statistics.
        _print_totals(printer, totals)
        _print_speed(printer, totals.total, seconds)
        printer.print()
    printer.print(f"Run {run.number + 1}, with seed {run.plan.seed}, failed.", style=f"bold {RED}")
    if failed.violation is not None:
        print_violation(printer, failed.violation)
        shrink_and_print(printer, run.plan, failed.violation)
    else:
        assert failed.exception_traceback is not None
        printer.print("It ended with an error in the program:")
        printer.console.print(failed.exception_traceback.rstrip())
        print_repeat_command(printer, run.plan)
    return EXIT_FAILED


# -- statistics ------------------------------------------------------------------------------------


def _print_totals(printer: Printer, totals: CampaignTotals) -> None:
    """Print the table of what was covered."""
    blank = [""] * len(TABLE_HEADERS[0])
    rows = [
        *TABLE_HEADERS,
        *(
            _table_row(f"faults: {name}", statistics)
            for name, statistics in totals.by_level.items()
        ),
        blank,
        # One row for each combination of protocol features.
        *(_table_row(name, statistics) for name, statistics in totals.by_combination.items()),
        blank,
        _table_row("all", totals.total),
    ]
    lines = table(rows, numeric_columns=range(1, len(blank)))
    if max(map(len, lines)) > printer.width:
        lines = table(rows, numeric_columns=range(1, len(blank)), gap=" ")
    for index, line in enumerate(lines):
        is_bold = index < len(TABLE_HEADERS) or line is lines[-1]
        style = "bold" if is_bold else ""
        printer.console.print(line, style=style)


def _table_row(name: str, statistics: Statistics) -> list[str]:
    return [
        name,
        f"{statistics.runs:,}",
        f"{statistics.links:,}",
        f"{statistics.delivered:,}",
        f"{statistics.crashes:,}",
        f"{statistics.partitions:,}",
        f"{statistics.wasted_rounds:,}",
        format_duration(statistics.seconds),
    ]


def _print_event_coverage(printer: Printer, plan: CampaignPlan, total: Statistics) -> bool:
    """Print the count of each coverage event. Return whether all required events occurred."""
    rows = []
    for event in CoverageEvent:
        count = total.event_counts[event]
        style = ""
        if not count:
            style = RED if event in plan.required_events else AMBER
        rows.append((Text(f"{count:,} times", style), EVENT_DESCRIPTIONS[event]))
    printer.print_counts("It happened that", rows)
    missing = [event.value for event in plan.required_events if not total.event_counts[event]]
    if missing:
        printer.print()
        printer.print(
            f"This many runs should include {' and '.join(missing)}, but had none: the result "
            "says nothing about them.",
            style=f"bold {RED}",
        )
    return not missing


def _print_spec_coverage(printer: Printer, total: Statistics) -> None:
    """
    Print how many runs took each step of the formal specification.

    Also print in how many runs a disk rollback ended the refinement check (invariant I14).
    """
    rows = []
    width = len(f"{total.runs:,}")
    for step in filter(total.possible_spec_steps.get, SPEC_STEP_PREREQUISITES):
        covered_runs = total.taken_spec_steps[step]
        eligible_runs = total.possible_spec_steps[step]
        style = AMBER if covered_runs < RARE_FRACTION * eligible_runs else ""
        rows.append((Text(f"{covered_runs:>{width},} of {eligible_runs:>{width},}", style), step))
    printer.print_counts("Runs that took a step of the specification, of those that could", rows)
    printer.print(
        f"I14 stopped early in {total.incomplete_spec_checks:,} of {pluralize(total.runs, 'run')}, "
        "where an old copy of a disk took part."
    )


def _print_rare_states(printer: Printer, search: GuidedSearch) -> None:
    """Print how many runs reached each rare state."""
    rows = []
    for description, count in search.counts.items():
        style = "" if count else AMBER
        rows.append((Text(f"{count:,}", style), description))
    printer.print_counts("Runs that reached a rare situation, in which", rows)


def _print_speed(printer: Printer, total: Statistics, seconds: float) -> None:
    """Print the speed, the only result that depends on the machine."""
    if seconds > 0:
        printer.print()
        printer.print(
            f"{format_duration(total.seconds)} were simulated in {format_duration(seconds)}: "
            f"{total.seconds / seconds:,.0f} simulated seconds per second, "
            f"{total.delivered / seconds:,.0f} messages per second.",
        )
