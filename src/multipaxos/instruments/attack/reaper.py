"""
Kills leftover node processes when our fault-injection harness exits or is killed.

This runs as a script in a process of its own. The harness writes a line to its standard input with
the process id of each node that starts, and the negated id of each node that has ended.
Only a process that leaves its node's process group escapes.
"""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import suppress


def kill_tree(pid: int) -> None:
    """Kill the process *pid*, which leads a process group, and its descendants."""
    if sys.platform == "win32":
        with suppress(OSError):
            command = ["taskkill", "/F", "/T", "/PID", str(pid)]
            subprocess.run(command, capture_output=True, check=False)  # noqa: S603
        with suppress(OSError):
            os.kill(pid, signal.SIGTERM)  # In case taskkill has failed.
    else:
        with suppress(OSError):
            os.killpg(pid, signal.SIGKILL)


def main(folder: str) -> None:
    """Wait for the end of the input, then kill the nodes and remove the *folder* of their logs."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    running_pids: set[int] = set()
    for pid in map(int, sys.stdin):
        if pid > 0:
            running_pids.add(pid)
        else:
            running_pids.discard(-pid)
    for pid in running_pids:
        kill_tree(pid)
    shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    main(sys.argv[1])
