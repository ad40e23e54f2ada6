"""How much memory and processor time this process has used."""

import os
from contextlib import suppress
from typing import NamedTuple

from multipaxos.system.calls import optional_call
from multipaxos.system.memory import peak_bytes, resident_bytes
from multipaxos.system.platforms import IS_WINDOWS

with suppress(ImportError):  # Windows lacks it.
    import resource


class ProcessUsage(NamedTuple):
    """The resource usage that the INFO command reports."""

    resident_bytes: int
    peak_bytes: int
    user_seconds: float
    system_seconds: float


def process_usage() -> ProcessUsage:
    """Return the resource usage of this process. Memory is reported as 0 on Windows."""
    if IS_WINDOWS:
        return ProcessUsage(0, 0, *os.times()[:2])
    seconds = 0.0, 0.0
    with optional_call:
        used = resource.getrusage(resource.RUSAGE_SELF)
        seconds = used.ru_utime, used.ru_stime
    resident = resident_bytes()
    return ProcessUsage(resident, max(resident, peak_bytes()), *seconds)
