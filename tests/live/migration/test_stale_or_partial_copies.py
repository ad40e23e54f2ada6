"""
``multipaxos migrate`` never exits with 0 if its copy may be stale or partial.

Here, "master" and "link" refer to Redis replication.
"""

import os
import signal
import socket
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from redis import Redis
from tests.live.migration.servers import (
    DAY_SECONDS,
    PYTEST_MARKS,
    database_client,
    endpoint_of,
    migrate,
    run_before_phase,
    running_redis,
    wait_for,
)

from multipaxos.instruments.cli.server_harness import free_ports
from multipaxos.migration.passes import Migration
from multipaxos.migration.store_client import Command, StoreClient

pytestmark = PYTEST_MARKS


@pytest.fixture
def replica(redis: Any, tmp_path: Path) -> Iterator[Any]:
    """Return a client of a replica of the Redis, which has one key."""
    redis.config_set("repl-diskless-sync-delay", 0, "repl-ping-replica-period", 1)
    redis.set("balance", 1)
    directory = tmp_path / "replica"
    directory.mkdir()
    with running_redis(directory, "--replicaof", *map(str, endpoint_of(redis))) as client:
        wait_for(lambda: client.info()["master_link_status"] == "up")
        yield client


def break_replication(replica: Any, master: Any) -> None:
    """Disconnect *replica* permanently, and change the key at its *master*."""
    replica.config_set("masterauth", "wrong")
    master.client_kill_filter(_type="replica")
    master.set("balance", 2)
    wait_for(lambda: replica.info()["master_link_status"] == "down")


def patch_source_replies(monkeypatch: pytest.MonkeyPatch, name: bytes, transform: Any) -> None:
    """Pass the source's replies to the command with this *name* through *transform*."""
    real_execute = StoreClient.execute

    def patched_execute(store: StoreClient, *command: bytes) -> Any:
        reply = real_execute(store, *command)
        return transform(reply) if (store.role, command[0]) == ("source", name) else reply

    monkeypatch.setattr(StoreClient, "execute", patched_execute)


def test_a_connected_replica_can_be_a_source_but_not_a_target(
    replica: Any, other_redis: Any
) -> None:
    migration = migrate(replica, other_redis)
    reverse_check = migrate(other_redis, replica, "--check")

    assert (migration.exit_code, other_redis.get("balance")) == (0, b"1"), migration.output
    assert reverse_check.exit_code == 1
    assert "The target is a replica of" in reverse_check.output


def test_a_disconnected_replica_is_refused(redis: Any, replica: Any, other_redis: Any) -> None:
    break_replication(replica, redis)

    for migration in (migrate(replica, other_redis, "--check"), migrate(replica, other_redis)):
        assert (migration.exit_code, other_redis.keys()) == (1, [])
        assert "is a replica that has no link to its master" in migration.output


