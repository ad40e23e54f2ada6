"""The benchmark's machine: its hardware, its disk, and the resources that processes use."""

import os
import platform
from dataclasses import dataclass
from importlib.metadata import version
from pathlib import Path

from multipaxos.system.calls import optional_call
from multipaxos.system.memory import physical_bytes

IN_MEMORY_FILE_SYSTEMS = ("tmpfs", "ramfs", "devtmpfs")


def file_system_in_mounts(directory: Path, mounts: str) -> str:
    """
    Return the type of the file system that holds *directory*, such as ``ext4``, or "".

    *mounts* is the text of ``/proc/self/mounts``.
    """
    best_mount_point = ""
    best_type = ""
    resolved = directory.resolve()
    for line in mounts.splitlines():
        _, escaped_path, mount_type, *_ = line.split()
        mount_point = escaped_path.replace("\\040", " ")
        # A later mount hides an earlier one at the same path.
        if resolved.is_relative_to(mount_point) and len(mount_point) >= len(best_mount_point):
            best_mount_point = mount_point
            best_type = mount_type
    return best_type


def file_system_type(directory: Path) -> str:
    """Return the kind of file system that holds *directory* on this machine; "" if unknown."""
    with optional_call:
        mounts = Path("/proc/self/mounts").read_text(encoding="utf-8", errors="replace")
        return file_system_in_mounts(directory, mounts)
    return ""


def is_in_memory(directory: Path) -> bool:
    """Return whether *directory* is on an in-memory file system; False if unknown."""
    return file_system_type(directory) in IN_MEMORY_FILE_SYSTEMS


@dataclass(frozen=True, slots=True, kw_only=True)
class HostDescription:
    """A machine's hardware and software versions."""

    processor: str
    processors: int
    memory_bytes: int
    system: str
    python: str
    multipaxos: str
    file_system: str


def describe_host(directory: Path) -> HostDescription:
    """Describe this machine, including the file system of the state *directory*."""
    return HostDescription(
        processor=_processor(),
        processors=os.cpu_count() or 1,
        memory_bytes=physical_bytes(),
        system=f"{platform.system()} {platform.release()}",
        python=platform.python_version(),
        multipaxos=version("multipaxos"),
        file_system=file_system_type(directory),
    )


def _processor() -> str:
    try:
        lines = Path("/proc/cpuinfo").read_text(encoding="utf-8", errors="replace").splitlines()
    except OSError:
        lines = []
    names = [line.partition(":")[2].strip() for line in lines if line.startswith("model name")]
    return names[0] if names else platform.machine()


TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


@dataclass(frozen=True, slots=True)
class ProcessUsage:
    """A process's CPU time so far, and its resident memory."""

    cpu_seconds: float = 0.0
    memory_bytes: int = 0


def read_process_usage(pid: int, proc: Path = Path("/proc")) -> ProcessUsage | None:
    """Return the usage of process *pid*, or None if it does not exist."""
    with optional_call:
        stat = (proc / str(pid) / "stat").read_text(encoding="utf-8", errors="replace")
        pages = (proc / str(pid) / "statm").read_text(encoding="utf-8").split()[1]
        # The program name is in parentheses, and may contain any character.
        fields = stat.rpartition(")")[2].split()
        user_ticks = int(fields[11])
        system_ticks = int(fields[12])
        return ProcessUsage((user_ticks + system_ticks) / TICKS_PER_SECOND, int(pages) * PAGE_BYTES)
    return None
