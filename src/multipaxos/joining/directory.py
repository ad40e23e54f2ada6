"""
A replica's directory: the locks and files through which its processes cooperate.

All locks are bytes of one file, taken with ``lockf``. Such a lock ends with its process, and a
forked child does not inherit it. But closing any descriptor of the file releases all the locks of a
process, so each process has only one :class:`ByteLocks` for a file.
"""

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from multipaxos.system.files import atomic_file
from multipaxos.system.native import native
from multipaxos.system.platforms import IS_WINDOWS

SERVER_LOCK_BYTE = 0
"""The byte that the server locks. Only the holder of this lock may write the server's files."""
LOG_FORWARDER_LOCK_BYTE = 1
"""The byte that is locked by the one process of the program that writes the replica's log lines."""
FIRST_IN_USE_BYTE = 2
"""Each process that wants a server shares the lock on this byte plus its settings' fingerprint."""
FINGERPRINT_BYTES = 7
"""The fingerprint is a position in a file, so it must be well below 2**63."""

CONFIG_FILE, LOG_FILE, STATUS_FILE, OWNER_FILE = (
    "cluster.toml",
    "server.log",
    "server.note",
    "replica",
)
"""The names of the files. The owner is the entry to which the directory belongs."""
PROXY_LOCK_FILE = "proxy.lock"
"""A second file of locks, in which the proxy takes the place of the server."""
CACHE_LOCK_FILE = "cache.lock"
"""A third file of locks, with a byte for each database. The holder evicts from that database."""
CERTIFICATE_FILE = "replica.pem"
"""The server's certificate and key. Each start of the server makes new ones."""
STOPPED_SUFFIX = ".stopped"
"""The file with the server's uid and this suffix says why a restart would not help."""


class ByteLocks:
    """The locks of this process in *directory*. No method waits."""

    def __init__(self, directory: Path, name: str = "join.lock") -> None:
        """Open nothing yet."""
        self._path = directory / name
        self._descriptor_and_stat: tuple[int, os.stat_result] | None = None
        self._fingerprint_in_use: int | None = None

    def open(self) -> None:
        """Open the file. Open it again if it was deleted, or if the program has closed it."""
        if self._descriptor_and_stat is not None:
            descriptor, opened_stat = self._descriptor_and_stat
            with suppress(OSError):
                if all(
                    os.path.samestat(opened_stat, os.stat(file))
                    for file in (descriptor, self._path)
                ):  # noqa: PTH116
                    return
        directory = self._path.parent
        # Root would leave files behind that the directory's user cannot open.
        is_root = not IS_WINDOWS and os.geteuid() == 0
        if is_root and directory.exists() and directory.stat().st_uid != 0:
            raise PermissionError(f"{directory} belongs to another user: run as that user")
        # The old descriptor is not closed, because its number may belong to another file by now.
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor = native.open_private(self._path)
        self._descriptor_and_stat = descriptor, os.fstat(descriptor)

    @property
    def descriptor(self) -> int:
        """The descriptor of the open file."""
        assert self._descriptor_and_stat is not None, "the file is opened first"
        return self._descriptor_and_stat[0]

    def try_lock(self, byte: int, *, is_shared: bool = False) -> bool:
        """Lock *byte*, unless another process is in the way; return whether it is locked now."""
        return native.lock_bytes(self.descriptor, byte, is_shared=is_shared)

    def release(self, byte: int) -> None:
        """Unlock *byte*, if this process has locked it."""
        if self._descriptor_and_stat is not None:
            native.unlock_bytes(self.descriptor, byte)

    def mark_in_use(self, fingerprint: int | None) -> None:
        """Show that this process wants the server with these settings, and no other server."""
        previous, self._fingerprint_in_use = self._fingerprint_in_use, fingerprint
        if previous is not None and previous != fingerprint:
            self.release(FIRST_IN_USE_BYTE + previous)
        if fingerprint is not None:
            self.try_lock(FIRST_IN_USE_BYTE + fingerprint, is_shared=True)

    def has_server(self) -> bool:
        """Tell whether another process has the lock SERVER."""
        return native.is_first_byte_locked(self.descriptor)

    def is_in_use(self) -> bool:
        """Tell whether another process wants a server, with whatever settings."""
        with suppress(OSError):
            if native.lock_bytes(self.descriptor, FIRST_IN_USE_BYTE, 256**FINGERPRINT_BYTES):
                native.unlock_bytes(self.descriptor, FIRST_IN_USE_BYTE, 256**FINGERPRINT_BYTES)
                return False
        return True


class ServerStatus(NamedTuple):
    """What the newest server of a directory says about itself."""

    fingerprint: int = 0
    """The fingerprint of its settings."""
    trouble: str = ""
    """Why it takes no part in decisions."""
    failure: str = ""
    """Why it has stopped. The next server keeps this until it has started."""
    has_ended: bool = True
    """False while it runs, and after it was killed."""
    is_retired: bool = False
    """Whether it has ended because it is neither on the list nor a member."""
    network: int = 0
    """The network namespace in which it runs; 0 if that is unknown."""


def network_namespace_id() -> int:
    """Return the id of this process's network namespace, or 0. Each container has its own."""
    with suppress(OSError):
        return 0 if IS_WINDOWS else Path("/proc/self/ns/net").stat().st_ino
    return 0


def read_status(directory: Path) -> ServerStatus:
    """Return the status in *directory*, or an empty status. Another release may have written it."""
    try:
        fields = json.loads((directory / STATUS_FILE).read_bytes())
        return ServerStatus(
            **{name: fields[name] for name in ServerStatus._fields if name in fields}
        )
    except (OSError, ValueError, TypeError):
        return ServerStatus()


def write_status(directory: Path, status: ServerStatus) -> None:
    """Replace the status in *directory*, if the disk allows that."""
    with suppress(OSError):
        write_file(directory / STATUS_FILE, json.dumps(status._asdict()).encode(), is_durable=False)


def read_text_or_empty(path: Path) -> str:
    """Return the text of the file *path*; empty if there is no such file."""
    try:
        return path.read_text(encoding="utf-8", errors="replace").strip()
    except FileNotFoundError:
        return ""


def write_file(path: Path, content: bytes, *, is_durable: bool = True) -> None:
    """Replace the private file *path*."""
    with atomic_file(path, is_durable=is_durable) as file:
        file.write(content)
