"""How much memory a server may use, and how it divides that."""

import os
import resource
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

STATE_SHARE = 1 / 4
"""The part that the state may take. Saving it and sending it to a peer need room too."""
RESTORED_SHARE = 3 / 4
"""The part that a backup may take. The server can then at least be read, and trimmed."""
CLIENTS_SHARE = 1 / 4
"""The part that all clients' requests, transactions and unread replies may take together."""

OUT_OF_MEMORY = (
    "it has run out of memory. Nothing that was acknowledged is lost: give it more memory, and "
    "start it again"
)
"""The reason that a server gives when an allocation fails."""


def memory_bytes(root: Path = Path("/")) -> int:
    """Return the lowest of the machine's memory, this process's limits, and its control group's."""
    machine = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    own = (resource.getrlimit(kind)[0] for kind in (resource.RLIMIT_AS, resource.RLIMIT_DATA))
    return min(limit for limit in (machine, *own, *_group_limits(root)) if limit > 0)


def state_bytes_max() -> int:
    """Return the size of the state up to which this server lets its clients add to it."""
    return int(STATE_SHARE * memory_bytes())


def _group_limits(root: Path) -> Iterator[int]:
    """Yield the limits of this process's control group and its parents, as Linux reports them."""
    try:
        lines = (root / "proc/self/cgroup").read_text(encoding="utf-8").splitlines()
    except (OSError, ValueError):
        return
    for line in lines:
        _, controllers, name = line.split(":", 2)
        # Version 2 of control groups has one tree, and version 1 has one for each controller.
        tree, file = ("memory", "memory.limit_in_bytes") if controllers else ("", "memory.max")
        if tree in controllers.split(","):
            group = Path(name.lstrip("/"))
            for each in (group, *group.parents):
                with suppress(OSError, ValueError):  # There is no such file, or it says "max".
                    yield int((root / "sys/fs/cgroup" / tree / each / file).read_bytes())
