"""``multipaxos schedules``: show when each cron-like job is due, and how its last run ended."""

from collections.abc import Iterator, Sequence
from dataclasses import asdict

import click

from multipaxos.cli.cluster_access.printing import print_result
from multipaxos.cli.cluster_access.requests import connect_for_request
from multipaxos.cli.cluster_access.targets import ClientCommand, TargetServers, client_options
from multipaxos.cli.framework.entry_point import EXIT_FAILED
from multipaxos.cli.framework.output import format_local_time, table_lines
from multipaxos.client.transport.backend import run_blocking
from multipaxos.machines.keyspace.recipe_formats import LAST_RUN_SUFFIX
from multipaxos.machines.texts.patterns import prefix_pattern
from multipaxos.recipes.execution.thread_runner import ThreadRunner
from multipaxos.recipes.scheduling.status import UNKNOWN, RunStatus, ScheduleStatus, read_schedules
from multipaxos.stores.store import Store
from multipaxos.trace import printable

COLUMNS = ("key", "expression", "zone", "next due", "last run", "where", "took", "outcome")


@click.command(cls=ClientCommand)
@click.argument("prefix", default="")
@click.option(
    "--check",
    is_flag=True,
    help="Exit with code 1 if a last run has failed, a run is over a minute overdue, a next due "
    "time is unknown, or no schedule matches.",
)
@client_options
def schedules(targets: TargetServers, prefix: str, check: bool) -> None:
    """
    Show the schedules whose keys start with PREFIX, with their next and last runs.

    Times are in this machine's zone, or Unix times with --json. What an older release has not
    recorded is shown as unknown.

    \b
    To remove a schedule that no program uses any more, delete its record:
      multipaxos delete 'KEY#last'
    """  # noqa: D301 - click does not rewrap a paragraph that follows a backspace
    # *targets* holds the servers to contact, from the command line options.
    with connect_for_request(targets, prefix, key=prefix, is_read=True) as store:
        now = run_blocking(ThreadRunner(store).servers_time())
        statuses = list(read_schedules(store, _find_keys(store, prefix), now))
    lines = "\n".join(format_schedules(statuses))
    if prefix and not statuses:
        lines += " with this prefix"
    print_result(targets, lines, done="The schedules were read", schedules=[*map(asdict, statuses)])
    if check and (problems := "; ".join(_problems(statuses, prefix))):
        if not targets.as_json:
            click.echo(printable(f"The check has failed: {problems}."), err=True)
        raise click.exceptions.Exit(EXIT_FAILED)


def _problems(statuses: Sequence[ScheduleStatus], prefix: str) -> Iterator[str]:
    if not statuses:
        yield f"no schedule's key starts with {prefix!r}" if prefix else "there is no schedule"
    for schedule in statuses:
        if schedule.has_failed:
            yield f"the last run of {schedule.key!r} has failed"
        if schedule.overdue:
            yield f"{schedule.key!r} is overdue"
        if schedule.overdue is None:
            yield f"{schedule.key!r} may be overdue, because its next due time is not recorded"


def _find_keys(store: Store, prefix: str) -> list[str]:
    record_keys = store.keys(prefix_pattern(prefix) + LAST_RUN_SUFFIX)
    return sorted(key.removesuffix(LAST_RUN_SUFFIX) for key in record_keys)


def format_schedules(statuses: Sequence[ScheduleStatus]) -> list[str]:
    """Return a table of the schedules."""
    if not statuses:
        return ["there are no schedules"]
    rows = [(*_timetable_cells(schedule), *_run_cells(schedule.last_run)) for schedule in statuses]
    return table_lines([COLUMNS, *rows])


def _timetable_cells(schedule: ScheduleStatus) -> tuple[str, ...]:
    next_due = format_local_time(schedule.next_due) or UNKNOWN
    if schedule.overdue:
        next_due += " (overdue)"
    return schedule.key or "-", schedule.expression, schedule.zone or UNKNOWN, next_due


def _run_cells(run: RunStatus | None) -> tuple[str, ...]:
    if run is None:
        return "never", "-", "-", "-"
    when = format_local_time(run.began) or f"due {format_local_time(run.due) or UNKNOWN}"
    took = UNKNOWN if run.seconds is None else f"{run.seconds:.1f} s"
    outcome: str = run.outcome
    if run.attempt > 1:
        outcome += f" (attempt {run.attempt})"
    if run.outcome == "raised":
        outcome += f" {run.error or 'an unknown error'}"
    return when, run.name, took, outcome
