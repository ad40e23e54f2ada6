"""
The sandboxed subprocess in which a student's solution to an exercise is checked.

The limits come from the operating system and Python's audit hooks. They stop a careless solution,
not one that is written to escape.
"""

import _thread
import json
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any

from multipaxos.instruments.practice.catalogue import exercises
from multipaxos.instruments.practice.checking import check_solution
from multipaxos.instruments.practice.solution import watchdog

RESULT_FILE = "verdict.json"
CPU_SECONDS_MAX = 30
LIMITS = {
    "RLIMIT_CPU": CPU_SECONDS_MAX,
    "RLIMIT_AS": 2**30,
    "RLIMIT_FSIZE": 2**20,
    "RLIMIT_NOFILE": 64,
    "RLIMIT_NPROC": 0,
    "RLIMIT_CORE": 0,
}
"""Resource limits of the process: processor seconds, bytes of memory, file size, and so on."""

CALL_SECONDS_MAX = 1.0
"""A call that computes for this long counts as an endless loop."""

FORBIDDEN_AUDIT_EVENTS = {
    "socket.": "use the network",
    "subprocess.": "start programs",
    "os.exec": "start programs",
    "os.fork": "start programs",
    "os.posix_spawn": "start programs",
    "os.system": "start programs",
    "_thread.": "start threads",
    "ctypes.": "reach past Python",
    "resource.": "change its limits",
    "os.kill": "send signals",
    "os.chmod": "change files",
    "os.chown": "change files",
    "os.link": "change files",
    "os.mkdir": "change files",
    "os.remove": "change files",
    "os.rename": "change files",
    "os.rmdir": "change files",
    "os.symlink": "change files",
    "os.truncate": "change files",
    "os.utime": "change files",
    "shutil.": "change files",
}
"""Prefixes of forbidden audit events, and how to describe them."""

WRITE_FLAGS = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC


def main() -> None:
    """Check the solution that the command line names, and leave the verdict in a file."""
    name = sys.argv[1]
    exercises()  # Load the exercises before the restrictions apply.
    with Path(RESULT_FILE).open("w", encoding="ascii") as result:
        _set_resource_limits()
        _start_watchdog(f"{name}.py")
        vars(time)["sleep"] = _forbid_sleep
        sys.addaudithook(_make_audit_hook())
        json.dump(asdict(check_solution(name)), result)
    with suppress(OSError):
        sys.stdout.flush()
    # Skip any exit handlers that the solution registered.
    os._exit(0)


def _set_resource_limits() -> None:
    try:
        import resource  # noqa: PLC0415 - Windows lacks it
    except ImportError:
        return
    for name, limit in LIMITS.items():
        resource_id = getattr(resource, name)
        # Some systems lack some limits, and a hard limit cannot be raised.
        with suppress(ValueError, OSError):
            _, hard = resource.getrlimit(resource_id)
            effective = limit if hard == resource.RLIM_INFINITY else min(limit, hard)
            resource.setrlimit(resource_id, (effective, effective))


def _start_watchdog(filename: str) -> None:
    """Raise OutOfTimeError in any call into *filename* that computes for too long."""
    if not hasattr(signal, "setitimer"):
        signal.signal(signal.SIGINT, watchdog(filename))
        threading.Thread(target=_emulate_cpu_timer, daemon=True).start()
        return
    signal.signal(signal.SIGVTALRM, watchdog(filename))
    # Most endless loops start in the first test case: an early signal halves the wait for them.
    signal.setitimer(signal.ITIMER_VIRTUAL, CALL_SECONDS_MAX / 10, CALL_SECONDS_MAX)


def _emulate_cpu_timer() -> None:
    """Interrupt the main thread as it uses processor time: Windows has no timer for that."""
    due = time.process_time()
    while True:
        threading.Event().wait(CALL_SECONDS_MAX / 10)
        if time.process_time() >= due:
            _thread.interrupt_main()
            due = time.process_time() + CALL_SECONDS_MAX


def _forbid_sleep(_seconds: float) -> None:
    raise PermissionError("a solution may not sleep")


def _make_audit_hook() -> Callable[[str, tuple[Any, ...]], None]:
    """Return an audit hook that raises PermissionError for forbidden actions."""
    # Python reads its own modules when they are imported.
    readable = [Path(path).resolve() for path in (".", *sys.path)]

    def audit(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "open":
            path, _, flags = arguments
            if isinstance(path, str | bytes):
                _check_file(Path(os.fsdecode(path)).resolve(), flags, readable)
            return
        for prefix, action in FORBIDDEN_AUDIT_EVENTS.items():
            if event.startswith(prefix):
                raise PermissionError(f"a solution may not {action}")

    return audit


def _check_file(path: Path, flags: int, readable: Sequence[Path]) -> None:
    if flags & WRITE_FLAGS:
        raise PermissionError("a solution may not write files")
    if not any(path.is_relative_to(folder) for folder in readable):
        raise PermissionError("a solution may not read files")
