"""Measures the servers' resource usage on Linux, to find leaks in a storm (fault injection)."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from harness.live.cluster import UIDS
from tools.storm.cluster import StormCluster
from typing_extensions import override

GROWTH_FACTOR_MAX = 1.25
"""The allowed growth: a long-running process uses somewhat more than a fresh process."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ResourceUsage:
    """The memory, file descriptors and disk space that a server uses."""

    memory_mb: float
    descriptors: int
    disk_mb: float

    @override
    def __str__(self) -> str:
        return (
            f"{self.memory_mb:.0f} MB of memory, {self.descriptors} descriptors, "
            f"{self.disk_mb:.0f} MB of disk"
        )


def measure_usage(cluster: StormCluster) -> ResourceUsage:
    """Return the highest current usage of each resource among the servers."""
    proc_dirs = [Path(f"/proc/{cluster.processes[uid].pid}") for uid in UIDS]
    pages = [int((proc_dir / "statm").read_text().split()[1]) for proc_dir in proc_dirs]
    disk = [
        sum(file.stat().st_size for file in cluster.state_directory.glob(f"{uid}[.-]*"))
        for uid in UIDS
    ]
    return ResourceUsage(
        memory_mb=max(pages) * 4096 / 1e6,
        descriptors=max(len(list((proc_dir / "fd").iterdir())) for proc_dir in proc_dirs),
        disk_mb=max(disk) / 1e6,
    )


def peak_usage(usages: Sequence[ResourceUsage]) -> ResourceUsage:
    """Return the maximum of each resource in *usages*."""
    return ResourceUsage(
        memory_mb=max(usage.memory_mb for usage in usages),
        descriptors=max(usage.descriptors for usage in usages),
        disk_mb=max(usage.disk_mb for usage in usages),
    )


def has_grown(before: ResourceUsage, after: ResourceUsage) -> bool:
    """Return whether the usage of any resource has grown by more than the allowed factor."""
    return (
        after.memory_mb > before.memory_mb * GROWTH_FACTOR_MAX
        or after.descriptors > before.descriptors * GROWTH_FACTOR_MAX
        or after.disk_mb > before.disk_mb * GROWTH_FACTOR_MAX
    )
