"""
How long writes stall when the leader is killed, beside etcd: ``python benchmarks/failover.py``.

Our clients count, and the program fails if a count was lost or applied twice. If etcd needs about
five seconds, that is the timeout of its clients, and not its election. It needs what compare.py
needs.
"""

import sys
from functools import partial
from pathlib import Path
from statistics import median

import click

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.rivals import report
from benchmarks.rivals.etcd import Etcd, build_load
from benchmarks.rivals.ours import MultipaxosSystem
from benchmarks.rivals.system import BenchmarkError, System, running, scratch_directory

from multipaxos.instruments.bench.plan import DataSet, Load, LoadPlan
from multipaxos.instruments.bench.runner import PlannedKill, measure

CLIENTS = 64
WARM_UP_SECONDS = 0.5
KILL_AFTER_SECONDS = 1.0
SECONDS = 7.0
"""The length of a run. It outlasts the timeout of etcd's clients, which is 5 s."""


def stall_seconds(system: System) -> float:
    """Start *system* and kill its leader; return the longest time without an acknowledged write."""
    data_set = DataSet(counting=isinstance(system, MultipaxosSystem))
    with running(system):
        plan = LoadPlan(
            addresses=tuple(system.endpoints.values()),
            load=Load(clients=CLIENTS),
            content=data_set,
            warm_up_seconds=WARM_UP_SECONDS,
            seconds=SECONDS,
        )
        kill = PlannedKill(
            after_seconds=KILL_AFTER_SECONDS,
            kill=system.kill_leader,
            check_survivors=partial(system.check_counters, data_set),
        )
        measured = measure(system.target, plan, kill=kill, start=system.load_process)
    if measured.faults:
        raise BenchmarkError(f"{system.name}: {' '.join(measured.faults)}")
    assert measured.failover is not None
    return measured.failover.gap_seconds


@click.command(help=__doc__)
@click.option("--repeat", default=3, type=click.IntRange(1, 1000), show_default=True)
@report.table_option
def main(repeat: int, *, rewrites: bool) -> None:
    """Kill the leaders of new clusters, and show every result, because they vary so much."""
    stalls: dict[str, list[float]] = {MultipaxosSystem.name: [], Etcd.name: []}
    with scratch_directory() as tools:
        load_program = build_load(tools)
        for _ in range(repeat):
            with scratch_directory() as directory:
                for system in (
                    MultipaxosSystem(directory),
                    Etcd(directory, load_program=load_program),
                ):
                    stalls[system.name].append(stall_seconds(system))
    rows = [
        (name, ", ".join(f"{seconds:.2f}" for seconds in sorted(system_stalls)))
        for name, system_stalls in stalls.items()
    ]
    table = report.table(("system", "time without an acknowledged write in each run, s"), rows)
    machine = report.describe_environment(
        {kind.name: kind.version() for kind in (MultipaxosSystem, Etcd)}
    )
    our_stall = median(stalls[MultipaxosSystem.name])
    headline = (
        f"If the master is killed, writes stall for about {our_stall:.1f} s; "
        "if it is stopped, it hands over first."
    )
    report.publish("failover", [table, machine], rewrites=rewrites, headline=headline)


if __name__ == "__main__":
    main()
