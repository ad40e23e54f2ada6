"""Produces per-server trace files, as real servers write them, from simulated runs."""

import json
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from multipaxos.chain.effects import Timer
from multipaxos.chain.settings import Settings
from multipaxos.composition import compose, strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.trace import TraceEvent
from multipaxos.trace.file import format_line

UIDS = ("A", "B", "C")
# "wiped" is a lost disk, and "wires" is a change of the network partition.
SIMULATOR_ONLY_KINDS = frozenset(
    {"chosen", "dropped", "duplicated", "crashed", "wiped", "clock rate", "wires", "disk"}
)

TraceLine = dict[str, Any]

SNAPSHOT_CATCH_UP = strategy_names(master=True, without=("replay",))
MASTERLESS_SNAPSHOT_CATCH_UP = strategy_names(master=False, without=("replay",))
"""Server mixins without log replay, so that a lagging server catches up from a snapshot."""


def run_sample_cluster() -> SimulatedCluster:
    """Return a cluster that bootstrapped, elected A, served writes and reads, and restarted B."""
    settings = Settings(clock_rate_error=0.01)  # The tests rely on when the lease is renewed.
    cluster = SimulatedCluster(replica_class=compose(SNAPSHOT_CATCH_UP), seed=3, settings=settings)
    cluster.start()
    driver = cluster.servers["A"].driver
    assert driver is not None
    assert cluster.run_until(lambda: driver.seconds_left(Timer.ELECTION) > 0, limit_seconds=5.0)
    cluster.submit("C", ("SET", "before any master"))
    cluster.run_for(0.02)
    cluster.hurry("A", Timer.ELECTION)  # Fire the timer early.
    cluster.run_for(0.5)
    for number in range(3):
        cluster.submit("B", ("SET", f"v{number}"), client="writer", sequence=number + 1)
        cluster.run_for(0.2)
        cluster.submit("A", ("GET",), client="reader", sequence=number + 1)
        cluster.run_for(0.2)
    cluster.crash("B")
    cluster.submit("A", ("SET", "without B"))
    cluster.run_for(0.5)
    cluster.restart("B")
    cluster.run_for(3.0)
    cluster.submit("C", ("SET", "last"))
    cluster.run_for(3.0)
    assert not cluster.unanswered
    return cluster


def run_commands(machine: StateMachine, *commands: Command) -> SimulatedCluster:
    """Return a cluster that ran *commands* on *machine* while C was down, and then restarted C."""
    cluster = SimulatedCluster(machine=machine, strategies=MASTERLESS_SNAPSHOT_CATCH_UP, seed=3)
    cluster.start()
    cluster.run_for(3.0)
    cluster.crash("C")
    for number, command in enumerate(commands):
        cluster.submit("AB"[number % 2], command, client="ann", sequence=number + 1)
        cluster.run_for(0.5)
    cluster.restart("C")
    cluster.run_for(3.0)
    assert not cluster.unanswered
    return cluster


def split_by_server(
    events: Iterable[TraceEvent], *, clock: str = "boot-1", about: TraceLine | None = None
) -> dict[str, list[TraceLine]]:
    """Return the lines that each server would write for *events*, with *about* as metadata."""
    files: dict[str, list[TraceLine]] = {uid: [] for uid in UIDS}
    for event in events:
        if event.server not in files or event.kind in SIMULATOR_ONLY_KINDS:
            continue
        lines = files[event.server]
        if event.kind == "started":
            header = {
                "time": event.seconds,
                "server": event.server,
                "kind": "trace",
                "version": 3,
                "engine": "server",
                "cluster": "test",
                "servers": list(UIDS),
                "clock": clock,
                "about": about or {},
            }
            lines.append(header)
        fields = json.loads(format_line(event))
        fields.pop("id", None)
        lines.append(fields)
    return files


def write_traces(directory: Path, files: dict[str, list[TraceLine]]) -> list[Path]:
    """Write *files* below *directory*; return their paths."""
    paths = []
    for uid, lines in files.items():
        path = directory / f"{uid}.ndjson"
        path.write_text("".join(json.dumps(line) + "\n" for line in lines), encoding="ascii")
        paths.append(path)
    return paths


def find_index(lines: list[TraceLine], predicate: Callable[[TraceLine], bool]) -> int:
    """Return the index of the first line that satisfies *predicate*."""
    return next(index for index, line in enumerate(lines) if predicate(line))
