"""
The locks and files in the state directory of ``join()``.

Through them, the processes of one replica coordinate with each other and with the server that they
run in the background.

Each lock covers one byte of a file, and is taken with ``lockf``. It ends with its process, and a
forked child does not inherit it. But closing any descriptor of the file releases all the locks of a
process, so each process has only one :class:`ByteLocks` for a file.

The names of the files and servers, and the derivation of the keys, are a stored format. The
directory of the server ``app-0`` holds:

- ``app-0.*``: its state. ``app-0.stopped`` says why it must not be restarted.
- ``replica``: the entry of the peer list to which the directory belongs.
- ``cluster.toml`` and ``cluster.chains``: the configuration, and the clients' record of restores.
- ``cluster.key``, ``ca.pem`` and ``replica.pem``: derived from the secrets. They do not expire.
- ``secret``: the generated secret, if none was given.
- ``server.log``, ``server.log.1`` and ``server.note``: the log and the status file.
- ``server.invitation``: where the running server keeps its invitation, in shared memory.
- ``join.lock``, ``proxy.lock`` and ``cache-N.lock``: the lock files.

On Linux, ``join`` writes nothing elsewhere. A client's directory need not be writable, except for
``redis_url``.

On Windows, the directory cannot be deleted until its server has ended, about five seconds after the
program. So a run of tests leaves a temporary folder behind, without any data.
"""

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from multipaxos.system.calls import optional_call
from multipaxos.system.files import atomic_file
from multipaxos.system.native import native
from multipaxos.system.platforms import IS_WINDOWS

SERVER_LOCK_BYTE = 0
"""The byte that the server locks. Only the holder of this lock may write the server's files."""
LOG_FORWARDER_LOCK_BYTE = 1
"""The byte that is locked by the one application process that forwards the server's log."""
FIRST_IN_USE_BYTE = 2
"""A process that needs a server takes a shared lock at this offset plus its settings' hash."""
FINGERPRINT_BYTES = 7
"""The size of the settings' hash (fingerprint). As a file offset, it must be well below 2**63."""
LINGER_SECONDS = 5.0
"""How long the server keeps running while unused, so that it survives an application reload."""

DEFAULT_LOCAL_DIRECTORY = ".multipaxos"
CONFIG_FILE = "cluster.toml"
LOG_FILE = "server.log"
STATUS_FILE = "server.note"
OWNER_FILE = "replica"
"""Holds the address of the replica to which the directory belongs."""
PROXY_LOCK_FILE = "proxy.lock"
"""The lock file of the local Redis proxy. It has the same layout as the server's lock file."""
CACHE_LOCK_FILE = "cache-{database}.lock"
"""The lock file through which processes take turns at evicting keys from a database."""
CERTIFICATE_FILE = "replica.pem"
"""The server's certificate and key. Each start of the server makes new ones."""
STARTING = "is starting"
"""The trouble in the status of a server that does not listen yet."""
STOPPED_SUFFIX = ".stopped"
"""The file with the server's uid and this suffix says why a restart would not help."""


def refuse_root_in_foreign_directory(directory: Path) -> None:
    """Raise PermissionError if we would leave files behind that its user cannot open."""
    is_root = not IS_WINDOWS and os.geteuid() == 0
    if is_root and directory.exists() and directory.stat().st_uid != 0:
        raise PermissionError(f"{directory} belongs to another user: run as that user")


