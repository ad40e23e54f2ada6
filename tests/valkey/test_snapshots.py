"""Tests that snapshots bound a Valkey's stored data, and that reaching the quota loses no write."""

import pytest
from tests.valkey.simulation import KeeperHost, KeeperSimulation, quota_bytes

from multipaxos.valkey import snapshots
from multipaxos.valkey.replication import RdbDownload
from multipaxos.valkey.stored_log import BALLAST_BYTES

MIB = 2**20
VALUE = "x" * (MIB // 8)
LOG_BYTES_MIN = 2 * MIB


@pytest.fixture(autouse=True)
def _short_log(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshots, "LOG_BYTES_MIN", LOG_BYTES_MIN)


def write_until_full(simulation: KeeperSimulation, primary: KeeperHost) -> dict[str, str]:
    """Add keys until Valkey stays full, and return them."""
    keys: dict[str, str] = {}
    while not primary.valkey.is_full:
        keys = simulation.write(primary, **{f"key{len(keys)}": VALUE})
        simulation.run(3 if primary.valkey.is_full else 0.1)
    return keys


def test_endless_writes_take_bounded_space(simulation: KeeperSimulation) -> None:
    primary = simulation.start_host()
    standby = simulation.start_host()
    sizes = []

    for number in range(60):
        keys = simulation.write(primary, **{f"key{number % 3}": f"{number}{VALUE}"})
        simulation.run(0.15)
        sizes.append(quota_bytes(simulation.keys))

    assert primary.keeper.counts["snapshots"] >= 3
    assert max(sizes) < 2 * LOG_BYTES_MIN + BALLAST_BYTES
    assert standby.keeper.counts["starts"] == 1  # Its Valkey was never restarted.
    assert simulation.data_after_replacing_all_hosts() == keys


def test_snapshot_in_the_middle_of_a_log_chunk_repeats_no_write(
    simulation: KeeperSimulation,
) -> None:
    primary = simulation.start_host()
    primary.send_request(long="x" * LOG_BYTES_MIN)
    simulation.run_until(lambda: simulation.log_head.offset)
    while not primary.keeper.counts["snapshots"]:
        primary.valkey.write(long="", n=simulation.loop.now)
        simulation.run(0.001)
    keys = simulation.write(primary)

    assert simulation.log_head.snapshot.log_start.offset < simulation.log_head.snapshot.offset
    assert simulation.data_after_replacing_all_hosts() == keys


def test_appends_overtake_a_snapshot_upload(simulation: KeeperSimulation) -> None:
    primary = simulation.start_host()
    simulation.write(primary, long="x" * LOG_BYTES_MIN)
    # Chunks that are uploaded but not committed are `incomplete`; `staged` is where they end.
    while not simulation.log_head.parts.incomplete:
        simulation.run(0.004)
    before = simulation.log_head.parts.staged

    keys = simulation.write(primary, a=1)

    assert before < simulation.log_head.parts.staged <= before + 3
    assert simulation.data_after_replacing_all_hosts() == keys
    simulation.run(5)
    assert quota_bytes(simulation.keys) < 1.5 * LOG_BYTES_MIN


def test_full_store_can_be_emptied(simulation: KeeperSimulation) -> None:
    simulation.quota_mib = 4
    keys = write_until_full(simulation, simulation.start_host())
    assert quota_bytes(simulation.keys) < 4 * MIB

    assert simulation.data_after_replacing_all_hosts() == keys
    (primary,) = simulation.hosts
    assert primary.valkey.is_full
    simulation.write(primary, **dict.fromkeys(keys, ""))
    simulation.run(5)

    assert not primary.valkey.is_full
    assert quota_bytes(simulation.keys) < MIB // 8 + BALLAST_BYTES


def test_quota_that_others_have_used_up_loses_nothing(simulation: KeeperSimulation) -> None:
    """Writes that Valkey has already applied may use a reserve above the quota."""
    simulation.quota_mib = 4
    primary = simulation.start_host()
    simulation.keys[b"other"] = bytes(3 * MIB)

    keys = write_until_full(simulation, primary)
    del simulation.keys[b"other"]
    simulation.run(3)

    assert not primary.valkey.is_full
    assert simulation.data_after_replacing_all_hosts() == keys != {}


def test_write_that_never_fits_ends_the_term(simulation: KeeperSimulation) -> None:
    """The write gets no reply and is rolled back, so that it does not block later writes."""
    simulation.quota_mib = 1
    primary = simulation.start_host()
    simulation.write(primary, a=1)

    replies = primary.send_request(long="x" * 2 * MIB)
    simulation.run(5)

    assert replies == []
    assert simulation.write(primary, b=1) == {"a": "1", "b": "1"}
    assert not primary.valkey.is_full


def test_snapshot_that_does_not_fit_stops_growth(simulation: KeeperSimulation) -> None:
    """Commands such as COPY add a lot of data with only a short log entry."""
    simulation.quota_mib = 1
    primary = simulation.start_host()
    primary.valkey.keys["copy"] = "x" * 2 * MIB

    while not primary.keeper.counts["failed_snapshots"]:
        simulation.write(primary, a=VALUE)
        simulation.run(1)
    assert primary.valkey.is_full
    simulation.quota_mib = 10
    simulation.run(5)

    assert not primary.valkey.is_full
    assert "copy" in simulation.data_after_replacing_all_hosts()


def test_rdb_file_older_than_the_log_is_not_used_as_a_snapshot(
    simulation: KeeperSimulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If Valkey is already writing a file for a client's SYNC, it gives the keeper that one too."""
    primary = simulation.start_host()
    files = [simulation.loop.run_until_complete(primary.valkey.dump())]
    dump = primary.valkey.dump

    async def shared_dump() -> RdbDownload:
        return files.pop() if files else await dump()

    monkeypatch.setattr(primary.valkey, "dump", shared_dump)
    keys = simulation.write(primary, long="x" * LOG_BYTES_MIN)
    simulation.run_until(lambda: primary.keeper.counts["snapshots"])

    assert simulation.data_after_replacing_all_hosts() == keys
