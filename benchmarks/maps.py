"""
What the stand-in for ``immutables`` costs: ``python benchmarks/maps.py``.

Two clusters run on this Python, which must have ``immutables`` with its C extension. One cluster
cannot import it. They take each load in short turns, as in pairs.py. Then each gets a million keys.
"""

import sys
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import click

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks import million, pairs
from benchmarks.rivals import report
from benchmarks.rivals.cases import RANDOM, Case
from benchmarks.rivals.ours import MultipaxosSystem
from benchmarks.rivals.system import BenchmarkError, running, scratch_directory

from multipaxos.configuration.config import Config
from multipaxos.instruments.bench.plan import Load
from multipaxos.instruments.cli.server_harness import PROGRAM, loopback_servers
from multipaxos.machines.maps import Map

HIDE_IMMUTABLES = (
    "import runpy, sys; sys.modules['immutables'] = None; "
    "runpy.run_module('multipaxos', run_name='__main__', alter_sys=True)"
)
PROGRAMS = (PROGRAM, (sys.executable, "-c", HIDE_IMMUTABLES))
DATA_SET = replace(RANDOM, keys=100_000)
# Pipelines make a request cheap, so the map's share of it is largest.
CASES = [
    Case(title=title, load=Load(clients=64, pipeline=16, reads=reads), data_set=DATA_SET)
    for title, reads in (("`SET`", 0.0), ("`GET`", 1.0))
]
TURNS = 20
TURN_SECONDS = 0.2


def speed_rows(starts: int) -> Iterator[tuple[str, ...]]:
    """Start both clusters *starts* times, and yield their rates and processor times."""
    results: dict[Case, list[list[pairs.Turn]]] = {case: [] for case in CASES}
    for _ in range(starts):
        with ExitStack() as stack:
            systems = []
            for program in PROGRAMS:
                system = MultipaxosSystem(stack.enter_context(scratch_directory()), program=program)
                systems.append(stack.enter_context(running(system)))
                system.fill(DATA_SET)
            for case, turns in results.items():
                turns.append(pairs.take_turns(systems, case, TURNS, TURN_SECONDS))
    for case, turns in results.items():
        for name in ("requests/s", "processor, µs"):
            figure = pairs.FIGURES.index(name)
            yield (
                f"{case.title}, {name}",
                pairs.cell(turns, 0, figure),
                pairs.cell(turns, 1, figure),
            )


def memory_row(keys: int) -> tuple[str, ...]:
    """Return the memory of each cluster's largest server, once it has *keys* keys."""
    megabytes = []
    for program in PROGRAMS:
        config = Config(cluster="maps", servers=loopback_servers("ABC"))
        with scratch_directory() as directory, million.Cluster(directory, config) as cluster:
            cluster.launch(config.servers, million.OPTIONS, program=program)
            cluster.load(keys)
            megabytes.append(cluster.memory_bytes() / 1e6)
    real, ours = megabytes
    return f"memory with {keys:,} keys, MB", f"{real:,.0f}", f"{ours:,.0f} ({ours / real:.2f})"


@click.command(help=__doc__)
@click.option("--starts", default=4, type=click.IntRange(min=2), show_default=True)
@click.option("--keys", default=1_000_000, type=click.IntRange(min=1), show_default=True)
@report.table_option
def main(starts: int, keys: int, *, rewrites: bool) -> None:
    """Measure once."""
    if Map.__module__ != "immutables._map":
        raise BenchmarkError("Install immutables, with its C extension.")
    rows = [*speed_rows(starts), memory_row(keys)]
    table = report.table(("figure", "`immutables`", "the stand-in (ratio)"), rows)
    machine = report.describe_environment({MultipaxosSystem.name: MultipaxosSystem.version()})
    report.publish("maps", [table, machine], rewrites=rewrites)


if __name__ == "__main__":
    main()