class ByteLocks:
    """The locks of this process on one file in *directory*. No method blocks."""

    def __init__(self, directory: Path, name: str = "join.lock") -> None:
        self._path = directory / name
        self._descriptor_and_stat: tuple[int, os.stat_result] | None = None
        self._fingerprint_in_use: int | None = None

    def open(self) -> None:
        """Open the file. Open it again if it was deleted, or if the program has closed it."""
        if self._descriptor_and_stat is not None:
            descriptor, opened_stat = self._descriptor_and_stat
            with suppress(OSError):
                current_stats = os.fstat(descriptor), self._path.stat()
                if all(os.path.samestat(opened_stat, stat) for stat in current_stats):
                    return
        directory = self._path.parent
        refuse_root_in_foreign_directory(directory)
        # The old descriptor is not closed, because its number may belong to another file by now.
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor = native.open_private(self._path)
        self._descriptor_and_stat = descriptor, os.fstat(descriptor)

    @property
    def descriptor(self) -> int:
        """The descriptor of the open file."""
        assert self._descriptor_and_stat is not None, "the file is opened first"
        descriptor, _ = self._descriptor_and_stat
        return descriptor

    def try_lock(self, byte: int, *, is_shared: bool = False) -> bool:
        """Try to lock *byte*; return False if another process holds a conflicting lock."""
        return native.lock_bytes(self.descriptor, byte, is_shared=is_shared)

    def release(self, byte: int) -> None:
        """Unlock *byte*, if this process has locked it."""
        if self._descriptor_and_stat is not None:
            native.unlock_bytes(self.descriptor, byte)

    def mark_in_use(self, fingerprint: int | None) -> None:
        """Signal that this process needs only the server with *fingerprint*, or none if None."""
        previous = self._fingerprint_in_use
        self._fingerprint_in_use = fingerprint
        if previous is not None and previous != fingerprint:
            self.release(FIRST_IN_USE_BYTE + previous)
        if fingerprint is not None:
            self.try_lock(FIRST_IN_USE_BYTE + fingerprint, is_shared=True)

    def has_server(self) -> bool:
        """Return whether another process has locked SERVER_LOCK_BYTE."""
        return native.is_first_byte_locked(self.descriptor)

    def is_in_use(self) -> bool:
        """Return whether another process needs a server, with any settings."""
        with suppress(OSError):
            if native.lock_bytes(self.descriptor, FIRST_IN_USE_BYTE, 256**FINGERPRINT_BYTES):
                native.unlock_bytes(self.descriptor, FIRST_IN_USE_BYTE, 256**FINGERPRINT_BYTES)
                return False
        return True


class ProcessStatus(NamedTuple):
    """The content of the status file, written by the most recently started server."""

    fingerprint: int = 0
    """The fingerprint of its settings."""
    trouble: str = ""
    """Why it does not take part in consensus; empty if it does."""
    failure: str = ""
    """Why it has stopped. The next server keeps this until it has started."""
    has_ended: bool = True
    """False while it runs, and after it was killed."""
    is_retired: bool = False
    """Whether it has exited because it is neither a configured peer nor a cluster member."""
    network: int = 0
    """The network namespace in which it runs; 0 if that is unknown."""


def network_namespace_id() -> int:
    """Return the id of this process's network namespace, or 0. Each container has its own."""
    namespace = Path("/proc/self/ns/net")
    with optional_call:
        namespace_id = namespace.stat().st_ino
        if namespace.stat().st_ino == namespace_id:  # gVisor makes up a new number for each call.
            return namespace_id
    return 0


def read_status(directory: Path) -> ProcessStatus:
    """Return the status in *directory*, or an empty status. Another release may have written it."""
    try:
        fields = json.loads((directory / STATUS_FILE).read_bytes())
        known_fields = {name: fields[name] for name in ProcessStatus._fields if name in fields}
        return ProcessStatus(**known_fields)
    except (OSError, ValueError, TypeError):
        return ProcessStatus()


def write_status(directory: Path, status: ProcessStatus) -> None:
    """Replace the status file in *directory*, ignoring disk errors."""
    with suppress(OSError):
        write_file(directory / STATUS_FILE, json.dumps(status._asdict()).encode(), is_durable=False)


def read_text_or_empty(path: Path) -> str:
    """Return the text of the file *path*; empty if there is no such file."""
    try:
        return path.read_text(encoding="utf-8", errors="replace").strip()
    except FileNotFoundError:
        return ""


def write_file(path: Path, content: bytes, *, is_durable: bool = True) -> None:
    """Atomically replace *path* with a file that only its owner can read."""
    with atomic_file(path, is_durable=is_durable) as file:
        file.write(content)