@pytest.mark.parametrize("phase", ["copy", "compare"])
def test_a_replica_that_disconnects_midway_fails_the_copy(
    phase: str, redis: Any, replica: Any, other_redis: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The replica's keys match the copy, but its master has newer values."""
    run_before_phase(monkeypatch, phase, lambda: break_replication(replica, redis))

    migration = migrate(replica, other_redis)

    assert (migration.exit_code, "has no link to its master" in migration.output) == (1, True)


def test_a_replica_of_an_unresponsive_master_is_refused(
    redis: Any, replica: Any, other_redis: Any
) -> None:
    """The replica reports its link as "up" for another minute."""
    pid = redis.info()["process_id"]
    os.kill(pid, signal.SIGSTOP)
    os.waitid(os.P_PID, pid, os.WSTOPPED)
    replica.ping()  # By now it has read whatever the master had sent.

    migration = migrate(replica, other_redis, "--timeout", "0.3")

    assert (migration.exit_code, other_redis.keys()) == (1, [])
    assert "hears nothing from its master" in migration.output


@pytest.mark.parametrize("kind", ["Sentinel", "Redis Cluster"])
def test_a_sentinel_or_redis_cluster_node_is_refused(kind: str, redis: Any, tmp_path: Path) -> None:
    configuration = tmp_path / "sentinel.conf"
    configuration.touch()
    (bus_port,) = free_ports(1, socket.SOCK_STREAM)
    options = ["--cluster-enabled", "yes", "--cluster-port", str(bus_port)]
    if kind == "Sentinel":
        options = [str(configuration), "--sentinel"]

    with running_redis(tmp_path, *options) as server:
        runs = migrate(server, redis), migrate(redis, server)

    assert [(run.exit_code, f"a {kind}," in run.output) for run in runs] == [(1, True)] * 2


def test_a_source_that_is_loading_is_waited_for(
    redis: Any, other_redis: Any, tmp_path: Path
) -> None:
    """INFO works during loading, but omits the databases that are not loaded yet."""
    redis.mset(dict.fromkeys(range(6000), os.urandom(1024)))
    redis.save()
    slow_load_options = (
        "--key-load-delay",
        "10000",
        "--loading-process-events-interval-bytes",
        "1024",
    )

    with running_redis(tmp_path, *slow_load_options, is_ready=Redis.info) as loading:
        migration = migrate(loading, other_redis, "--timeout", "0.01")

    assert migration.exit_code == 1, migration.output
    assert "still loading its data" in migration.output, migration.output


@pytest.mark.parametrize("source_fixture", ["redis", "cluster"])
def test_databases_are_found_without_the_keyspace_section(
    source_fixture: str,
    other_redis: Any,
    request: pytest.FixtureRequest,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A hosted Redis may hide that section of INFO, and a lagging server's is out of date."""
    source = request.getfixturevalue(source_fixture)
    patch_source_replies(monkeypatch, b"INFO", lambda reply: reply.replace(b"\ndb5:", b"\nhidden:"))
    with database_client(source, 5) as fifth, database_client(other_redis, 5) as target:
        fifth.set("key", "5")

        migration = migrate(source, other_redis)

        assert (migration.exit_code, target.get("key")) == (0, b"5")


def test_keys_that_a_scan_hides_fail_the_copy(
    redis: Any, other_redis: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    redis.mset({"shown": "1", "hidden": "1"})
    patch_source_replies(monkeypatch, b"SCAN", lambda reply: [reply[0], [b"shown"]])

    migration = migrate(redis, other_redis)

    assert migration.exit_code == 1
    assert "keys that the comparison has not seen" in migration.output


@pytest.mark.parametrize(
    "command, expected_text",
    [
        (("LPOP", "jobs"), "Keys were deleted"),
        (("DEL", "session"), "Keys were deleted"),
        (("FLUSHALL",), "Keys were deleted"),
        (("COPY", "jobs", "jobs", "DB", 7), "keys that the comparison has not seen"),
    ],
)
def test_a_write_to_the_source_after_the_copy_is_noticed(
    command: Command,
    expected_text: str,
    redis: Any,
    other_redis: Any,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A job that has run would otherwise run again at the target."""
    redis.rpush("jobs", "last")
    redis.set("session", "old", ex=DAY_SECONDS)
    run_before_phase(monkeypatch, "compare", lambda: redis.execute_command(*command))

    migration = migrate(redis, other_redis)

    assert (migration.exit_code, expected_text in migration.output) == (1, True)


def run_after_first_comparison(
    monkeypatch: pytest.MonkeyPatch, action: Callable[[], object]
) -> None:
    """Have *action* happen once, when the first batch of keys has been compared."""
    compare = Migration._compare  # noqa: SLF001
    pending = [action]

    def wrapper(*arguments: Any) -> int:
        size = compare(*arguments)
        if pending:
            pending.pop()()
        return size

    monkeypatch.setattr(Migration, "_compare", wrapper)


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize("source_fixture", ["redis", "cluster", "proxy"])
@pytest.mark.parametrize("options, exit_code", [((), 1), (("--allow-writes",), 0)])
def test_a_write_to_a_compared_key_fails_the_copy_unless_it_is_allowed(
    source_fixture: str,
    options: tuple[str, ...],
    exit_code: int,
    other_redis: Any,
    request: pytest.FixtureRequest,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    writer = request.getfixturevalue("redis" if source_fixture == "redis" else "cluster")
    writer.set("orders", 1)
    run_after_first_comparison(monkeypatch, lambda: writer.incr("orders"))

    migration = migrate(request.getfixturevalue(source_fixture), other_redis, *options)

    assert (migration.exit_code, other_redis.get("orders")) == (exit_code, b"1")
    assert ("pass --allow-writes" in migration.output) == bool(exit_code)


def test_a_server_that_lags_does_not_hide_a_write(
    cluster: Any, other_redis: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A follower's reads are current, but its INFO is not."""

    def write_unseen() -> None:
        old_replies = [store.execute(b"INFO")] * 4
        cluster.incr("orders")
        patch_source_replies(
            monkeypatch, b"INFO", lambda reply: old_replies.pop() if old_replies else reply
        )

    store = StoreClient("source", [endpoint_of(cluster)], socket.create_connection, ())
    cluster.set("orders", 1)
    run_after_first_comparison(monkeypatch, write_unseen)

    with closing(store):
        migration = migrate(cluster, other_redis)

    assert (migration.exit_code, "pass --allow-writes" in migration.output) == (1, True)


@pytest.mark.parametrize("is_written", [False, True])
def test_a_save_of_the_source_neither_fails_the_copy_nor_hides_a_write(
    is_written: bool, redis: Any, other_redis: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A save resets the count of changes."""

    def save() -> None:
        if is_written:
            redis.incr("orders")
        redis.save()

    redis.set("orders", 1)
    if is_written:
        redis.save()  # The count is 0 before the comparison, and after it.
    run_after_first_comparison(monkeypatch, save)

    migration = migrate(redis, other_redis)

    assert migration.exit_code == is_written, migration.output
    assert ("another value or expiry" in migration.output) == is_written


@pytest.mark.parametrize("source_fixture", ["redis", "cluster"])
def test_a_key_that_expires_during_the_comparison_is_no_change(
    source_fixture: str,
    other_redis: Any,
    request: pytest.FixtureRequest,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    source = request.getfixturevalue(source_fixture)
    source.set("lasting", "1")
    run_before_phase(monkeypatch, "check", lambda: source.set("brief", "1", px=1000))
    run_after_first_comparison(monkeypatch, lambda: wait_for(lambda: not source.exists("brief")))

    migration = migrate(source, other_redis)

    assert migration.exit_code == 0, migration.output


def test_keys_that_expire_meanwhile_do_not_fail_the_copy(
    redis: Any, other_redis: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    redis.set("lasting", "1")
    run_before_phase(monkeypatch, "check", lambda: redis.set("brief", "1", px=200))
    run_before_phase(monkeypatch, "compare", lambda: wait_for(lambda: not redis.exists("brief")))

    migration = migrate(redis, other_redis)

    assert migration.exit_code == 0, migration.output


def test_a_source_that_restarts_fails_the_copy(
    redis: Any, other_redis: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The source may have loaded an older snapshot with the same keys. Only run_id shows that."""

    def change_run_id(reply: bytes) -> bytes:
        return reply.replace(b"run_id:", b"run_id:new")

    redis.set("balance", 1)
    run_before_phase(
        monkeypatch, "copy", lambda: patch_source_replies(monkeypatch, b"INFO", change_run_id)
    )

    migration = migrate(redis, other_redis)

    assert (migration.exit_code, "The source has restarted" in migration.output) == (1, True)


def test_a_target_that_evicts_compared_keys_fails_the_copy(
    redis: Any, other_redis: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def evict() -> None:
        other_redis.config_set("maxmemory-policy", "allkeys-random", "maxmemory", 1)
        wait_for(lambda: other_redis.dbsize() == 0)

    redis.set("key", "1")
    run_before_phase(monkeypatch, "_require_all_keys_seen", evict)

    migration = migrate(redis, other_redis)

    assert migration.exit_code == 1
    assert "evicted keys during the comparison" in migration.output
