"""
Tests that snapshots bound a Valkey's stored data, and that reaching the quota loses no write.

A keeper runs a Valkey. During its term as primary, it stores a log of writes and snapshots in the
Paxos cluster. The log head describes both; its ``parts`` are the snapshot chunks. The ballast is a
filler key that is deleted to free space in a full cluster.

The simulation's ``write`` returns all of Valkey's data, and an empty value deletes a key.
"""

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


def write_until_full(world: KeeperSimulation, primary: KeeperHost) -> dict[str, str]:
    """Add keys until Valkey stays full, and return them."""
    keys: dict[str, str] = {}
    while not primary.valkey.is_full:
        keys = world.write(primary, **{f"key{len(keys)}": VALUE})
        world.run(3 if primary.valkey.is_full else 0.1)
    return keys


def test_endless_writes_take_bounded_space(world: KeeperSimulation) -> None:
    primary = world.start_host()
    standby = world.start_host()
    sizes = []

    for number in range(60):
        keys = world.write(primary, **{f"key{number % 3}": f"{number}{VALUE}"})
        world.run(0.15)
        sizes.append(quota_bytes(world.keys))

    assert primary.keeper.counts["snapshots"] >= 3
    assert max(sizes) < 2 * LOG_BYTES_MIN + BALLAST_BYTES
    assert standby.keeper.counts["starts"] == 1
    assert world.reload_on_new_host() == keys


def test_snapshot_in_the_middle_of_a_log_chunk_repeats_no_write(world: KeeperSimulation) -> None:
    primary = world.start_host()
    primary.send_request(long="x" * LOG_BYTES_MIN)
    world.run_until(lambda: world.log_head.offset)
    while not primary.keeper.counts["snapshots"]:
        primary.valkey.write(long="", n=world.loop.now)
        world.run(0.001)
    keys = world.write(primary)

    assert world.log_head.snapshot.log_start.offset < world.log_head.snapshot.offset
    assert world.reload_on_new_host() == keys


def test_appends_overtake_a_snapshot_upload(world: KeeperSimulation) -> None:
    primary = world.start_host()
    world.write(primary, long="x" * LOG_BYTES_MIN)
    while not world.log_head.parts.incomplete:
        world.run(0.004)
    before = world.log_head.parts.staged

    keys = world.write(primary, a=1)

    assert before < world.log_head.parts.staged <= before + 3
    assert world.reload_on_new_host() == keys
    world.run(5)
    assert quota_bytes(world.keys) < 1.5 * LOG_BYTES_MIN


def test_full_store_can_be_emptied(world: KeeperSimulation) -> None:
    world.quota_mib = 4
    keys = write_until_full(world, world.start_host())
    assert quota_bytes(world.keys) < 4 * MIB

    assert world.reload_on_new_host() == keys
    (primary,) = world.hosts
    assert primary.valkey.is_full
    world.write(primary, **dict.fromkeys(keys, ""))
    world.run(5)

    assert not primary.valkey.is_full
    assert quota_bytes(world.keys) < MIB // 8 + BALLAST_BYTES


def test_quota_that_others_have_used_up_loses_nothing(world: KeeperSimulation) -> None:
    """Writes that Valkey has already applied may use a reserve above the quota."""
    world.quota_mib = 4
    primary = world.start_host()
    world.keys[b"other"] = bytes(3 * MIB)

    keys = write_until_full(world, primary)
    del world.keys[b"other"]
    world.run(3)

    assert not primary.valkey.is_full
    assert world.reload_on_new_host() == keys != {}


def test_write_that_never_fits_ends_the_term(world: KeeperSimulation) -> None:
    """The write gets no reply and is rolled back, so that it does not block later writes."""
    world.quota_mib = 1
    primary = world.start_host()
    world.write(primary, a=1)

    replies = primary.send_request(long="x" * 2 * MIB)
    world.run(5)

    assert replies == []
    assert world.write(primary, b=1) == {"a": "1", "b": "1"}
    assert not primary.valkey.is_full


def test_snapshot_that_does_not_fit_stops_growth(world: KeeperSimulation) -> None:
    """Commands such as COPY add a lot of data with only a short log entry."""
    world.quota_mib = 1
    primary = world.start_host()
    primary.valkey.keys["copy"] = "x" * 2 * MIB

    while not primary.keeper.counts["failed_snapshots"]:
        world.write(primary, a=VALUE)
        world.run(1)
    assert primary.valkey.is_full
    world.quota_mib = 10
    world.run(5)

    assert not primary.valkey.is_full
    assert "copy" in world.reload_on_new_host()


def test_rdb_file_older_than_the_log_is_not_used_as_a_snapshot(
    world: KeeperSimulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If Valkey is already writing a file for a client's SYNC, it gives the keeper that one too."""
    primary = world.start_host()
    files = [world.loop.run_until_complete(primary.valkey.dump())]
    dump = primary.valkey.dump

    async def shared_dump() -> RdbDownload:
        return files.pop() if files else await dump()

    monkeypatch.setattr(primary.valkey, "dump", shared_dump)
    keys = world.write(primary, long="x" * LOG_BYTES_MIN)
    world.run_until(lambda: primary.keeper.counts["snapshots"])

    assert world.reload_on_new_host() == keys
