"""
Finds a server's memory limit, and divides it between the state (the stored data) and other uses.

A full state refuses to grow, but the workers of job queues must write in order to drain them. Their
writes may therefore use a reserve beyond the state's limit.
"""

import errno
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import NamedTuple

from multipaxos.machines.chunking import chunks_with_quotes
from multipaxos.system.calls import optional_call
from multipaxos.system.platforms import IS_WINDOWS

with suppress(ImportError):  # Windows lacks it, so memory is not measured there.
    import resource

ASSUMED_BYTES = 4 * 2**30
"""The memory that is assumed if the system does not report its own."""
STATE_FRACTION = 1 / 4
"""The fraction of memory that the state may use. Saving and sending it need memory too."""
RESTORED_FRACTION = 3 / 4
"""The fraction that a restored backup may use. Clients can then at least read and delete keys."""
CLIENTS_MEMORY_FRACTION = 1 / 4
"""The fraction that all clients' requests, transactions and unread replies may use together."""
READ_MEMORY_FRACTION = 1 / 3
"""The fraction of a server's memory that one read may use while it runs."""
HIGH_WATER_FRACTION = 2 / 3
"""The high-water mark: while the process uses more than this fraction, the state does not grow."""
REDUCED_RESERVE_FRACTION = 1 / 8
"""Above the high-water mark, the reserve is only this fraction of the state's budget."""
BYTES_PER_CHARACTER_MAX = 5
"""A string with one emoji takes four bytes for each character, and one for its copy in UTF-8."""
MEASURE_EVERY_BYTES = 2**20
"""The process is measured whenever the size of the state has changed by this much."""
DECODE_RESERVE_BYTES = 32 * 2**20
"""The memory that must stay free while JSON is decoded: enough for small inputs and a shutdown."""
STRING_OVERHEAD_BYTES = 64
"""The memory that a decoded string uses in addition to its characters."""

OUT_OF_MEMORY = (
    "it has run out of memory. Nothing that was acknowledged is lost: give it more memory, and "
    "start it again"
)
"""The reason that a server gives when an allocation fails."""

_M_ARENA_MAX = -8  # The parameter of glibc's mallopt().


def is_out_of_memory(error: BaseException | None) -> bool:
    """Return whether *error* reports a failed allocation. Libraries do so in different ways."""
    return (
        isinstance(error, MemoryError)
        or getattr(error, "errno", None) == errno.ENOMEM
        or str(error) in ("Out of memory", "can't start new thread")
    )


def check_memory_to_decode(text: bytes) -> None:
    """Raise MemoryError unless there is memory to decode the JSON *text*: msgspec would crash."""
    string_count = count_strings(text) if len(text) >= MEASURE_EVERY_BYTES else 0
    # This only reserves address space: the pages are never touched.
    bytes(DECODE_RESERVE_BYTES + len(text) + STRING_OVERHEAD_BYTES * string_count)


def count_strings(text: bytes) -> int:
    """Return about how many strings precede a comma in the JSON *text*, whatever they hold."""
    count = 0
    for chunk in chunks_with_quotes(text):  # Slices that together hold all quotation marks.
        count += chunk.count(b'",')
        if b"\\" in chunk:
            # Once escaped backslashes are removed, a backslash before a quote always escapes it.
            count -= chunk.replace(b"\\\\", b"").count(b'\\",')
    return count


def limit_malloc_arenas() -> None:
    """Under ``ulimit -v``, let all threads share one heap: glibc reserves 64 MiB for each."""
    if sys.platform == "linux" and _soft_limit(resource.RLIMIT_AS) > 0:
        with optional_call:
            import_module("ctypes").CDLL(None).mallopt(_M_ARENA_MAX, 1)


def trim_heap() -> None:
    """Give the heap's free pages back to the system. glibc keeps all but those at its end."""
    if sys.platform == "linux":
        with optional_call:
            import_module("ctypes").CDLL(None).malloc_trim(0)


def memory_limit_bytes(root: Path = Path("/")) -> int:
    """Return the lowest of the machine's memory, this process's limits, and its control group's."""
    if not hasattr(os, "sysconf"):
        return ASSUMED_BYTES
    rlimits = map(_soft_limit, (resource.RLIMIT_AS, resource.RLIMIT_DATA))
    limits = (physical_bytes(), *rlimits, *_cgroup_limits(root))
    return min((limit for limit in limits if limit > 0), default=ASSUMED_BYTES)


