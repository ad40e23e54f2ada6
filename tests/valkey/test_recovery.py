"""A Valkey's stored data stays loadable, and the last good copy is never discarded."""

from io import BytesIO
from pathlib import Path

import pytest
from tests.valkey.simulation import (
    LOG_KEY_NAMES,
    FakeClusterClient,
    KeeperHost,
    KeeperSimulation,
    quota_bytes,
)

from multipaxos.valkey.deletion_recovery import advice_from_notice, has_other_offset_than_notice
from multipaxos.valkey.replication import RdbFile
from multipaxos.valkey.snapshots import REPLAY_SECONDS_MIN
from multipaxos.valkey.stored_format import EMPTY_RDB, FAILOVER_SECONDS
from multipaxos.valkey.stored_log import StoredLog
from multipaxos.valkey.term import LEASE_SECONDS, Term

MIB = 2**20


def has_logged(host: KeeperHost, phrase: str) -> bool:
    return any(phrase in line for line in host.log_lines)


def add_host(simulation: KeeperSimulation) -> KeeperHost:
    """Add a host without waiting for it to become ready."""
    simulation.hosts.append(KeeperHost(simulation))
    return simulation.hosts[-1]


# -------------------------------------------------------------------------- loading the stored data


def test_snapshot_that_cannot_be_loaded_replaces_nothing(simulation: KeeperSimulation) -> None:
    primary = simulation.start_host()
    keys = simulation.write(primary, unloadable=1)

    primary.valkey.write_execution_seconds = 2 * REPLAY_SECONDS_MIN
    simulation.run_until(lambda: primary.keeper.counts["failed_snapshots"] > 2)

    assert simulation.log_head.snapshot.offset == 0
    assert simulation.data_after_replacing_all_hosts() == keys


def test_costly_writes_make_one_snapshot_due(simulation: KeeperSimulation) -> None:
    primary = simulation.start_host()
    simulation.write(primary, a=1)

    primary.valkey.write_execution_seconds = 2 * REPLAY_SECONDS_MIN
    simulation.run(5)
    simulation.write(primary, a=2)
    simulation.run(5)

    assert primary.keeper.counts["snapshots"] == 1


def test_standby_that_cannot_apply_the_log_gets_a_snapshot(simulation: KeeperSimulation) -> None:
    primary = simulation.start_host()
    standby = simulation.start_host()

    keys = simulation.write(primary, poison=1)
    simulation.run(10)

    assert standby.keeper.why_not_ready() is None
    assert primary.keeper.counts["snapshots"] == 1
    assert simulation.data_after_replacing_all_hosts() == keys


def test_standby_that_always_fails_gets_ever_fewer_snapshots(simulation: KeeperSimulation) -> None:
    """A standby may fail permanently, for example if its Valkey lacks a module."""
    primary = simulation.start_host()
    simulation.start_host()  # A standby.

    for number in range(100):
        simulation.write(primary, poison=number)
        simulation.run(1)

    assert 2 <= primary.keeper.counts["snapshots"] <= 4


@pytest.mark.parametrize("has_standby", [False, True])
def test_planned_stop_stores_a_snapshot_unless_it_hands_over(
    simulation: KeeperSimulation, has_standby: bool
) -> None:
    """Without a standby, nothing has verified that the log can be replayed."""
    primary, *_ = (simulation.start_host() for _ in range(1 + has_standby))
    keys = simulation.write(primary, a=1)

    simulation.loop.run_until_complete(primary.keeper.stop())

    assert (simulation.log_head.snapshot.offset == simulation.log_head.offset) != has_standby
    assert simulation.data_after_replacing_all_hosts() == keys


def test_log_that_nobody_can_apply_leads_to_advice_to_repair(simulation: KeeperSimulation) -> None:
    simulation.write(primary := simulation.start_host(), poison=1)
    simulation.kill(primary)

    host = add_host(simulation)
    simulation.run(5)

    assert has_logged(host, "keeper --repair")
    assert "keeper --repair" in host.keeper.why_not_ready()


def test_keeper_of_a_frozen_valkey_is_not_ready(simulation: KeeperSimulation) -> None:
    for host in (simulation.start_host(), simulation.start_host()):
        host.valkey.unresponsive_seconds = 5

        assert host.keeper.why_not_ready() == "its Valkey does not answer"


# ------------------------------------------------------------------------------------- deleted keys


@pytest.mark.parametrize("key", [LOG_KEY_NAMES.snapshot_chunk(0), LOG_KEY_NAMES.log_chunk(2)])
def test_primary_stores_the_data_again_if_some_keys_are_gone(
    simulation: KeeperSimulation, key: bytes
) -> None:
    """The log head still proves that the primary has every write."""
    primary = simulation.start_host()
    keys = simulation.write(primary, a=1)

    del simulation.keys[key]
    simulation.run(5)

    assert primary.keeper.counts["deletions"] == 1
    assert simulation.data_after_replacing_all_hosts() == keys


