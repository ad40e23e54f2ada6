"""
Our servers beside etcd's, near each other and far apart: ``python benchmarks/compare.py``.

The systems take turns under each load, so both meet whatever else the machine is doing. There are
1,000 keys, with values of 64 bytes, and nobody writes while reads are measured. etcd's clients are
goroutines that share four connections, which is about twice as fast as a connection for each.

It needs ``apt install etcd-server golang-go golang-etcd-server-dev``. A distance also needs
/dev/net/tun, ``unshare``, ``ip``, and either root or unprivileged user namespaces.
"""

import sys
from collections.abc import Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median

import click

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.rivals import report
from benchmarks.rivals.cases import CASES, Case
from benchmarks.rivals.etcd import Etcd, build_load
from benchmarks.rivals.ours import MultipaxosSystem
from benchmarks.rivals.system import System, running, scratch_directory
from harness.latency import added_latency
from harness.network import enter_private_network

from multipaxos.instruments.bench.measurement import Measurement
from multipaxos.instruments.bench.plan import LoadPlan
from multipaxos.instruments.bench.runner import measure
from multipaxos.instruments.bench.table import format_milliseconds

WARM_UP_SECONDS = 0.5
UNPIPELINED = [name for name, case in CASES.items() if case.load.pipeline == 1]
"""The loads that etcd can take: it has no pipelines."""


def figure(case: Case, runs: Sequence[Measurement]) -> float:
    """Return the median of what *case* shows, a latency in seconds or a rate; 0 without answers."""
    if case.shows_latency:
        return median([run.latency.p50 for run in runs if run.latency.p50] or [0])
    return median(run.requests_per_second for run in runs)


def cell(case: Case, ours: Sequence[Measurement], theirs: Sequence[Measurement]) -> str:
    """Return our figure beside etcd's, and their ratio."""
    our_figure = figure(case, ours)
    their_figure = figure(case, theirs)
    format_figure = format_milliseconds if case.shows_latency else "{:,.0f}".format
    pair = " / ".join(
        format_figure(value) if value else "-" for value in (our_figure, their_figure)
    )
    return f"{pair} ({our_figure / their_figure:.2f})" if our_figure and their_figure else pair


def errors_in(runs: Sequence[Measurement]) -> list[str]:
    """Return a message for each error and each failed check in *runs*."""
    errors = [f"{count:,} times {error}." for run in runs for error, count in run.errors.items()]
    return [*errors, *(fault for run in runs for fault in run.faults)]


@dataclass
class Comparison:
    """Runs each of the *cases* on both systems, *repeat* times for a number of *seconds*."""

    cases: Sequence[Case]
    seconds: float
    repeat: int
    notes: list[str] = field(default_factory=list)
    """The errors so far, as items of a Markdown list."""

    def column(self, round_trip_ms: float, load_program: Path) -> list[str]:
        """Start both systems with this round trip; return a heading, and a cell for each case."""
        heading = f"{round_trip_ms:g} ms" if round_trip_ms else "loopback"
        is_distant = round_trip_ms > 0
        with (
            added_latency(round_trip_ms / 1000) if is_distant else nullcontext(),
            scratch_directory() as directory,
            running(MultipaxosSystem(directory, is_distant=is_distant)) as ours,
            running(Etcd(directory, load_program=load_program, is_distant=is_distant)) as etcd,
        ):
            return [heading, *(self._compare(case, (ours, etcd), heading) for case in self.cases)]

    def _compare(self, case: Case, systems: Sequence[System], heading: str) -> str:
        runs: dict[str, list[Measurement]] = {system.name: [] for system in systems}
        for _ in range(self.repeat):
            for system in systems:
                runs[system.name].append(self._run(case, system))
        for name, system_runs in runs.items():
            self.notes += [
                f"- {name}, {case.title}, {heading}: {error}" for error in errors_in(system_runs)
            ]
        result = cell(case, runs[MultipaxosSystem.name], runs[Etcd.name])
        click.echo(f"{case.title}, {heading}: {result}", err=True)
        return result

    def _run(self, case: Case, system: System) -> Measurement:
        if case.load.reads:
            system.fill(case.data_set)
        plan = LoadPlan(
            addresses=(system.follower() if case.is_at_follower else system.leader(),),
            load=case.load,
            content=case.data_set,
            warm_up_seconds=WARM_UP_SECONDS,
            seconds=self.seconds,
            rest_seconds=case.think_seconds,
        )
        return measure(system.target, plan, start=system.load_process)


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option(
    "--load",
    "loads",
    multiple=True,
    default=["one", "resting", "many", "reads"],
    type=click.Choice(UNPIPELINED),
    help="A row of the table.",
)
@click.option(
    "--round-trip",
    "round_trips_ms",
    multiple=True,
    default=[0, 2, 40],
    type=click.IntRange(0, 1000),
    help="A column: the milliseconds from one server to another and back.",
)
@click.option("--seconds", default=10.0, type=click.FloatRange(0.1, 3600))
@click.option("--repeat", default=3, type=click.IntRange(1, 1000))
@report.table_option
def main(
    loads: Sequence[str],
    round_trips_ms: Sequence[int],
    seconds: float,
    repeat: int,
    *,
    rewrites: bool,
) -> None:
    """Measure each load at each round trip."""
    if any(round_trips_ms):
        enter_private_network()
    comparison = Comparison([CASES[name] for name in loads], seconds, repeat)
    with scratch_directory() as directory:
        load_program = build_load(directory)
        columns = [
            comparison.column(round_trip_ms, load_program) for round_trip_ms in round_trips_ms
        ]
    titles = [
        f"{case.title}: {'p50, ms' if case.shows_latency else 'per second'}"
        for case in comparison.cases
    ]
    headings, *rows = zip(["ours / etcd (ratio)", *titles], *columns, strict=True)
    table = report.table(headings, rows)
    machine = report.describe_environment(
        {kind.name: kind.version() for kind in (MultipaxosSystem, Etcd)}
    )
    method = f"{machine}\n{report.describe_runs(repeat, seconds)}"
    notes = "\n".join(comparison.notes)
    report.publish("etcd", [table, method, notes], rewrites=rewrites, headline=headline_of(rows))


def headline_of(rows: Sequence[Sequence[str]]) -> str:
    """Return the README's sentence, from the first column; nothing if its load was left out."""
    ratios = {title.partition(":")[0]: cell.rpartition("(")[2][:-1] for title, cell, *_ in rows}
    many = ratios.get("256 clients write")
    if not many:
        return ""
    return (
        f"On one machine and without TLS, 256 clients make {many} times as many writes "
        "as with etcd."
    )


if __name__ == "__main__":
    main()