def physical_bytes() -> int:
    """Return the machine's memory; 0 if it is unknown."""
    with optional_call:
        return max(0, os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"))
    return 0


class StateLimit(NamedTuple):
    """The state's size limit in *bytes*, and the *reserve* beyond it for workers of job queues."""

    bytes: int
    reserve: int


class Headroom:
    """
    Computes how much further the state may grow in this server's memory.

    The state's budget is STATE_FRACTION of the memory. But small keys take several times their
    size, so the process is measured too. Above the high-water mark, the state may not grow beyond
    the size that it had when the mark was crossed. Deleting keys then frees space, even if Python
    keeps the freed memory.

    The reserve for workers of job queues is as large as the budget. It shrinks above the mark too.
    """

    def __init__(self, limit_bytes: int, used_bytes: Callable[[int], int] | None = None) -> None:
        """Divide *limit_bytes*. ``used_bytes(limit)`` returns the usage that counts against it."""
        self.state_bytes_max = self._state_budget = int(STATE_FRACTION * limit_bytes)
        """The current limit on the size of the state."""
        self._bytes_max_with_reserve = 2 * self._state_budget
        """The current limit for the writes of workers, which may use the reserve."""
        self._limit_bytes = limit_bytes
        self._used_bytes = used_bytes or _usage_against_limit
        self._measured_sizes = range(min(MEASURE_EVERY_BYTES, self._state_budget))
        """
        The sizes of the state for which the last measurement of the process still holds.

        They are close to the size at that time, and below the limit.
        """

    def free_bytes(self, state_bytes: int) -> int:
        """Return by how many bytes a state of *state_bytes* may grow; 0 or less if it may not."""
        if state_bytes not in self._measured_sizes:
            if self._used_bytes(self._limit_bytes) < HIGH_WATER_FRACTION * self._limit_bytes:
                self.state_bytes_max = self._state_budget
                self._bytes_max_with_reserve = 2 * self._state_budget
            elif self._bytes_max_with_reserve == 2 * self._state_budget:
                # A state that is smaller than this is not what fills the memory.
                floor_bytes = self._state_budget // BYTES_PER_CHARACTER_MAX
                self.state_bytes_max = min(self._state_budget, max(state_bytes, floor_bytes))
                reserve_bytes = int(REDUCED_RESERVE_FRACTION * self._state_budget)
                with_reserve = max(state_bytes, self.state_bytes_max) + reserve_bytes
                self._bytes_max_with_reserve = min(with_reserve, self._bytes_max_with_reserve)
            range_end = min(state_bytes + MEASURE_EVERY_BYTES, self.state_bytes_max)
            self._measured_sizes = range(state_bytes - MEASURE_EVERY_BYTES + 1, range_end)
        return self.state_bytes_max - state_bytes

    def can_hold(self, size: int) -> bool:
        """Return whether further strings of *size* bytes fit below the high-water mark."""
        needed_bytes = self._used_bytes(self._limit_bytes) + BYTES_PER_CHARACTER_MAX * size
        return needed_bytes < HIGH_WATER_FRACTION * self._limit_bytes

    def limit(self, state_bytes: int) -> StateLimit:
        """Return the current limit for a state of *state_bytes*."""
        bytes_max = state_bytes + self.free_bytes(state_bytes)
        return StateLimit(bytes_max, self._bytes_max_with_reserve - bytes_max)


def resident_bytes() -> int:
    """Return this process's resident memory, or its peak if the current figure is unavailable."""
    if IS_WINDOWS:
        return 0
    with optional_call:
        pages = int(Path("/proc/self/statm").read_bytes().split()[1])
        return pages * resource.getpagesize()
    return peak_bytes()


def peak_bytes() -> int:
    """Return the peak of this process's resident memory. It is unavailable on Windows."""
    unit_bytes = 1 if sys.platform == "darwin" else 1024
    with optional_call:
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit_bytes
    return 0


def _usage_against_limit(limit_bytes: int) -> int:
    """Return this process's use of whatever *limit_bytes* limits; 0 unless it runs on Linux."""
    if IS_WINDOWS:
        return 0
    with optional_call:
        mapped, resident, *_, data, _ = map(int, Path("/proc/self/statm").read_bytes().split())
        by_limit = {
            _soft_limit(resource.RLIMIT_DATA): data,
            _soft_limit(resource.RLIMIT_AS): mapped,
        }
        return by_limit.get(limit_bytes, resident) * resource.getpagesize()
    return 0


def _soft_limit(kind: int) -> int:
    """Return this process's limit of that *kind*, or RLIM_INFINITY if it is unknown."""
    with optional_call:
        return resource.getrlimit(kind)[0]
    return resource.RLIM_INFINITY


@cache  # A simulation starts thousands of servers.
def _cgroup_limits(root: Path) -> list[int]:
    """Return the limits of this process's control group and its parents, as Linux reports them."""
    limits = []
    for folder in _cgroup_folders(root):
        for file in ("memory.max", "memory.limit_in_bytes"):  # Versions 2 and 1.
            with optional_call:  # There is no such file, or it says "max".
                limits.append(int((folder / file).read_bytes()))
        # A container cannot see its parents, but version 1 reports the lowest of their limits.
        with optional_call:
            words = (folder / "memory.stat").read_bytes().split()
            limits.append(int(words[words.index(b"hierarchical_memory_limit") + 1]))
    return limits


def _cgroup_folders(root: Path) -> list[Path]:
    """Return the folders of the control groups that may limit this process's memory."""
    lines = []
    folders = []
    with optional_call:
        lines = os.fsdecode((root / "proc/self/cgroup").read_bytes()).splitlines()
    for line in lines:
        with optional_call:
            _, controllers, name = line.split(":", 2)
            # Version 2 of control groups has one tree, and version 1 has one for each controller.
            tree = "memory" if controllers else ""
            if tree in controllers.split(","):
                group = Path(name.lstrip("/"))
                folders += [root / "sys/fs/cgroup" / tree / it for it in (group, *group.parents)]
    return folders