def test_keepers_save_their_data_if_all_keys_are_gone(
    simulation: KeeperSimulation, tmp_path: Path
) -> None:
    primary = simulation.start_host()
    standby = simulation.start_host()
    standby.cluster_client.is_partitioned = True
    keys = simulation.write(primary, a=1)

    simulation.keys, standby.cluster_client.is_partitioned = {}, False
    simulation.run(10)
    add_host(simulation)
    simulation.run(10)

    assert LOG_KEY_NAMES.head not in simulation.keys
    assert len([*tmp_path.rglob("*.rdb")]) == 2
    (path,) = {Path(host.keeper.why_not_ready().split()[-1]) for host in simulation.hosts}
    with path.open("rb") as file:
        term = simulation.loop.run_until_complete(Term.begin(primary.keeper.stored_log, None, None))
        simulation.loop.run_until_complete(term.replace_all(RdbFile(file, path.stat().st_size)))
    simulation.run(5)
    assert [host.valkey.keys for host in simulation.hosts] == [keys] * 3
    assert LOG_KEY_NAMES.deletion_notice not in simulation.keys


def recommended_file_contents(host: KeeperHost) -> str:
    """Return the data in the file that *host* says to import."""
    return Path(host.keeper.why_not_ready().split()[-1]).read_text()


@pytest.mark.parametrize("later", [{"b": 2}, {}])
def test_file_of_a_deposed_primary_is_not_recommended_for_import(
    simulation: KeeperSimulation, later: dict[str, int]
) -> None:
    """The deposed primary has the highest offset, but only through unacknowledged writes."""
    deposed = simulation.start_host()
    successor = simulation.start_host()
    simulation.write(deposed, a=1)
    deposed.cluster_client.is_partitioned = True
    deposed.send_request(unanswered="x" * 100)
    simulation.run_until(lambda: successor.is_primary)
    keys = simulation.write(successor, **later)

    simulation.keys = {}
    simulation.run(5)
    deposed.cluster_client.is_partitioned = False
    simulation.run(30)

    assert has_logged(deposed, "has saved its data")
    expected_pairs = [f"{key}={value}" for key, value in keys.items()]
    for host in (deposed, successor):
        assert recommended_file_contents(host).split() == expected_pairs


@pytest.mark.parametrize("chain", ["first", "begun again"])
def test_restarted_keeper_knows_that_it_has_the_last_copy(
    simulation: KeeperSimulation, tmp_path: Path, chain: str
) -> None:
    """The deletion notice is gone too, so only the saved file prevents an empty start."""
    simulation.write(primary := simulation.start_host(), a=1)
    simulation.keys = {}
    simulation.run(5)
    simulation.kill(primary)
    simulation.keys, simulation.chain = {}, chain

    host = add_host(simulation)
    simulation.run(10)

    assert (recommended_file_contents(host), LOG_KEY_NAMES.head in simulation.keys) == (
        "a=1\n",
        False,
    )
    assert b"--import" in simulation.keys[LOG_KEY_NAMES.deletion_notice]
    simulation.kill(host)
    next(tmp_path.rglob("*.rdb")).unlink()
    simulation.keys = {}
    assert simulation.data_after_replacing_all_hosts() == {}


@pytest.mark.parametrize("is_deleted", [False, True])
def test_keeper_that_stops_while_partitioned_saves_its_data(
    simulation: KeeperSimulation, tmp_path: Path, is_deleted: bool
) -> None:
    """A partitioned keeper cannot verify that the cluster still has the data."""
    keys = simulation.write(primary := simulation.start_host(), a=1)
    primary.cluster_client.is_partitioned = True
    if is_deleted:
        simulation.keys = {}

    simulation.loop.run_until_complete(primary.keeper.stop())
    simulation.kill(primary)
    assert len([*tmp_path.rglob("*.rdb")]) == 1
    host = add_host(simulation)
    simulation.run(10)

    if is_deleted:
        assert recommended_file_contents(host) == "a=1\n"
    else:
        assert (simulation.write(host), [*tmp_path.glob("*/*")]) == (keys, [])


def test_standby_that_stops_saves_its_data_only_if_a_key_is_gone(
    simulation: KeeperSimulation, tmp_path: Path
) -> None:
    primary, first, second = (simulation.start_host() for _ in range(3))
    simulation.write(primary, a=1)
    simulation.run(1)

    simulation.loop.run_until_complete(first.keeper.stop())
    assert not [*tmp_path.rglob("*.rdb")]
    simulation.kill(primary)
    del simulation.keys[LOG_KEY_NAMES.snapshot_chunk(0)]
    simulation.loop.run_until_complete(second.keeper.stop())

    assert [path.read_text() for path in tmp_path.rglob("*.rdb")] == ["a=1\n"]


