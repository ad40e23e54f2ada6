"""How much memory and processor time this process has used."""

import os
from contextlib import suppress
from typing import NamedTuple

from multipaxos.system.memory import peak_bytes, resident_bytes
from multipaxos.system.platforms import IS_WINDOWS

with suppress(ImportError):  # Windows lacks it.
    import resource


class ProcessUsage(NamedTuple):
    """The figures that INFO reports."""

    resident_bytes: int
    peak_bytes: int
    user_seconds: float
    system_seconds: float


def process_usage() -> ProcessUsage:
    """Return the figures for this process."""
    if IS_WINDOWS:
        return ProcessUsage(0, 0, *os.times()[:2])
    used, resident = resource.getrusage(resource.RUSAGE_SELF), resident_bytes()
    return ProcessUsage(resident, max(resident, peak_bytes()), used.ru_utime, used.ru_stime)
