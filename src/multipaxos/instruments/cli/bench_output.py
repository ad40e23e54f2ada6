"""Print the results of ``multipaxos bench``, and write them to files."""

from collections.abc import Mapping, Sequence
from importlib.util import find_spec
from pathlib import Path

import click
from rich.console import Console
from rich.text import Text

from multipaxos.cli.framework.entry_point import BadInputError, report_write_errors
from multipaxos.cli.framework.output import table
from multipaxos.instruments.bench.host import HostDescription
from multipaxos.instruments.bench.measurement import Measurement
from multipaxos.instruments.bench.result_files import (
    KIND,
    LOADS_FILE,
    OVER_TIME_FILE,
    RESULTS_FILE,
    write_files,
)
from multipaxos.instruments.bench.table import Row, client_rows, cost_rows, server_rows
from multipaxos.instruments.cli.options import check_safe_to_overwrite
from multipaxos.trace.colours import AMBER, GREEN, RED


def print_results(console: Console, measurements: Sequence[Measurement]) -> None:
    """Print the tables, the failovers, and any errors and inconsistencies."""
    without_failover = [measurement for measurement in measurements if measurement.failover is None]
    _print_table(console, "Clients", [*client_rows(without_failover)])
    has_resource_usage = any(measurement.uses for measurement in without_failover)
    if has_resource_usage:
        _print_table(console, "Servers, the master first", [*server_rows(without_failover)])
    _print_table(console, "Cost of a write, all servers together", [*cost_rows(without_failover)])
    for measurement in measurements:
        if measurement.failover is not None:
            _print_failover(console, measurement)
    _print_errors(console, measurements)
    _print_consistency(console, measurements)


def _print_table(console: Console, title: str, rows: Sequence[Row]) -> None:
    if not rows:
        return
    names = [Text(name, "bold") for name, _ in rows[0]]
    cells = [[text for _, text in row] for row in rows]
    console.print(title, style="bold")
    console.print(*table([names, *cells], numeric_columns=range(len(names))), "", sep="\n")


def _print_failover(console: Console, measurement: Measurement) -> None:
    failover = measurement.failover
    assert failover is not None
    console.print(
        f"{measurement.servers} servers, {measurement.load.title}: "
        f"{failover.killed}, the master, was killed after "
        f"{failover.killed_seconds:.2f} s. The longest time without an acknowledged write was "
        f"{failover.gap_seconds:.2f} s, from {failover.gap_began_seconds:.2f} s on. "
        f"The outcome of {measurement.unknown:,} writes is unknown."
    )


def _print_errors(console: Console, measurements: Sequence[Measurement]) -> None:
    for measurement in measurements:
        title = measurement.load.title
        for error, count in measurement.errors.items():
            console.print(Text(f"{title}: {count:,} times {error}", style=AMBER))
        if measurement.unknown and measurement.failover is None:
            message = f"{title}: the outcome of {measurement.unknown:,} requests is unknown"
            console.print(Text(message, style=AMBER))


def _print_consistency(console: Console, measurements: Sequence[Measurement]) -> None:
    problems = [problem for measurement in measurements for problem in measurement.faults]
    for problem in problems:
        console.print(Text(problem, style=f"bold {RED}"))
    # `counted` is the number of replies according to the servers, and `seen` to the clients.
    cross_checked = [measurement for measurement in measurements if measurement.counted is not None]
    if cross_checked and not problems:
        answers = sum(measurement.seen for measurement in cross_checked)
        console.print(
            Text(f"The servers counted the same {answers:,} answers as the clients.", style=GREEN)
        )
    generator_cpu_seconds = sum(
        measurement.load_cpu_seconds_per_request * measurement.seen for measurement in measurements
    )
    reply_count = sum(measurement.seen for measurement in measurements)
    if reply_count:
        microseconds = generator_cpu_seconds / reply_count * 1e6
        message = f"The load generator used {microseconds:.1f} us of processor time per request."
        console.print(Text(message, "dim"))


def check_output_directory(directory: Path) -> None:
    """Refuse a *directory* that cannot be written; warn before the run if plots are impossible."""
    with report_write_errors(directory, BadInputError):
        directory.mkdir(parents=True, exist_ok=True)
        file_type_marker = KIND.encode()
        check_safe_to_overwrite(
            directory / RESULTS_FILE, "the result of a benchmark", file_type_marker
        )
        for name in (LOADS_FILE, OVER_TIME_FILE):  # The results per workload, and as a time series.
            (directory / name).open("ab").close()
    if find_spec("matplotlib") is None:
        click.echo("There are no plots without matplotlib: pip install matplotlib.", err=True)


def write_output(
    directory: Path,
    measurements: Sequence[Measurement],
    machine: HostDescription,
    options: Mapping[str, object],
) -> None:
    """Write all results, with the host *machine* and the *options*. Raises CliFailureError."""
    with report_write_errors(directory):
        write_files(directory, measurements, machine=machine, options=options)
        if find_spec("matplotlib") is not None:
            from multipaxos.instruments.bench.figures import write_plots

            write_plots(directory, measurements)
    click.echo(f"The results are in {directory}.")
