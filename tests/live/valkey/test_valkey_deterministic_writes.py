"""
Writes that Valkey would replay differently must give the same data after a failover.

Examples are SORT with ties, and commands on hashes with expired fields. They are rewritten as Lua
scripts, so that the log holds their results.
"""
# ruff: noqa: F811 - fixtures

import os
import socket
from pathlib import Path
from typing import Any

import pytest
import redis
from harness.live.cluster import WAIT_SECONDS_MAX, LiveCluster
from harness.live.keepers import KeeperProcess
from tests.live.valkey import test_valkey
from tests.live.valkey.test_valkey import (  # noqa: F401
    StartKeeper,
    cluster,
    start_keeper,
    valkey_config_option,
    valkey_name,
)
from tools.valkey_replay.rounds import dump_keys

from multipaxos import connect

pytestmark = test_valkey.pytestmark

SORT_WITH_TIES = "BY day:* ALPHA"
HASH_FIELD_COMMANDS = (
    "HDEL {} x y y z",
    "HGETDEL {} FIELDS 3 x y z",
    "HPERSIST {} FIELDS 3 z x y",
    "HEXPIRE {} 5000 GT FIELDS 2 x y",
    "HPEXPIREAT {} 99999999999999 FIELDS 2 y x",
    "HPEXPIRE {} 0 FIELDS 2 y x",
    "HPERSIST {} FIELDS 3 x y",
    "HEXPIRE {} soon FIELDS 2 x y",
    "COPY {0} {0}-copy REPLACE DB 0",
)


def raw_reply_client(keeper: KeeperProcess, **options: Any) -> redis.Redis:
    client = keeper.client(**options)
    client.response_callbacks.clear()
    return client


def assert_failover_changes_nothing(primary: KeeperProcess, standby: KeeperProcess) -> None:
    before = dump_keys(primary)
    primary.stop()
    standby.wait(lambda: standby.metric("primary") == 1)
    assert dump_keys(standby) == before
    assert not standby.count_log_lines("starts a new Valkey")


@pytest.mark.release
def test_sorted_ties_survive_a_failover(start_keeper: StartKeeper) -> None:
    primary = start_keeper()
    standby = start_keeper()
    client = raw_reply_client(primary)
    jobs = [f"job-{number}" for number in range(600)]
    client.sadd("set", *jobs)
    client.zadd("zset", dict.fromkeys(jobs, 0))
    client.mset({f"day:{job}": job[-1] for job in jobs})

    assert client.execute_command(*f"SORT set {SORT_WITH_TIES} LIMIT 0 500 STORE a".split()) == 500
    transaction = client.pipeline().execute_command(*f"SORT zset STORE b {SORT_WITH_TIES}".split())
    assert transaction.lmove("b", "taken").execute()[0] == 600
    with socket.create_connection(("127.0.0.1", standby.port)) as inline:
        inline.sendall(f"sort set {SORT_WITH_TIES} store 'c d'\r\n".encode())
        assert inline.recv(100) == b":600\r\n"

    assert_failover_changes_nothing(primary, standby)


@pytest.mark.release
def test_command_rewriting_respects_acl_permissions(
    start_keeper: StartKeeper, tmp_path: Path
) -> None:
    users = "user a on >p ~* +@all -eval\nuser b on >p ~own* +@all\nuser c on >p %W~* +@all"
    keeper = start_keeper(*valkey_config_option(tmp_path, users))
    a, b, c = (raw_reply_client(keeper, username=user, password="p") for user in "abc")

    for client in (a, b, c):
        client.hset("own", mapping={"x": 1, "y": 2})
        assert client.hdel("own", "x", "y") == 2
    with pytest.raises(redis.exceptions.NoPermissionError):
        b.hdel("other", "x", "y")
    with pytest.raises(redis.ResponseError, match="Sort by numbers"):
        a.execute_command(*f"SORT own {SORT_WITH_TIES} STORE d".split())


def test_hash_commands_work_for_a_user_restricted_to_one_database(start_keeper, tmp_path):
    """Commands are rewritten only if the user may run scripts, which can change at run time."""
    keeper = start_keeper(*valkey_config_option(tmp_path, "user a on >p ~* +@all -@scripting"))
    admin = keeper.client()
    try:
        admin.execute_command("ACL", "SETUSER", "a", "db=1")
    except redis.ResponseError:
        pytest.skip("it needs Valkey 9.1, which has rights for databases")
    client = raw_reply_client(keeper, username="a", password="p", db=1)

    def uses_script():
        client.hset("h", mapping={"x": 1, "y": 2})
        assert client.pipeline().hdel("h", "x", "y").execute() == [2]
        return "cmdstat_eval" in admin.info("commandstats")

    assert "cmdstat_acl|dryrun" not in admin.info("commandstats")
    assert not uses_script()
    admin.execute_command("ACL", "SETUSER", "a", "+eval")
    keeper.wait(uses_script)


