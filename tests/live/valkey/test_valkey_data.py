"""A real Valkey's data is recovered after a deletion, from a bad log, and from a backup."""
# ruff: noqa: F811 - fixtures

import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
from pathlib import Path

import pytest
import redis
from harness.live.cluster import WAIT_SECONDS_MAX, LiveCluster
from harness.live.keepers import KeeperProcess
from msgspec.structs import replace
from tests.live.valkey import test_valkey
from tests.live.valkey.test_valkey import (  # noqa: F401
    StartKeeper,
    cluster,
    run_until_exit,
    start_keeper,
    valkey_config_option,
    valkey_name,
)
from tools.valkey_replay.rounds import RandomWriteRound

from multipaxos import connect
from multipaxos.client.wire import encode_resp
from multipaxos.instruments.cli.server_harness import PROGRAM
from multipaxos.valkey.child_process import find_program
from multipaxos.valkey.stored_format import (
    EMPTY_RDB,
    LogChunk,
    StorageKeys,
    decode_head,
    encode_head,
)

pytestmark = test_valkey.pytestmark


def run_cli(*arguments: object) -> str:
    """Return the output of a command that must succeed."""
    result = subprocess.run(
        [*PROGRAM, *map(str, arguments)], capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def run_suggested_command(keeper: KeeperProcess, option: str) -> str:
    """Run the command with this *option* that the log of *keeper* names."""
    keeper.wait(lambda: keeper.count_log_lines(option))
    line = next(line for line in keeper.lines if option in line)
    return run_cli(*shlex.split(line.rpartition(": multipaxos ")[2]))


def test_data_deleted_from_the_cluster_is_restored_by_the_logged_command(
    start_keeper: StartKeeper, cluster: LiveCluster
) -> None:
    keeper = start_keeper()
    keeper.client(db=2).set("a", b"\xff")

    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        store.delete_prefix("")
    keeper.wait(lambda: keeper.metric("erased") == 1)
    assert "its keys were deleted" in run_cli("status", "--config", cluster.config_path)
    run_suggested_command(keeper, "--import")
    keeper.wait_until_ready()

    assert keeper.client(db=2).get("a") == b"\xff"


@pytest.mark.release
def test_import_after_a_deletion_refuses_a_file_that_may_lack_writes(
    start_keeper: StartKeeper, cluster: LiveCluster, tmp_path: Path
) -> None:
    """A standby's file may lack writes. The right file must import even at the quota."""
    keeper = start_keeper()
    keeper.client().set("a", os.urandom(3 * 2**20))
    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        store.delete_prefix("")
        store.set_rule("quota_mib", 8)
    keeper.wait(lambda: "--import" in keeper.http_get("/readyz"))
    (older := tmp_path / "default-20310105T120000Z-1.rdb").write_bytes(EMPTY_RDB)

    code, output = run_until_exit(start_keeper, "--import", older)
    run_suggested_command(keeper, "--import")
    keeper.wait_until_ready()

    assert (code, "may lack writes" in output) == (1, True)
    assert keeper.client().strlen("a") == 3 * 2**20


@pytest.mark.release
def test_writing_scripts_are_refused_at_the_quota_until_space_is_freed(
    start_keeper: StartKeeper, cluster: LiveCluster
) -> None:
    """Valkey lets a script that has deleted something continue beyond maxmemory."""
    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        store.set_rule("quota_mib", 4)
    keeper = start_keeper()
    script = "redis.call('del', KEYS[1]) redis.call('set', KEYS[1], ARGV[1])"
    client = keeper.client()

    with pytest.raises(redis.OutOfMemoryError, match="no room for a script"):  # noqa: PT012
        for number in range(1000):
            client.eval(script, 1, number, os.urandom(50_000))

    assert client.eval("return redis.call('strlen', '0')", 0) == 50_000
    client.flushall()
    keeper.wait(lambda: keeper.metric("full") == 0)
    client.eval(script, 1, "a", 1)


@pytest.mark.release
def test_keeper_that_cannot_reach_the_primary_is_not_ready(start_keeper: StartKeeper) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        start_keeper("--advertise", f"127.0.0.1:{closed.getsockname()[1]}")
        forwarder = start_keeper("--forward-only", is_ready=False)

        forwarder.wait(lambda: "cannot reach the primary" in forwarder.http_get("/readyz"))


@pytest.mark.release
def test_repair_lists_what_it_skips(
    start_keeper: StartKeeper, cluster: LiveCluster, valkey_name: str, tmp_path: Path
) -> None:
    keeper = start_keeper()
    keys = StorageKeys(valkey_name)
    keeper.client(db=1).set("before", 1)
    assert "it has a primary" in run_until_exit(start_keeper, "--repair")[1]
    keeper.stop()
    stream = encode_resp("RENAME", b"no \xff", "b") + encode_resp("INCR", "after") * 500
    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        head = decode_head(store.get(keys.head), keys.head)
        store.set(keys.log_chunk(head.pieces.end), LogChunk(head.term, head.term, stream).encode())
        log_chunks = head.pieces.with_one_more().completed()
        store.set(
            keys.head,
            encode_head(replace(head, pieces=log_chunks, offset=head.offset + len(stream))),
        )
    skipped = r'skipped in database 1: RENAME "no\x20\xff" b'

    code, output = run_until_exit(start_keeper, "--export", tmp_path / "dump.rdb")
    assert (code, skipped in output, (tmp_path / "dump.rdb").exists()) == (1, True, True)
    keeper = start_keeper(is_ready=False)
    assert skipped in run_suggested_command(keeper, "--repair")

    keeper.wait_until_ready()
    assert keeper.client(db=1).mget("before", "after") == [b"1", b"500"]


@pytest.mark.release
def test_repair_refuses_too_few_databases_and_inspect_reports_a_missing_chunk(
    start_keeper: StartKeeper, cluster: LiveCluster, valkey_name: str, tmp_path: Path
) -> None:
    """A repair with too few databases would put writes into the wrong database."""
    keeper = start_keeper(*valkey_config_option(tmp_path, "databases 32"))
    keeper.client(db=20).flushdb()
    keeper.stop()

    assert "needs more than 20 databases" in run_until_exit(start_keeper, "--repair")[1]
    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        store.delete(StorageKeys(valkey_name).snapshot_chunk(0))
    run_cli("backup", tmp_path / "backup", "--config", cluster.config_path)
    assert "snapshot/0 is missing" in run_cli("inspect", tmp_path / "backup")


@pytest.mark.release
def test_operator_sees_a_valkey_and_exports_it_from_a_backup(
    start_keeper: StartKeeper, cluster: LiveCluster, valkey_name: str, tmp_path: Path
) -> None:
    primary = start_keeper()
    standby = start_keeper()
    config_option = ("--config", cluster.config_path)
    primary.client().set("a", b"\xff\0")
    expected = (
        f"  primary 127.0.0.1:{primary.port}\n  standby 127.0.0.1:{standby.port}, 0 bytes behind"
    )
    primary.wait(lambda: expected in run_cli("status", *config_option))
    run_cli("backup", tmp_path / "backup", *config_option)
    primary.client().set("a", "later")
    standby.stop()
    primary.stop()

    run_cli(
        "valkey",
        "--name",
        valkey_name,
        "--backup",
        tmp_path / "backup",
        "--export",
        tmp_path / "rdb",
    )
    run_cli("valkey", "--name", "copy", "--import", tmp_path / "rdb", *config_option)

    report = run_cli("inspect", tmp_path / "backup")
    assert re.search(rf"{valkey_name}: snapshot [\d,]+ bytes, log [\d,]+ bytes, room for", report)
    assert start_keeper("--name", "copy").client().get("a") == b"\xff\0"


@pytest.mark.release
def test_import_refuses_append_only_files(start_keeper: StartKeeper, tmp_path: Path) -> None:
    (tmp_path / "old.aof").write_bytes(EMPTY_RDB + encode_resp("SET", "a", 1))
    (tmp_path / "new.aof.1.base.rdb").write_bytes(EMPTY_RDB)
    (tmp_path / "new.aof.1.incr.aof").write_bytes(encode_resp("SET", "a", 1))

    for path in sorted(tmp_path.iterdir()):
        code, output = run_until_exit(start_keeper, "--import", path)
        assert (code, "redis-cli --rdb" in output) == (1, True)


@pytest.mark.release
def test_random_writes_survive_a_late_replay(
    start_keeper: StartKeeper, cluster: LiveCluster, valkey_name: str
) -> None:
    """The excluded command has a bug in Valkey or Redis itself."""
    replay_round = RandomWriteRound(seed=1, without=frozenset({"bitfield"}))
    next_primary = KeeperProcess(["--config", cluster.config_path, "--name", valkey_name])

    try:
        assert replay_round.run(start_keeper(), next_primary, batches=100) == []
    finally:
        next_primary.close()
    assert len(replay_round.counts) > 70
    assert replay_round.counts["SORT"], "it has drawn ties"


def test_a_snapshot_succeeds_when_maxclients_is_reached(
    start_keeper: StartKeeper, tmp_path: Path
) -> None:
    """The keeper uses INFO, and must work even if the configuration disables that command."""
    keeper = start_keeper(*valkey_config_option(tmp_path, 'rename-command INFO ""\n'))

    with keeper.client(single_connection_client=True) as client:
        client.config_set("maxclients", 1)
        client.set("long", bytes(7 * 2**20))
        keeper.wait(lambda: keeper.metric("snapshots_total") == 1)

        assert client.config_get("maxclients") == {"maxclients": "1"}
        with pytest.raises(redis.ResponseError, match="unknown command"):
            client.info()


def test_outside_replica_has_an_address_and_is_pinged(start_keeper: StartKeeper) -> None:
    keeper = start_keeper()

    with (
        socket.create_connection(("127.0.0.1", keeper.port)) as connection,
        connection.makefile("rb") as lines,
    ):
        connection.sendall(encode_resp("REPLCONF", "listening-port", 1))
        assert lines.readline() == b"+OK\r\n"
        connection.sendall(encode_resp("PSYNC", "?", -1))

        assert any(line.lower() == b"ping\r\n" for line in lines)
        replication_info = keeper.client().info("replication")
    assert [replication_info[f"slave{number}"]["ip"] for number in range(2)] == ["127.0.0.1"] * 2


@pytest.mark.release
def test_primary_without_its_socket_hands_over(start_keeper: StartKeeper) -> None:
    """A program that cleans TMPDIR may delete Valkey's Unix socket."""
    primary = start_keeper()
    standby = start_keeper()
    primary.client().set("a", 1)

    shutil.rmtree(primary.client().config_get("dir")["dir"])
    primary.wait(lambda: primary.metric("terms_total") + standby.metric("terms_total") > 1)
    standby.wait_until_ready()

    assert standby.client().get("a") == b"1"
    standby.signal_valkey(signal.SIGSTOP)
    standby.wait(lambda: standby.http_get("/readyz") == "its Valkey does not answer\n")


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize(
    "line",
    [
        "requirepass hunter2 more",
        "requirepas hunter2",
        "user ann on hunter2",
        "user a >hunter2 +nonsense",
    ],
)
def test_a_config_error_reports_the_line_number_but_no_password(
    start_keeper: StartKeeper, tmp_path: Path, line: str
) -> None:
    """Valkey's own error quotes the line, and gives its number in the generated configuration."""
    code, output = run_until_exit(
        start_keeper, "--check", *valkey_config_option(tmp_path, f"# Ours.\n\nport 1\n{line}\n")
    )

    assert (code, "valkey.conf, line 4" in output, "hunter2" in output) == (2, True, False), output


@pytest.mark.release
def test_a_redis_that_can_lose_hash_fields_only_exports(
    start_keeper: StartKeeper, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The installed server plays that Redis, by the version that it reports."""
    keeper = start_keeper()
    keeper.client().set("stored", "earlier")
    keeper.stop()
    program = tmp_path / "valkey-server"
    program.write_text(
        '#!/bin/sh\n[ "$1" != --version ] || exec echo "Redis server v=7.4.0"\n'
        f'exec "{find_program().path}" "$@"\n'
    )
    program.chmod(0o700)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    file = tmp_path / "data.rdb"

    exit_code, _ = run_until_exit(start_keeper, "--export", file)

    assert (exit_code, b"earlier" in file.read_bytes()) == (0, True)
    for arguments in (["--check"], ["--repair"], ["--import", file], []):
        exit_code, output = run_until_exit(start_keeper, *arguments)
        assert (exit_code, "Install Valkey, or Redis 7.0 to 7.2" in output) == (2, True), arguments
