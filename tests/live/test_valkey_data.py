"""A real Valkey's data comes back: after deletions, from a bad log, and from a backup."""
# ruff: noqa: F811 - fixtures

import os
import shlex
import shutil
import signal
import socket
import subprocess
from pathlib import Path

import pytest
import redis
from msgspec.structs import replace
from tests.live import test_valkey
from tests.live.cluster import WAIT_SECONDS_MAX, LiveCluster
from tests.live.keepers import Keeper
from tests.live.test_valkey import Start, cluster, config, name, refusal, start  # noqa: F401
from tools.valkey_replay.rounds import Round

from multipaxos import connect
from multipaxos.client.wire import pack
from multipaxos.instruments.cli.processes import PROGRAM
from multipaxos.valkey.child import find_program
from multipaxos.valkey.records import EMPTY_RDB, Keys, Piece, decode_head, encode_head

pytestmark = test_valkey.pytestmark

EXPIRING_FIELDS = frozenset({"hexpire", "hpexpire", "hexpireat", "hpexpireat", "hgetex", "hsetex"})


def run(*words: object) -> str:
    """Return the output of a command that must succeed."""
    done = subprocess.run([*PROGRAM, *map(str, words)], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def follow_advice(keeper: Keeper, option: str) -> str:
    """Run the command with this *option* that the log of *keeper* names."""
    keeper.wait(lambda: keeper.said(option))
    line = next(line for line in keeper.lines if option in line)
    return run(*shlex.split(line.rpartition(": multipaxos ")[2]))


def test_deleted_keys_are_stored_again(start: Start, cluster: LiveCluster) -> None:
    """The command in the log works as it stands, while the keeper waits."""
    keeper = start()
    keeper.client(db=2).set("a", b"\xff")

    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        store.delete_prefix("")
    keeper.wait(lambda: keeper.metric("erased") == 1)
    assert "its keys were deleted" in run("status", "--config", cluster.config_path)
    follow_advice(keeper, "--import")
    keeper.wait_until_ready()

    assert keeper.client(db=2).get("a") == b"\xff"


def test_import_takes_only_the_saved_file_that_is_named(
    start: Start, cluster: LiveCluster, tmp_path: Path
) -> None:
    """A standby's file may lack writes. The right one fits, although its Valkey was full."""
    keeper = start()
    keeper.client().set("a", os.urandom(3 * 2**20))
    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        store.delete_prefix("")
        store.set_rule("quota_mib", 8)
    keeper.wait(lambda: "--import" in keeper.page("/readyz"))
    (older := tmp_path / "default-20310105T120000Z-1.rdb").write_bytes(EMPTY_RDB)

    code, said = refusal(start, "--import", older)
    follow_advice(keeper, "--import")
    keeper.wait_until_ready()

    assert (code, "may lack writes" in said) == (1, True)
    assert keeper.client().strlen("a") == 3 * 2**20


def test_scripts_cannot_fill_a_valkey_for_good(start: Start, cluster: LiveCluster) -> None:
    """Valkey lets a script that has deleted something go on beyond maxmemory."""
    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        store.set_rule("quota_mib", 4)
    keeper, script = start(), "redis.call('del', KEYS[1]) redis.call('set', KEYS[1], ARGV[1])"
    client = keeper.client()

    with pytest.raises(redis.OutOfMemoryError, match="no room for a script"):  # noqa: PT012
        for number in range(1000):
            client.eval(script, 1, number, os.urandom(50_000))

    assert client.eval("return redis.call('strlen', '0')", 0) == 50_000
    client.flushall()
    keeper.wait(lambda: keeper.metric("full") == 0)
    client.eval(script, 1, "a", 1)


def test_keeper_that_cannot_reach_the_primary_is_not_ready(start: Start) -> None:
    """It finds that out before any client does."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        start("--advertise", f"127.0.0.1:{closed.getsockname()[1]}")
        beside = start("--forward-only", is_ready=False)

        beside.wait(lambda: "cannot reach the primary" in beside.page("/readyz"))


def test_repair_lists_what_it_skips(
    start: Start, cluster: LiveCluster, name: str, tmp_path: Path
) -> None:
    """The writes around the bad one are kept. An export lists it too, and changes nothing."""
    keeper, keys = start(), Keys(name)
    keeper.client(db=1).set("before", 1)
    assert "it has a primary" in refusal(start, "--repair")[1]
    keeper.end()
    stream = pack("RENAME", b"no \xff", "b") + pack("INCR", "after") * 500
    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        head = decode_head(store.get(keys.head), keys.head)
        store.set(keys.piece(head.pieces.end), Piece(head.term, head.term, stream).encoded())
        pieces = head.pieces.with_one_more().completed()
        store.set(
            keys.head, encode_head(replace(head, pieces=pieces, offset=head.offset + len(stream)))
        )
    skipped = r'skipped in database 1: RENAME "no\x20\xff" b'

    code, said = refusal(start, "--export", tmp_path / "dump.rdb")
    assert (code, skipped in said, (tmp_path / "dump.rdb").exists()) == (1, True, True)
    keeper = start(is_ready=False)
    assert skipped in follow_advice(keeper, "--repair")

    keeper.wait_until_ready()
    assert keeper.client(db=1).mget("before", "after") == [b"1", b"500"]


def test_damage_is_named_and_not_made_worse(
    start: Start, cluster: LiveCluster, name: str, tmp_path: Path
) -> None:
    """A repair with too few databases would put their writes into another one."""
    keeper = start(*config(tmp_path, "databases 32"))
    keeper.client(db=20).flushdb()
    keeper.end()

    assert "needs more than 20 databases" in refusal(start, "--repair")[1]
    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        store.delete(Keys(name).part(0))
    run("backup", tmp_path / "backup", "--config", cluster.config_path)
    assert "snapshot/0 is missing" in run("inspect", tmp_path / "backup")


def test_operator_sees_a_valkey_and_exports_it_from_a_backup(
    start: Start, cluster: LiveCluster, name: str, tmp_path: Path
) -> None:
    """The export needs no keeper."""
    primary, standby, here = start(), start(), ("--config", cluster.config_path)
    primary.client().set("a", b"\xff\0")
    wanted = (
        f"  primary 127.0.0.1:{primary.port}\n  standby 127.0.0.1:{standby.port}, 0 bytes behind"
    )
    primary.wait(lambda: wanted in run("status", *here))
    run("backup", tmp_path / "backup", *here)
    primary.client().set("a", "later")
    standby.end()
    primary.end()

    run("valkey", "--name", name, "--backup", tmp_path / "backup", "--export", tmp_path / "rdb")
    run("valkey", "--name", "copy", "--import", tmp_path / "rdb", *here)

    assert f"{name}: snapshot 0.0 MiB, log 0.0 MiB, room for" in run("inspect", tmp_path / "backup")
    assert start("--name", "copy").client().get("a") == b"\xff\0"


def test_import_drops_no_end_of_a_file(start: Start, tmp_path: Path) -> None:
    """Neither of one append-only file, nor of one in several parts."""
    (tmp_path / "old.aof").write_bytes(EMPTY_RDB + pack("SET", "a", 1))
    (tmp_path / "new.aof.1.base.rdb").write_bytes(EMPTY_RDB)
    (tmp_path / "new.aof.1.incr.aof").write_bytes(pack("SET", "a", 1))

    for path in sorted(tmp_path.iterdir()):
        code, said = refusal(start, "--import", path)
        assert (code, "redis-cli --rdb" in said) == (1, True)


def test_random_writes_survive_a_late_replay(start: Start, cluster: LiveCluster, name: str) -> None:
    """The manual says what the programs themselves do wrong with the commands left out."""
    loses_fields = find_program().defect is not None
    played = Round(1, frozenset({"bitfield", *(EXPIRING_FIELDS if loses_fields else ())}))
    heir = Keeper(["--config", cluster.config_path, "--name", name])

    try:
        assert played.play(start(), heir, batches=100) == []
    finally:
        heir.close()
    assert len(played.counts) > 70
    assert played.counts["SORT"], "it has drawn ties"


def test_snapshot_needs_none_of_maxclients(start: Start, tmp_path: Path) -> None:
    """The user's limit stays. INFO may be disabled, although the keeper uses it."""
    keeper = start(*config(tmp_path, 'rename-command INFO ""\n'))

    with keeper.client(single_connection_client=True) as client:
        client.config_set("maxclients", 1)
        client.set("long", bytes(7 * 2**20))
        keeper.wait(lambda: keeper.metric("snapshots_total") == 1)

        assert client.config_get("maxclients") == {"maxclients": "1"}
        with pytest.raises(redis.ResponseError, match="unknown command"):
            client.info()


def test_outside_replica_has_an_address_and_is_pinged(start: Start) -> None:
    """Although nobody writes."""
    keeper = start()

    with socket.create_connection(("127.0.0.1", keeper.port)) as link, link.makefile("rb") as lines:
        link.sendall(pack("REPLCONF", "listening-port", 1))
        assert lines.readline() == b"+OK\r\n"
        link.sendall(pack("PSYNC", "?", -1))

        assert any(line.lower() == b"ping\r\n" for line in lines)
        told = keeper.client().info("replication")
    assert [told[f"slave{number}"]["ip"] for number in range(2)] == ["127.0.0.1"] * 2


def test_primary_without_its_socket_hands_over(start: Start) -> None:
    """A cleaner of TMPDIR has deleted it. A keeper whose Valkey is frozen is not ready."""
    primary, standby = start(), start()
    primary.client().set("a", 1)

    shutil.rmtree(primary.client().config_get("dir")["dir"])
    primary.wait(lambda: primary.metric("terms_total") + standby.metric("terms_total") > 1)
    standby.wait_until_ready()

    assert standby.client().get("a") == b"1"
    standby.signal_valkey(signal.SIGSTOP)
    standby.wait(lambda: standby.page("/readyz") == "its Valkey does not answer\n")


@pytest.mark.parametrize(
    "line",
    [
        "requirepass hunter2 more",
        "requirepas hunter2",
        "user ann on hunter2",
        "user a >hunter2 +nonsense",
    ],
)
def test_error_names_the_users_line_and_no_password(
    start: Start, tmp_path: Path, line: str
) -> None:
    """Valkey itself would quote the line, with the number that it has in our text."""
    code, said = refusal(start, "--check", *config(tmp_path, f"# Ours.\n\nport 1\n{line}\n"))

    assert (code, "valkey.conf, line 4" in said, "hunter2" in said) == (2, True, False), said
