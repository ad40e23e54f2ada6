"""
A replica's server or proxy: ``python -m multipaxos.joining.background DIRECTORY [proxy]``.

Several of the program's processes may start it at once. Only the first gets the lock, and the
others exit before they have imported anything large. The exit code is never 3 or 4, because
gunicorn stops if it reaps such a child.
"""

import json
import os
import socket
import sys
import time
from pathlib import Path
from threading import Thread
from typing import Any

from multipaxos.joining.directory import (
    PROXY_LOCKS,
    SERVER,
    USERS,
    Locks,
    ServerStatus,
    own_network,
    read_status,
    write_status,
)
from multipaxos.system.clock import boot_seconds
from multipaxos.system.native import native

ORDER_VARIABLE = "MULTIPAXOS_JOINED"
"""Holds the settings as JSON. Other users could read the secrets in a command line."""
LOOK_SECONDS = 0.5
LINGER_SECONDS = 5.0
"""How long the server outlasts the last process that wants it. That carries it through a reload."""
PORT_SECONDS = 2.0
"""Within this time, the proxy of a deleted directory gives up its port."""
LOCK_ATTEMPTS, LOCK_PAUSE_SECONDS = 10, 0.05
"""A process of the program holds the server's lock for a moment, while it writes the files."""


def main() -> int:
    """Run the server or the proxy, unless the directory has it already; return the exit code."""
    native.leave_the_program()
    directory, order = Path(sys.argv[1]), json.loads(os.environ.pop(ORDER_VARIABLE))
    return (_run_proxy if "proxy" in sys.argv[2:] else _run_server)(directory, order)


def _run_server(directory: Path, order: dict[str, Any]) -> int:
    locks = Locks(directory)
    if not native.as_orphan(lambda: _take_lock(locks)):
        return 0
    fingerprint, failure = order["fingerprint"], read_status(directory).failure
    status = ServerStatus(
        fingerprint, "is starting", failure, has_ended=False, network=own_network()
    )
    write_status(directory, status)
    Thread(target=_stop_when_unused, args=(locks, USERS + fingerprint), daemon=True).start()
    try:
        from multipaxos.joining.server import serve  # noqa: PLC0415 - only the winner needs it

        return serve(directory, order, status, locks)
    except Exception as error:
        write_status(
            directory, ServerStatus(fingerprint, failure=f"{type(error).__name__}: {error}")
        )
        raise


def _take_lock(locks: Locks) -> bool:
    locks.open()
    for _ in range(LOCK_ATTEMPTS):
        if locks.take(SERVER):
            return True
        time.sleep(LOCK_PAUSE_SECONDS)
    return False


def _run_proxy(directory: Path, order: dict[str, Any]) -> int:
    locks = Locks(directory, PROXY_LOCKS)
    # A client that connects during the slow imports waits in the socket's backlog.
    if (listener := native.as_orphan(lambda: _take_port(locks, *order["address"]))) is None:
        return 0
    users = USERS + order["fingerprint"]
    Thread(target=_stop_when_unused, args=(locks, users), daemon=True).start()
    from multipaxos.joining.proxy import serve  # noqa: PLC0415 - only the winner needs it

    return serve(directory, order, listener, lambda: _is_used(locks, users))


def _take_port(locks: Locks, host: str, port: int) -> socket.socket | None:
    """Listen, and then take the lock, which so tells the program that the port is open."""
    locks.open()
    end = boot_seconds() + PORT_SECONDS
    while not locks.has_server():
        try:
            listener = socket.create_server((host, port), backlog=socket.SOMAXCONN)
        except OSError as error:
            if boot_seconds() >= end:
                why = os.strerror(error.errno or 0)
                sys.exit(f"the proxy of redis_url cannot listen at {host}:{port}: {why}")
            time.sleep(LOCK_PAUSE_SECONDS)
        else:
            return listener if _take_lock(locks) else None
    return None


def _stop_when_unused(locks: Locks, users: int) -> None:
    used_at = boot_seconds()
    while boot_seconds() < used_at + LINGER_SECONDS:
        time.sleep(LOOK_SECONDS)
        if _is_used(locks, users):
            used_at = boot_seconds()
        elif os.fstat(locks.descriptor).st_nlink == 0:
            break  # The directory was deleted, so no process can come back to it.
    native.terminate_self()


def _is_used(locks: Locks, users: int) -> bool:
    """Tell whether a process of the program shares the lock on the byte *users*."""
    if not locks.take(users):
        return True
    locks.release(users)
    return False


if __name__ == "__main__":
    sys.exit(main())
