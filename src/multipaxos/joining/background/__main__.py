"""
Takes the lock of the server or the proxy, runs it, and ends it once it is unused.

Its arguments are ``DIRECTORY [proxy]``.

Each application process that needs it holds a shared lock on one byte of a lock file. The byte's
offset depends on the fingerprint (hash) of the settings. Without such a lock, this process exits.

Several application processes may start it at once. Only the first copy gets the server lock, and
the others exit before they have imported anything large. The exit code is never 3 or 4, because
gunicorn stops if it reaps such a child.
"""

import json
import os
import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from threading import Thread
from typing import Any

from multipaxos.joining.background import LAUNCH_CONFIG_VARIABLE
from multipaxos.joining.directory import (
    FIRST_IN_USE_BYTE,
    LINGER_SECONDS,
    PROXY_LOCK_FILE,
    SERVER_LOCK_BYTE,
    STARTING,
    ByteLocks,
    ProcessStatus,
    network_namespace_id,
    read_status,
    write_status,
)
from multipaxos.system.clock import boot_seconds
from multipaxos.system.native import native

POLL_SECONDS = 0.5
PORT_WAIT_SECONDS = 2.0
"""How long to wait for an old proxy, whose directory was deleted, to release the port."""
LOCK_ATTEMPTS = 10
"""Retries are needed because an application process briefly holds the lock to write the files."""
LOCK_PAUSE_SECONDS = 0.05


def main() -> int:
    """Run the server or the proxy, unless it is running already; return the exit code."""
    native.detach_from_parent()
    directory = Path(sys.argv[1])
    launch_config = json.loads(os.environ.pop(LAUNCH_CONFIG_VARIABLE))
    if "proxy" in sys.argv[2:]:
        return _run_proxy(directory, launch_config)
    return _run_server(directory, launch_config)


def _run_server(directory: Path, launch_config: dict[str, Any]) -> int:
    locks = ByteLocks(directory)
    # Continue in an orphaned child, so that an application that waits for its children cannot hang.
    if not native.run_daemonized(lambda: _take_lock(locks)):
        return 0
    fingerprint = launch_config["fingerprint"]
    failure = read_status(directory).failure
    status = ProcessStatus(
        fingerprint,
        trouble=STARTING,
        failure=failure,
        has_ended=False,
        network=network_namespace_id(),
    )
    write_status(directory, status)
    in_use_byte = FIRST_IN_USE_BYTE + fingerprint
    Thread(target=_stop_when_unused, args=(locks, in_use_byte), daemon=True).start()
    try:
        from multipaxos.joining.background.server import serve  # noqa: PLC0415 - only the lock holder needs it

        return serve(directory, launch_config, status, locks)
    except Exception as error:
        failure = f"{type(error).__name__}: {error}"
        write_status(directory, ProcessStatus(fingerprint, failure=failure))
        raise


def _take_lock(locks: ByteLocks) -> bool:
    locks.open()
    for _ in range(LOCK_ATTEMPTS):
        if locks.try_lock(SERVER_LOCK_BYTE):
            return True
        time.sleep(LOCK_PAUSE_SECONDS)
    return False


def _run_proxy(directory: Path, launch_config: dict[str, Any]) -> int:
    locks = ByteLocks(directory, PROXY_LOCK_FILE)
    # A client that connects during the slow imports waits in the socket's backlog.
    listener = native.run_daemonized(lambda: _listen_and_lock(locks, *launch_config["address"]))
    if listener is None:
        return 0
    in_use_byte = FIRST_IN_USE_BYTE + launch_config["fingerprint"]
    keep_lock = partial(_lock_again_if_deleted, locks)
    Thread(target=_stop_when_unused, args=(locks, in_use_byte, keep_lock), daemon=True).start()
    from multipaxos.joining.background.proxy import serve  # noqa: PLC0415 - only the lock holder needs it

    return serve(directory, launch_config, listener, lambda: _is_used(locks, in_use_byte))


def _listen_and_lock(locks: ByteLocks, host: str, port: int) -> socket.socket | None:
    """Listen before taking the lock, because the lock signals that the port is open."""
    locks.open()
    deadline = boot_seconds() + PORT_WAIT_SECONDS
    while not locks.has_server():
        try:
            listener = socket.create_server((host, port), backlog=socket.SOMAXCONN)
        except OSError as error:
            if boot_seconds() >= deadline:
                reason = os.strerror(error.errno or 0)
                sys.exit(f"the proxy of redis_url cannot listen at {host}:{port}: {reason}")
            time.sleep(LOCK_PAUSE_SECONDS)
        else:
            return listener if _take_lock(locks) else None
    return None


def _lock_again_if_deleted(locks: ByteLocks) -> None:
    """Without its lock, a proxy would look like another program that has taken the port."""
    with suppress(OSError):
        locks.open()
        locks.try_lock(SERVER_LOCK_BYTE)


def _stop_when_unused(
    locks: ByteLocks, in_use_byte: int, while_used: Callable[[], None] = lambda: None
) -> None:
    used_at = boot_seconds()
    while boot_seconds() < used_at + LINGER_SECONDS:
        time.sleep(POLL_SECONDS)
        if _is_used(locks, in_use_byte):
            used_at = boot_seconds()
            while_used()
        elif os.fstat(locks.descriptor).st_nlink == 0:
            break  # The directory was deleted, so no process can come back to it.
    native.terminate_self()


def _is_used(locks: ByteLocks, in_use_byte: int) -> bool:
    """Return whether an application process holds a shared lock on *in_use_byte*."""
    if not locks.try_lock(in_use_byte):
        return True
    locks.release(in_use_byte)
    return False


if __name__ == "__main__":
    sys.exit(main())
