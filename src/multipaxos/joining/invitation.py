"""
The word in shared memory with which a replica's server invites the replica's stores.

A store uses its own server for as long as that server invites it, and otherwise the master. The
server renews its invitation ten times a second while it keeps up. So the
invitation of a server that is frozen or dead lapses by itself, and no call has to probe the server.
A server of an older release invites nobody.

An invitation only chooses a route. Any server answers correctly, and recognizes a resent request.

A store uses the master while its own server is down, frozen, cut off or behind, or while that
server's syncs take 10 ms or more. It also uses the master with ``lease_reads``, under gVisor, and
unless it shares the server's PID namespace on Linux 5.6 or newer.
"""

from pathlib import Path

from multipaxos.system import shared_memory
from multipaxos.system.clock import boot_seconds

POINTER_FILE = "server.invitation"
LABEL = "multipaxos invitation"


class Invitation:
    """Holds the time until which the server invites the stores, in milliseconds since boot."""

    def __init__(self, words: memoryview) -> None:
        self._words = words

    @classmethod
    def create(cls, directory: Path) -> "Invitation | None":
        """Return a lapsed invitation for the server of *directory*; None if there can be none."""
        if not shared_memory.is_supported():
            return None
        try:
            return cls(shared_memory.create_words(directory / POINTER_FILE, LABEL, 1))
        except OSError:
            return None

    @classmethod
    def open(cls, directory: Path) -> "Invitation | None":
        """Return the invitation of the running server of *directory*, if it has one."""
        words = shared_memory.open_words(directory / POINTER_FILE, LABEL, 1)
        return None if words is None else cls(words)

    def renew(self, until: float) -> None:
        """Invite the stores until that time since boot."""
        self._words[0] = int(1000 * until)

    @property
    def is_valid(self) -> bool:
        """Whether the server invites the stores now."""
        return 1000 * boot_seconds() < self._words[0]
