"""
Tests of ``multipaxos migrate`` when the source or the target refuses a request.

The command retries in smaller chunks, or reports the key and copies the rest.
"""

import re
from pathlib import Path
from typing import Any

import pytest
from tests.live.migration.servers import (
    DAY_SECONDS,
    PYTEST_MARKS,
    create_user_url,
    database_client,
    migrate,
    read_all_keys,
    run_before_phase,
    running_redis,
)

from multipaxos.migration import chunks, streams

pytestmark = PYTEST_MARKS

MIB = 2**20


def reported_keys(output: str) -> list[str]:
    """Return the keys that *output* names, sorted."""
    return sorted(re.findall(r'key "(.*?)": ', output))


def large_value(number: int, size: int = MIB) -> bytes:
    """Return *size* bytes that begin with *number*. Binary data takes more space in a cluster."""
    return (b"%d" % number).ljust(size, b"\xff")


@pytest.mark.release
@pytest.mark.parametrize("kind", ["list", "set", "hash", "zset", "stream"])
def test_collections_of_few_large_elements_survive_a_round_trip(
    kind: str, redis: Any, cluster: Any, other_redis: Any
) -> None:
    """A cluster refuses to return them all at once, but ignores COUNT for so few elements."""
    add = {
        "list": lambda value: redis.rpush("key", value),
        "set": lambda value: redis.sadd("key", value),
        "hash": lambda value: redis.hset("key", value[:4], value),
        "zset": lambda value: redis.zadd("key", {value: 1}),
        "stream": lambda value: redis.xadd("key", {"field": value}),
    }[kind]
    for number in range(16):
        add(large_value(number))
    if kind == "stream":
        redis.xgroup_create("key", "workers", "0")
        redis.xreadgroup("workers", "ann", {"key": ">"})

    runs = migrate(redis, cluster), migrate(cluster, other_redis)

    assert [run.exit_code for run in runs] == [0, 0], [run.output for run in runs]
    # Compare outside the assertion, because pytest's diff would take minutes.
    is_same = read_all_keys(other_redis) == read_all_keys(redis)
    assert is_same


def test_an_oversized_scan_reply_is_written_in_several_chunks(redis: Any, other_redis: Any) -> None:
    """Redis returns a compactly encoded set at once. A cluster limits a request's arguments."""
    count = 3 * chunks.CHUNK_STRINGS_MAX
    redis.config_set("set-max-intset-entries", count)
    redis.sadd("set", *range(count))

    migration = migrate(redis, other_redis)

    assert (migration.exit_code, other_redis.scard("set")) == (0, count)
    assert other_redis.info("commandstats")["cmdstat_sadd"]["calls"] >= 3


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("hides_settings", [False, True])
@pytest.mark.parametrize("limit", ["proto-max-bulk-len", "client-query-buffer-limit"])
def test_a_target_with_lower_limits_gets_all_that_it_can_hold(
    limit: str, hides_settings: bool, redis: Any, other_redis: Any
) -> None:
    """Redis enforces both limits by closing the connection. APPEND avoids only the second."""
    other_redis.config_set(limit, MIB)
    target = (
        create_user_url(other_redis, "~*", "+@all", "-config") if hides_settings else other_redis
    )
    redis.mset({"fine": "1", "string": large_value(0, 2 * MIB)})
    redis.expire("string", DAY_SECONDS)
    redis.rpush("pieces", *(large_value(number, MIB // 2) for number in range(6)))
    redis.rpush("list", "first", large_value(0, 2 * MIB))
    redis.xadd("stream", {"field": large_value(0, 2 * MIB)})
    expected = ["list", "stream"]
    if limit == "proto-max-bulk-len":
        expected.append("string")

    check = migrate(redis, target, "--check")  # A dry run.
    migration = migrate(redis, target)

    assert (check.exit_code, reported_keys(check.output)[:2]) == (1, expected[:2])
    assert (migration.exit_code, reported_keys(migration.output)) == (1, expected), migration.output
    redis.delete(*expected)
    is_same = read_all_keys(other_redis) == read_all_keys(redis)
    assert is_same


def test_a_source_with_an_output_buffer_limit_is_read_in_smaller_chunks(
    redis: Any, other_redis: Any
) -> None:
    """Redis closes the connection of a client whose replies exceed its output buffer."""
    redis.mset({"small": "1", "string": large_value(0, 3 * MIB)})
    for number in range(8):
        value = large_value(number, MIB // 3)
        pipeline = redis.pipeline()
        pipeline.rpush("list", value).hset("hash", number, value).set(number, value)
        pipeline.execute()
    expected = read_all_keys(redis)
    redis.config_set("client-output-buffer-limit", f"normal {2 * MIB} 0 0")

    migration = migrate(redis, other_redis)

    is_same = read_all_keys(other_redis) == expected
    assert (migration.exit_code, is_same) == (0, True), migration.output


@pytest.mark.parametrize("side", ["source", "target"])
def test_keys_denied_by_acl_are_reported_and_the_rest_copied(
    side: str, redis: Any, other_redis: Any
) -> None:
    for prefix in ("open:", "secret:"):
        redis.set(f"{prefix}string", "1")
        redis.hset(f"{prefix}hash", "field", "1")
    source = create_user_url(redis, "~open:*", "+@all") if side == "source" else redis
    target = create_user_url(other_redis, "~open:*", "+@all") if side == "target" else other_redis

    migration = migrate(source, target)

    assert migration.exit_code == 1
    assert reported_keys(migration.output) == ["secret:hash", "secret:string"]
    assert f"the {side} refuses" in migration.output
    assert sorted(other_redis.keys()) == [b"open:hash", b"open:string"]


def test_a_database_that_the_target_lacks_is_reported(redis: Any, tmp_path: Path) -> None:
    redis.set("key", "1")
    with database_client(redis, 9) as ninth, running_redis(tmp_path, "--databases", "4") as target:
        ninth.set("key", "9")

        migration = migrate(redis, target)

        assert (migration.exit_code, target.get("key")) == (1, b"1")
        assert "database 9: the target refuses SELECT" in migration.output


def test_a_target_that_fills_up_keeps_no_half_built_key(
    redis: Any, other_redis: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    redis.rpush("large", *(large_value(number, MIB // 8) for number in range(80)))
    redis.set("small", "1")
    run_before_phase(monkeypatch, "copy", lambda: other_redis.config_set("maxmemory", 6 * MIB))

    migration = migrate(redis, other_redis)

    assert migration.exit_code == 1
    assert reported_keys(migration.output) == ["large"]
    assert other_redis.keys() == [b"small"]
    assert "OOM" in migration.output


def test_a_stream_that_expires_while_it_is_read_is_no_problem(
    redis: Any, other_redis: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """XINFO fails on a missing key, whereas other reads return nothing."""
    redis.xadd("stream", {"field": 1})
    redis.expire("stream", DAY_SECONDS)
    redis.set("small", "1")
    read_chunks = streams.read_chunks

    def expire_first(store: Any, key: bytes) -> Any:
        redis.delete(key)
        return read_chunks(store, key)

    monkeypatch.setattr(streams, "read_chunks", expire_first)

    migration = migrate(redis, other_redis, "--check")

    assert migration.exit_code == 0, migration.output
