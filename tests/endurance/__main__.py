"""
Let clients count for an hour while something happens to the servers every minute.

    .venv/bin/python -m tests.endurance --minutes 60

Nothing that was acknowledged may be lost or done twice, no time without an answer may be much
longer than a failover takes (unless no server runs), and the servers may not take more and more
memory, descriptors or disk. If any of this is not so, the last line says what, and the exit code is
1.
"""

import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import cycle, islice
from pathlib import Path

import click
from tests.endurance.cluster import SecuredCluster
from tests.endurance.faults import ALL, all_die
from tests.endurance.load import COUNTERS, Load
from tests.live.cluster import UIDS
from typing_extensions import override

FAULT_SECONDS = 20
MINUTE = 60
SETTLING_MINUTES = 10
"""What the servers take after so long, they may take at the end."""
NOISE = 1.25
"""A process that worked for longer takes somewhat more than one that was started a minute ago."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Need:
    """What servers take of their machine."""

    memory_mb: float
    descriptors: int
    disk_mb: float

    @override
    def __str__(self) -> str:
        """Return it in words."""
        return (
            f"{self.memory_mb:.0f} MB of memory, {self.descriptors} descriptors, "
            f"{self.disk_mb:.0f} MB of disk"
        )


def look_at(cluster: SecuredCluster) -> Need:
    """Return what the greediest of the servers takes."""
    homes = [Path(f"/proc/{cluster.processes[uid].pid}") for uid in UIDS]
    pages = [int((home / "statm").read_text().split()[1]) for home in homes]
    disk = [
        sum(file.stat().st_size for file in cluster.state_directory.glob(f"{uid}[.-]*"))
        for uid in UIDS
    ]
    return Need(
        memory_mb=max(pages) * 4096 / 1e6,
        descriptors=max(len(list((home / "fd").iterdir())) for home in homes),
        disk_mb=max(disk) / 1e6,
    )


def most(needs: Sequence[Need]) -> Need:
    """Return the most that was taken of each."""
    return Need(
        memory_mb=max(need.memory_mb for need in needs),
        descriptors=max(need.descriptors for need in needs),
        disk_mb=max(need.disk_mb for need in needs),
    )


def has_grown(before: Need, after: Need) -> bool:
    """Tell whether anything of *after* is clearly more than it was *before*."""
    return (
        after.memory_mb > before.memory_mb * NOISE
        or after.descriptors > before.descriptors * NOISE
        or after.disk_mb > before.disk_mb * NOISE
    )


@click.command()
@click.option("--minutes", type=click.IntRange(min=1), default=60, show_default=True)
@click.option("--rate", type=float, default=100.0, show_default=True, help="Counts a second.")
@click.option(
    "--gap", type=float, default=5.0, show_default=True, help="Seconds without an answer, at most."
)
@click.option("--round-trip", type=float, default=0.0, help="Milliseconds between the servers.")
def main(*, minutes: int, rate: float, gap: float, round_trip: float) -> None:
    """Try a cluster for so long, and print a line for each minute."""
    needs: list[Need] = []
    failures: list[str] = []
    with tempfile.TemporaryDirectory() as directory:
        cluster = SecuredCluster(Path(directory), settings={}, round_trip_seconds=round_trip / 1000)
        try:
            cluster.launch(*UIDS)
            cluster.recover()
            load = Load(
                cluster.addresses,
                ca_file=cluster.authority.file,
                counts_a_second=rate,
                # One connection has only two requests under way, too few to fill a window.
                connections=COUNTERS if round_trip else 1,
            )
            load.wait_for_more()
            load.take_times()

            def endure(seconds: float = FAULT_SECONDS) -> None:
                time.sleep(max(seconds, 0.0))
                load.check()

            for minute, fault in enumerate(islice(cycle(ALL), minutes), 1):
                began_at = time.monotonic()
                fault(cluster, endure)
                cluster.recover()
                endure(began_at + MINUTE - time.monotonic())
                silence, longest = load.take_times()
                needs.append(look_at(cluster))
                name = fault.__name__.replace("_", " ")
                click.echo(
                    f"{minute:4} {name:20} {load.acknowledged:8} counts, longest silence "
                    f"{silence:.1f} s, call {longest:.1f} s; {needs[-1]}"
                )
                if silence > gap and fault is not all_die:
                    failures.append(f"{name}: {silence:.1f} s without an answer")
            cluster.check(load.end())
        finally:
            cluster.end()
    before, after = most(needs[:SETTLING_MINUTES]), most(needs[-SETTLING_MINUTES:])
    if has_grown(before, after):
        failures.append(f"the servers took {before} at first, and {after} at the end")
    click.echo("; ".join(failures) or "all counts are there, once each")
    sys.exit(1 if failures else 0)


if __name__ == "__main__":
    main()
