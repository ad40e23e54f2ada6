"""What the servers take of their machine, which must not grow in a long storm. It needs Linux."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.live.cluster import UIDS
from tools.storm.cluster import StormCluster
from typing_extensions import override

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


def look_at(cluster: StormCluster) -> Need:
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