def test_deletion_notice_and_files_of_release_0_9_0_are_understood() -> None:
    """Release 0.9.0 identifies a file only by its offset."""
    notice = b"00000000000000000042 to store the data again, run on a: keeper --import x"

    assert advice_from_notice(notice) == "to store the data again, run on a: keeper --import x"
    assert not has_other_offset_than_notice("default-20261231T120000Z-42.rdb", notice)
    assert has_other_offset_than_notice("default-20261231T120000Z-41.rdb", notice)


def test_planned_stop_waits_for_a_long_command(simulation: KeeperSimulation) -> None:
    primary = simulation.start_host()
    simulation.start_host()  # A standby.
    primary.valkey.is_busy = True

    stopping = simulation.loop.create_task(primary.keeper.stop())
    simulation.run(10)
    primary.valkey.is_busy = False
    replies = primary.send_request(a=1)
    simulation.run_until(stopping.done)

    assert replies == [{"a": "1"}]


def test_keys_without_a_log_head_are_not_overwritten(simulation: KeeperSimulation) -> None:
    simulation.kill(simulation.start_host())
    del simulation.keys[LOG_KEY_NAMES.head]

    host = add_host(simulation)
    simulation.run(10)

    assert LOG_KEY_NAMES.head not in simulation.keys
    assert "restore a backup" in host.keeper.why_not_ready()


def test_keeper_that_cannot_save_keeps_its_valkey(
    simulation: KeeperSimulation, tmp_path: Path
) -> None:
    primary = simulation.start_host()
    blocking_file = tmp_path / "multipaxos-valkey"
    keys = simulation.write(primary, a=1)
    blocking_file.touch()

    simulation.keys = {}
    simulation.run(30)

    assert primary.valkey.keys == keys
    assert b"cannot save" in simulation.keys[LOG_KEY_NAMES.deletion_notice]
    stopping = simulation.loop.create_task(primary.keeper.stop())
    simulation.run(60)
    assert not stopping.done()
    simulation.hosts.remove(primary)
    blocking_file.unlink()
    simulation.run_until(stopping.done)
    assert b"--import" in simulation.keys[LOG_KEY_NAMES.deletion_notice]


@pytest.mark.parametrize("has_log", [False, True])
def test_keeper_that_stops_right_after_a_deletion_saves_first(
    simulation: KeeperSimulation, has_log: bool
) -> None:
    """After a restart, the keeper would otherwise create an empty store."""
    primary = simulation.start_host()
    simulation.write(primary, **{"a": 1} if has_log else {})

    simulation.keys = {}
    simulation.loop.run_until_complete(primary.keeper.stop())

    assert b"--import" in simulation.keys[LOG_KEY_NAMES.deletion_notice]
    simulation.kill(primary)


def test_overwritten_log_head_counts_as_deleted(
    simulation: KeeperSimulation, tmp_path: Path
) -> None:
    """If the keepers exited on the invalid head, the last copies of the data would be lost."""
    primary = simulation.start_host()
    simulation.start_host()  # A standby.
    simulation.write(primary, a=1)
    simulation.run(1)

    simulation.keys[LOG_KEY_NAMES.head] = b""
    simulation.run(10)

    assert all("--import" in host.keeper.why_not_ready() for host in simulation.hosts)
    assert [path.read_text() for path in tmp_path.rglob("*.rdb")][:1] == ["a=1\n"]


@pytest.mark.parametrize("chunk, is_import", [(b"a=1", True), (EMPTY_RDB, False)])
def test_interrupted_import_is_not_replaced_by_an_empty_store(
    simulation: KeeperSimulation, chunk: bytes, is_import: bool
) -> None:
    """An empty RDB file marks the interrupted creation of a new store, which is safe to finish."""
    stored_log = StoredLog(FakeClusterClient(simulation).connect, "test", None)
    term = simulation.loop.run_until_complete(Term.begin(stored_log, None, None))
    simulation.loop.run_until_complete(term.add_snapshot_chunk(chunk))

    host = add_host(simulation)
    simulation.run(10)

    assert (host.is_primary, has_logged(host, "repeat the import")) == (not is_import, is_import)
    if is_import:
        term = simulation.loop.run_until_complete(Term.begin(stored_log, simulation.log_head, None))
        simulation.run(10)
        simulation.loop.run_until_complete(term.replace_all(RdbFile(BytesIO(b"a=1\n"), 4)))
        simulation.run_until(lambda: host.is_primary)
        assert simulation.write(host) == {"a": "1"}


