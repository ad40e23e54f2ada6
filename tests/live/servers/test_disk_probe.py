"""
Tests of an idle server's disk work: periodic probe writes, and finishing a checkpoint.

The servers are embedded in the test's process. A server's birth would change if it concluded that
its disk had been rolled back, and rejoined.
"""

import errno
from pathlib import Path

import pytest
from tests.live.embedding.test_embedding import make_servers, poll_until, run_async, running_servers

from multipaxos.runtime.node import node
from multipaxos.runtime.storage import LogStorage, file_system

pytestmark = pytest.mark.live


def test_disk_probes_keep_the_state_and_do_not_trigger_rollback_detection(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Peers detect a rollback by the save counter, which a probe increments like any save."""
    monkeypatch.setattr(node, "DISK_PROBE_SECONDS", 0)

    async def main() -> None:
        a, *_ = stores = make_servers(tmp_path, master=False)
        async with running_servers(*stores):
            await a.set("", "kept")
            old_server = a.server
            assert old_server is not None
            saves = old_server.storage.saves
            await poll_until(lambda: old_server.storage.saves >= saves + 3)
            await a.stop()
            await a.start()

            assert await a.get() == "kept"
            assert a.server is not None
            assert a.server.replica.birth == old_server.replica.birth

    run_async(main())


def test_a_disk_failure_stops_an_idle_server(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise two dead disks would pass for a healthy cluster until the next write."""

    def fail(*_: object) -> None:
        raise OSError(errno.EIO, "Input/output error")

    async def main() -> None:
        halt_reasons: list[str] = []
        (store,) = make_servers(tmp_path, "A", master=False, on_halt=halt_reasons.append)
        async with running_servers(store):
            await store.wait_until_ready()
            monkeypatch.setattr(file_system._RealFile, "sync", fail)  # noqa: SLF001
            monkeypatch.setattr(node, "DISK_PROBE_SECONDS", 0)

            await poll_until(lambda: bool(halt_reasons))

            assert "Input/output error" in halt_reasons[0]

    run_async(main())


def test_an_idle_server_completes_its_unfinished_checkpoint(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An unfinished checkpoint keeps an old state in memory, and a second file on disk."""
    monkeypatch.setattr(node, "DISK_PROBE_SECONDS", float("inf"))
    monkeypatch.setattr(LogStorage, "replay_bytes", 1000)  # Makes checkpoints frequent.

    async def main() -> None:
        (store,) = make_servers(tmp_path, "A", master=False, state="dictionary")
        unfinished = tmp_path / "A.state.new"
        async with running_servers(store):
            while not unfinished.exists():
                await store.set_many({str(number): "x" * 1000 for number in range(300)})

            await poll_until(lambda: not unfinished.exists())

    run_async(main())
