"""The operating system's limit on open files, which bounds the number of connections."""

import resource
from typing import Protocol

RESERVED_FILES = 200
"""Descriptors reserved for everything but clients: state, peers, metrics and logs."""


class System(Protocol):
    """Reads and sets process limits, as the ``resource`` module does."""

    def getrlimit(self, resource: int, /) -> tuple[int, int]:
        """Return the soft and hard limits."""

    def setrlimit(self, resource: int, limits: tuple[int, int], /) -> None:
        """Change both; OSError or ValueError if that is not allowed."""


def make_room_for(connections: int, *, system: System = resource) -> int:
    """
    Return how many of the wanted *connections* this process can have, at least one.

    If the limit on open files is too low, first raise it as far as the system allows.
    """
    wanted = connections + RESERVED_FILES
    soft, hard = system.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return connections
    granted = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    try:
        system.setrlimit(resource.RLIMIT_NOFILE, (granted, hard))
    except (OSError, ValueError):
        # Some systems have a further limit that getrlimit does not report.
        granted = soft
    return max(1, min(connections, granted - RESERVED_FILES))