def test_restoring_a_backup_without_valkey_data_starts_an_empty_store(
    simulation: KeeperSimulation,
) -> None:
    primary = simulation.start_host()
    simulation.write(primary, a=1)

    simulation.keys, simulation.chain = {}, "restored"
    simulation.run(10)

    assert simulation.write(primary) == {}
    assert has_logged(primary, "has saved its data")


# ----------------------------------------------------------------------- cloned clusters and leases


def test_keeper_of_a_cloned_cluster_never_follows_the_primary_in_the_backup(
    simulation: KeeperSimulation,
) -> None:
    primary = simulation.start_host()
    first = dict(simulation.keys)
    simulation.run(5)
    second = dict(simulation.keys)
    simulation.kill(primary)
    host = add_host(simulation)

    for number, backup in enumerate([first, second]):
        simulation.keys, simulation.chain = backup, f"copy-{number}"
        for _ in range(30):
            simulation.run(0.02)
            assert host.port.other_primary is None


def test_read_under_a_lease_needs_no_cluster(simulation: KeeperSimulation) -> None:
    simulation.uses_lease = True
    primary = simulation.start_host()
    simulation.write(primary, a=1)
    primary.cluster_client.is_partitioned = True

    early = primary.send_request()
    simulation.run(LEASE_SECONDS)
    late = primary.send_request()
    simulation.run(5)

    assert (early, late) == ([{"a": "1"}], [])


def test_first_term_after_a_restore_waits_out_the_lease(simulation: KeeperSimulation) -> None:
    """According to the backup the primary has resigned, but a later primary holds a lease."""
    simulation.loop.run_until_complete(simulation.start_host().keeper.stop())
    simulation.kill(simulation.hosts[0])
    backup = dict(simulation.keys)
    old = simulation.start_host()
    new = simulation.start_host()

    old.cluster_client.is_partitioned = True
    simulation.keys = backup
    simulation.chain = "restored"

    assert simulation.run_until(lambda: new.is_primary) >= FAILOVER_SECONDS


# ------------------------------------------------------------------------------ the cluster's quota


def test_reads_and_failovers_work_in_a_full_cluster(simulation: KeeperSimulation) -> None:
    """Other clients have used up both the quota and the reserve (extra space above the quota)."""
    simulation.quota_mib = 1
    primary = simulation.start_host()
    standby = simulation.start_host()
    simulation.write(primary, a=1, expiring=1)
    simulation.keys[b"other"] = bytes(2 * MIB)

    while primary.valkey.values["min-replicas-to-write"] == "0":
        simulation.write(primary, **{"x" * 1000: ""})
        simulation.run(0.1)
    assert primary.keeper.counts["terms"] == 1
    simulation.kill(primary)
    simulation.run_until(lambda: standby.is_primary)
    standby.valkey.write(expiring="", **{"x" * 50_000: ""})

    assert simulation.write(standby) == {"a": "1"}
    del simulation.keys[b"other"]
    simulation.run(5)
    assert standby.port.gate.quota.refusal is None
    assert simulation.data_after_replacing_all_hosts() == {"a": "1"}


def test_emptied_valkey_gets_rid_of_a_log_beyond_the_quota(simulation: KeeperSimulation) -> None:
    simulation.quota_mib = 4
    primary = simulation.start_host()

    simulation.write(primary, long="x" * int(4.25 * MIB))
    simulation.run(5)
    simulation.write(primary, long="")
    simulation.run(5)

    assert not primary.valkey.is_full
    assert quota_bytes(simulation.keys) < MIB


def test_evictions_caused_by_the_quota_guard_are_never_replicated(
    simulation: KeeperSimulation,
) -> None:
    """
    The quota guard stops growth by lowering maxmemory.

    A CONFIG SET that enables eviction can still reach Valkey inside a transaction.
    """
    simulation.quota_mib = 1
    primary = simulation.start_host()
    keys = simulation.write(primary, long="x" * (MIB // 2))
    simulation.run(5)
    assert primary.valkey.values["maxmemory-clients"] == "0"

    primary.valkey.values["maxmemory-policy"] = "allkeys-lru"
    primary.send_request(long="")
    simulation.run(5)

    assert simulation.data_after_replacing_all_hosts() == keys


def test_write_in_flight_at_the_quota_may_use_the_reserve(simulation: KeeperSimulation) -> None:
    """A status poll reports the full cluster to the keeper before the write is refused."""
    primary = simulation.start_host()
    simulation.quota_mib = 4
    simulation.keys[b"other"] = bytes(3 * MIB)
    apply = simulation.apply

    def apply_after_status(*arguments: object) -> object:
        primary.keeper.stored_log.is_at_quota = True
        return apply(*arguments)

    simulation.apply = apply_after_status

    assert simulation.write(primary, long="x" * (MIB // 2))
