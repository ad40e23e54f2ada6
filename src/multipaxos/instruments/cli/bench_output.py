"""Print the results of ``multipaxos bench``, and write them to files."""

from collections.abc import Mapping, Sequence
from importlib.util import find_spec
from pathlib import Path

import click
from rich.console import Console
from rich.text import Text

from multipaxos.cli.entry import BadInputError, writing
from multipaxos.cli.output import table
from multipaxos.instruments.bench.files import KIND, LOADS, OVER_TIME, RESULTS, write_files
from multipaxos.instruments.bench.machine import Machine
from multipaxos.instruments.bench.measurement import Measurement
from multipaxos.instruments.bench.table import Row, client_rows, cost_rows, server_rows
from multipaxos.instruments.cli.options import check_replaceable
from multipaxos.trace.colours import AMBER, GREEN, RED


def tell(console: Console, measurements: Sequence[Measurement]) -> None:
    """Print the tables, the failovers, and any faults."""
    plain = [one for one in measurements if one.failover is None]
    _tell_table(console, "Clients", [*client_rows(plain)])
    if any(one.uses for one in plain):
        _tell_table(console, "Servers, the master first", [*server_rows(plain)])
    _tell_table(console, "Cost of a write, all servers together", [*cost_rows(plain)])
    for one in measurements:
        if one.failover is not None:
            _tell_failover(console, one)
    _tell_errors(console, measurements)
    _tell_consistency(console, measurements)


def _tell_table(console: Console, title: str, rows: Sequence[Row]) -> None:
    if not rows:
        return
    names = [Text(name, "bold") for name, _ in rows[0]]
    texts = [[text for _, text in row] for row in rows]
    console.print(title, style="bold")
    console.print(*table([names, *texts], numbers=range(len(names))), "", sep="\n")


def _tell_failover(console: Console, one: Measurement) -> None:
    failover = one.failover
    assert failover is not None
    console.print(
        f"{one.servers} servers, {one.load.title}: {failover.killed}, the master, was killed after "
        f"{failover.killed_seconds:.2f} s. The longest time without an acknowledged write was "
        f"{failover.gap_seconds:.2f} s, from {failover.gap_began_seconds:.2f} s on. "
        f"The outcome of {one.unknown:,} writes is unknown."
    )


def _tell_errors(console: Console, measurements: Sequence[Measurement]) -> None:
    for one in measurements:
        for error, count in one.errors.items():
            console.print(Text(f"{one.load.title}: {count:,} times {error}", style=AMBER))
        if one.unknown and one.failover is None:
            said = f"{one.load.title}: the outcome of {one.unknown:,} requests is unknown"
            console.print(Text(said, style=AMBER))


def _tell_consistency(console: Console, measurements: Sequence[Measurement]) -> None:
    faults = [fault for one in measurements for fault in one.faults]
    for fault in faults:
        console.print(Text(fault, style=f"bold {RED}"))
    held = [one for one in measurements if one.counted is not None]
    if held and not faults:
        answers = sum(one.seen for one in held)
        console.print(
            Text(f"The servers counted the same {answers:,} answers as the clients.", style=GREEN)
        )
    load = sum(one.load_cpu_seconds_per_request * one.seen for one in measurements)
    seen = sum(one.seen for one in measurements)
    if seen:
        said = f"The load generator used {load / seen * 1e6:.1f} us of processor time per request."
        console.print(Text(said, "dim"))


def check_output(directory: Path) -> None:
    """Refuse a *directory* that cannot be written; warn before the run if plots are impossible."""
    with writing(directory, BadInputError):
        directory.mkdir(parents=True, exist_ok=True)
        check_replaceable(directory / RESULTS, "the result of a benchmark", KIND.encode())
        for name in (LOADS, OVER_TIME):
            (directory / name).open("ab").close()
    if find_spec("matplotlib") is None:
        click.echo("There are no plots without matplotlib: pip install matplotlib.", err=True)


def write_output(
    directory: Path,
    measurements: Sequence[Measurement],
    machine: Machine,
    options: Mapping[str, object],
) -> None:
    """Write all results, with the *machine* and *options* behind them. Raises FailedError."""
    with writing(directory):
        write_files(directory, measurements, machine=machine, options=options)
        if find_spec("matplotlib") is not None:
            from multipaxos.instruments.bench.figures import write_plots

            write_plots(directory, measurements)
    click.echo(f"The results are in {directory}.")
