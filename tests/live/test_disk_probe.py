"""Real servers that nobody asks for anything still find out whether their disks work."""

import errno
from pathlib import Path

import pytest
from tests.live.test_embedding import run, running, servers, until

from multipaxos.runtime.node import node
from multipaxos.runtime.storage import LogStorage, file_system

pytestmark = pytest.mark.live


@pytest.mark.parametrize("storage", ["log", "sqlite", "json"])
def test_probes_keep_the_state_and_raise_no_alarm_for_an_old_copy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, storage: str
) -> None:
    """The peers see the count of saves, which a probe raises like any save."""
    monkeypatch.setattr(node, "PROBE_SECONDS", 0)

    async def main() -> None:
        a, *_ = values = servers(tmp_path, storage=storage, master=False)
        async with running(*values):
            await a.set("kept")
            before = a.server
            assert before is not None
            saves = before.storage.saves
            await until(lambda: before.storage.saves >= saves + 3)
            await a.stop()
            await a.start()

            assert await a.get() == "kept"
            assert a.server is not None
            assert a.server.replica.birth == before.replica.birth

    run(main())


def test_a_disk_that_fails_at_rest_stops_its_server(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise two dead disks would pass for a healthy cluster until the next write."""

    def fail(*_: object) -> None:
        raise OSError(errno.EIO, "Input/output error")

    async def main() -> None:
        reasons: list[str] = []
        (value,) = servers(tmp_path, "A", master=False, on_halt=reasons.append)
        async with running(value):
            await value.wait_until_ready()
            monkeypatch.setattr(file_system._RealFile, "sync", fail)  # noqa: SLF001
            monkeypatch.setattr(node, "PROBE_SECONDS", 0)

            await until(lambda: bool(reasons))

            assert "Input/output error" in reasons[0]

    run(main())


def test_a_checkpoint_that_was_begun_is_completed_at_rest(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Until then it holds an old state in memory, and a second file on the disk."""
    monkeypatch.setattr(node, "PROBE_SECONDS", float("inf"))
    monkeypatch.setattr(LogStorage, "replay_bytes", 1000)

    async def main() -> None:
        (value,) = servers(tmp_path, "A", master=False, state="dictionary")
        unfinished = tmp_path / "A.state.new"
        async with running(value):
            while not unfinished.exists():
                await value.set_many({str(number): "x" * 1000 for number in range(300)})

            await until(lambda: not unfinished.exists())

    run(main())