@pytest.mark.sampled(every=6)
@pytest.mark.parametrize(
    "logins, is_limited",
    [
        ("AUTH a wrong", False),
        ("HELLO 4 AUTH a p", False),
        ("AUTH a wrong; AUTH a p", True),
        ("AUTH a p; PING; AUTH b wrong; HELLO 2 AUTH b wrong; AUTH any", True),
        ("AUTH a p; RESET", False),
        ("CLIENT REPLY OFF; AUTH a p; AUTH b p; CLIENT REPLY ON", False),
    ],
)
def test_only_a_successful_login_changes_the_tracked_user(
    start_keeper, tmp_path, logins, is_limited
):
    keeper = start_keeper(
        *valkey_config_option(tmp_path, "user a on >p ~* +@all -eval\nuser b on >p ~* +@all")
    )
    sent = f"{logins}; SADD s x y; SORT s {SORT_WITH_TIES} STORE d; QUIT; ".replace("; ", "\r\n")

    with socket.create_connection(("127.0.0.1", keeper.port)) as connection:
        connection.sendall(sent.encode())
        with connection.makefile("rb") as replies:
            *_, reply, _ = replies

    assert (b"Sort by numbers" if is_limited else b":2") in reply


def assert_transaction_is_refused(client: redis.Redis, line: str) -> None:
    """Check that *line* is refused when it is queued, so that the deletion after it never runs."""
    with pytest.raises(redis.ResponseError):
        client.pipeline().execute_command(*line.split()).delete("own").execute()
    assert client.exists("own"), line


def test_a_forbidden_target_aborts_the_transaction(
    start_keeper: StartKeeper, tmp_path: Path
) -> None:
    users = "user a on >p ~own* +@all\nuser b on >p ~* +@all -select +select|0"
    keeper = start_keeper(*valkey_config_option(tmp_path, users))
    a, b = (raw_reply_client(keeper, username=user, password="p") for user in "ab")
    a.sadd("own", "x", "y")

    for line in (
        "COPY own other",
        f"SORT own {SORT_WITH_TIES} STORE other",
        "SORT own GET *->f STORE other",
    ):
        assert_transaction_is_refused(a, line)
    b.hset("hash", "x", 1)
    assert (a.copy("own", "own-copy"), b.copy("hash", "copy", 1)) == (1, 1)


def test_full_store_still_deletes_fields(start_keeper: StartKeeper, cluster: LiveCluster) -> None:
    keeper = start_keeper()
    client = raw_reply_client(keeper, protocol=2)
    client.hset("hash", mapping={"x": os.urandom(2**20), "y": 1, "z": os.urandom(2**20)})
    client.sadd("own", "a", "b")
    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        store.set_rule("quota_mib", 4)
    # When the cluster is full, the keeper sets Valkey's maxmemory to 1 byte.
    keeper.wait(lambda: client.execute_command("CONFIG GET", "maxmemory") == [b"maxmemory", b"1"])

    with pytest.raises(redis.OutOfMemoryError):
        client.execute_command(*f"SORT own {SORT_WITH_TIES} STORE list".split())
    assert_transaction_is_refused(client, "COPY own other")
    assert_transaction_is_refused(client, f"SORT own {SORT_WITH_TIES} STORE list")
    assert client.hdel("hash", "x", "y") == 2


@pytest.mark.release
@pytest.mark.parametrize("protocol", [2, 3])
def test_expired_hash_fields_do_not_reappear_after_a_failover(
    start_keeper: StartKeeper, tmp_path: Path, protocol: int
) -> None:
    """A user without EVAL gets the unrewritten command, whose replies are the reference."""
    options = valkey_config_option(tmp_path, "hz 1\nuser typist on nopass ~* +@all -eval")
    primary = start_keeper(*options)
    client = raw_reply_client(primary, protocol=protocol)
    has_field_expiry = client.execute_command("COMMAND INFO", "HSETEX")[0]
    if not has_field_expiry:
        pytest.skip("it needs Valkey 9, whose hash fields can expire")
    standby = start_keeper(*options)
    no_eval_client = raw_reply_client(primary, protocol=protocol, username="typist", password="any")

    for number, line in enumerate(HASH_FIELD_COMMANDS):
        replies = []
        for sender, key in ((client, f"h{number}"), (no_eval_client, "typed")):
            pipeline = sender.pipeline(transaction=False)
            pipeline.execute_command("HSETEX", key, "EX", 1000, "FIELDS", 1, "y", 1)
            pipeline.expire(key, 9000)
            if sender is client:
                pipeline.execute_command("HSETEX", key, "PX", 1, "FIELDS", 1, "x", 2)
            pipeline.execute()
            primary.wait(lambda: not client.hexists(key, "x"))  # noqa: B023
            pipeline.execute_command(*line.format(key).split())
            replies.append(repr(pipeline.execute(raise_on_error=False)))
            client.delete("typed", "typed-copy")
        # Valkey soon removes the field everywhere. These writes would make a difference last.
        pipeline.copy(f"h{number}", f"kept{number}").hset(f"h{number}", "new", 1)
        pipeline.hsetnx(f"h{number}-copy", "x", 3).execute()
        assert replies[0] == replies[1], line
    fields = [f"field-{number}" for number in range(9000)]
    client.hset("large", mapping=dict.fromkeys(fields, 1))
    assert client.execute_command("HPERSIST", "large", "FIELDS", 9000, *fields) == [-1] * 9000
    assert client.hdel("large", *fields[1:]) == 8999

    assert_failover_changes_nothing(primary, standby)
