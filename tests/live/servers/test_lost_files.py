"""A real server notices that its state directory was deleted, without waiting for its next save."""

import shutil
from pathlib import Path

from harness.live.cluster import WAIT_SECONDS_MAX, LiveCluster

from multipaxos.instruments.cli.server_harness import ServerProcess, wait_until


def test_an_idle_server_stops_when_its_files_are_gone(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, master=False)
    server = ServerProcess("A", cluster.options)
    try:
        state = cluster.state_directory / "A.state"
        assert wait_until(lambda: server.is_ready and state.exists(), seconds=WAIT_SECONDS_MAX)

        shutil.rmtree(cluster.state_directory, ignore_errors=True)

        assert wait_until(lambda: server.exit_code is not None, seconds=WAIT_SECONDS_MAX)
    finally:
        server.kill()
    assert server.exit_code == 1
    assert "by another program" in " ".join(server.lines)
