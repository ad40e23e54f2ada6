"""Tests a server as PID 1 of a minimal container, built with unshare."""

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from harness.live.cluster import WAIT_SECONDS_MAX, LiveCluster

from multipaxos.instruments.cli.server_harness import ServerProcess, wait_until

pytestmark = [pytest.mark.live]

TOOLS = ("unshare", "nsenter", "mount", "sh")
# Everything except the state directory is read-only.
CONTAINER_COMMAND = (
    *("unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-ec"),
    'mount --bind "$0" "$0"; mount -o remount,bind,ro /; exec "$@"',
)


def child_pids(pid: int) -> list[int]:
    """Return the children of *pid*, including zombies."""
    text = Path(f"/proc/{pid}/task/{pid}/children").read_text(encoding="ascii")
    return [int(child) for child in text.split()]


@pytest.mark.skipif(
    not hasattr(os, "geteuid") or os.geteuid() != 0 or not all(map(shutil.which, TOOLS)),
    reason="only root can make a container, with unshare and nsenter",
)
def test_a_server_can_be_the_first_process_of_a_container(tmp_path: Path) -> None:
    """The server must write only to its state directory, reap orphans, and exit on SIGTERM."""
    cluster = LiveCluster(tmp_path, master=False)
    cluster.state_directory.mkdir(mode=0o700)
    program = (*CONTAINER_COMMAND, str(cluster.state_directory), sys.executable, "-m", "multipaxos")
    server = ServerProcess("A", cluster.options, program=program)
    try:
        assert wait_until(lambda: server.is_ready, seconds=WAIT_SECONDS_MAX), server.lines
        assert "server A of cluster live, process 1" in server.lines
        (init_pid,) = child_pids(server.pid)

        enter = ["nsenter", "--target", str(init_pid), "--pid", "--mount"]
        subprocess.run([*enter, "sh", "-c", "(sleep 0 &)"], check=True)
        assert wait_until(lambda: child_pids(init_pid) == [], seconds=WAIT_SECONDS_MAX)

        os.kill(init_pid, signal.SIGTERM)
        assert wait_until(lambda: server.exit_code is not None, seconds=WAIT_SECONDS_MAX)
        assert server.exit_code == 0
    finally:
        server.kill()
