"""Tests of ``multipaxos migrate``, which copies keys between Redis and a multipaxos cluster."""

import itertools
import re
import socket
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from tests.live.migration.servers import (
    BINARY,
    DAY_SECONDS,
    LARGE_ELEMENT_COUNT,
    PYTEST_MARKS,
    database_client,
    endpoint_of,
    fill_with_all_types,
    migrate,
    read_all_keys,
    url_of,
)
from typing_extensions import override

from multipaxos.cli import main
from multipaxos.instruments.cli.server_harness import free_ports
from multipaxos.machines.texts.sizes import VALUE_BYTES_DEFAULT, VALUE_LIMIT_DEFAULT
from multipaxos.migration import chunks, passes, reading, streams, writing
from multipaxos.migration.comparison import compare
from multipaxos.migration.passes import Migration
from multipaxos.migration.store_client import OutageError, StoreClient

pytestmark = PYTEST_MARKS


def test_all_data_types_survive_a_round_trip_through_a_cluster(
    redis: Any, cluster: Any, other_redis: Any
) -> None:
    fill_with_all_types(redis)
    redis.rpush("wide", *[bytes([letter]) * 300_000 for letter in b"abcdefghijkl"])
    redis.set("largest", b"\xff" * (VALUE_BYTES_DEFAULT - 2))

    forward = migrate(redis, cluster)
    backward = migrate(cluster, other_redis)

    for migration in (forward, backward):
        assert migration.exit_code == 0, migration.output
        assert migration.output.endswith("The target has all 23 keys as the source has them.\n")
    assert read_all_keys(redis) == read_all_keys(cluster) == read_all_keys(other_redis)


def test_streams_keep_their_groups_in_every_database(
    redis: Any, cluster: Any, other_redis: Any
) -> None:
    with database_client(redis, 15) as source, database_client(other_redis, 15) as target:
        ids = [source.xadd("jobs", {BINARY: number}) for number in range(200)]
        source.xgroup_create("jobs", "workers", "0")
        source.xgroup_createconsumer("jobs", "workers", "idle")
        source.xreadgroup("workers", "ann", {"jobs": ">"}, count=3)
        source.xclaim("jobs", "workers", "bob", 0, ids[:1], idle=2 * 3_600_000)
        source.xdel("jobs", ids[-1])
        source.xdel("drained", source.xadd("drained", {"a": 1}))
        fill_with_all_types(source, count=200)
        source.xgroup_create("unused", "workers", "$", mkstream=True)

        for migration in (migrate(redis, cluster), migrate(cluster, other_redis)):
            assert migration.exit_code == 0, migration.output

        assert read_all_keys(target) == read_all_keys(source)
        assert other_redis.dbsize() == 0


def test_stream_entries_are_written_in_batches(redis: Any, cluster: Any) -> None:
    """A server does not batch a connection's commands during WATCH. HELLO returns a link number."""
    for number in range(200):
        redis.xadd("jobs", {"job": number})

    migration = migrate(redis, cluster)

    assert migration.exit_code == 0
    assert cluster.execute_command("MULTIPAXOS", "HELLO") < 100


def create_pending_entries(client: Any, *ids: str) -> None:
    """Make a stream of entries with these *ids*, which are all pending."""
    for entry_id in ids:
        client.xadd("jobs", {"a": 1}, entry_id)
    client.xgroup_create("jobs", "workers", "0")
    client.xreadgroup("workers", "ann", {"jobs": ">"})


@pytest.mark.parametrize("finished", ["1", "3", "4", "1234"])
def test_jobs_acknowledged_since_an_earlier_copy_make_a_stream_differ(
    finished: str, redis: Any, other_redis: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the jobs would stay pending at the target, and run again."""
    monkeypatch.setattr(streams, "ELEMENTS_MAX", 2)
    create_pending_entries(redis, *"1234")
    migrate(redis, other_redis)
    redis.xack("jobs", "workers", *finished)

    without_replace = migrate(redis, other_redis)
    with_replace = migrate(redis, other_redis, "--replace")

    assert (without_replace.exit_code, with_replace.exit_code) == (1, 0)
    assert read_all_keys(other_redis) == read_all_keys(redis)


def test_a_stream_may_end_with_the_highest_id(
    redis: Any, other_redis: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No range can begin after that id. A deleted entry is no longer pending in the copy."""
    monkeypatch.setattr(streams, "ELEMENTS_MAX", 2)
    create_pending_entries(redis, "1", f"{2**64 - 1}-{2**64 - 1}")
    redis.xdel("jobs", "1")

    migration = migrate(redis, other_redis)

    assert migration.exit_code == 0, migration.output
    assert other_redis.xpending("jobs", "workers")["pending"] == 1


def test_many_long_key_names_and_small_collections_stay_within_request_limits(
    redis: Any, cluster: Any
) -> None:
    with redis.pipeline(transaction=False) as pipeline:
        for number in range(600):
            pipeline.set(b"%04000d" % number, "x").rpush(number, *range(30))
        pipeline.execute()

    forward = migrate(redis, cluster)
    reverse_check = migrate(cluster, redis, "--check")

    assert forward.exit_code == 0, forward.output
    assert reverse_check.exit_code == 0, forward.output
    assert cluster.dbsize() == 1200, forward.output


def test_the_largest_batch_stays_within_request_limits(
    redis: Any, cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A scan of a large cluster returns more keys than it was asked for."""
    keys = reading.BATCH_KEYS_MAX + 1
    monkeypatch.setattr(passes, "SCAN_COUNT", b"%d" % (2 * keys))
    redis.mset(dict.fromkeys(range(keys), "x" * (reading.BATCH_BYTES // keys - 12)))

    assert migrate(redis, cluster).exit_code == 0
    assert cluster.dbsize() == keys


def test_a_key_that_only_resembles_a_staging_key_is_copied(redis: Any, cluster: Any) -> None:
    redis.set("multipaxos:migrating:mine", 1)
    cluster.set("multipaxos:migrating:yours", 2)

    migrate(redis, cluster)

    assert cluster.mget("multipaxos:migrating:mine", "multipaxos:migrating:yours") == [b"1", b"2"]


@pytest.mark.release
def test_a_proxy_serves_as_target_and_as_source(
    redis: Any, cluster: Any, proxy: str, other_redis: Any
) -> None:
    with database_client(redis, 2) as source, database_client(other_redis, 2) as target:
        fill_with_all_types(source, count=200)
        create_pending_entries(source, "1", "2")
        runs = [migrate(redis, proxy, "--check"), migrate(redis, proxy)]
        source.rpush("list0", "more")
        source.rpush("list200", "more")
        source.append("string0", "more")
        runs += migrate(redis, proxy, "--replace"), migrate(proxy, other_redis, "--check")
        runs += migrate(proxy, other_redis), migrate(f"{proxy}/2", f"{proxy}/3")
        same = migrate(proxy, cluster)

        assert [run.exit_code for run in runs] == [0] * 6, [run.output for run in runs]
        assert read_all_keys(target) == read_all_keys(source)
        assert (same.exit_code, "the same server or cluster" in same.output) == (1, True)


def test_output_uses_the_singular_for_one_key(redis: Any, other_redis: Any) -> None:
    redis.set("key", "1")
    migration = migrate(redis, other_redis)
    redis.set("key", "2")

    output = (
        migration.output
        + migrate(redis, other_redis).output
        + migrate(redis, other_redis, "--check").output
    )

    assert "Checking 1 key." in output
    assert "1 keys" not in output


def test_database_numbers_in_urls_select_the_source_and_target_database(
    redis: Any, cluster: Any
) -> None:
    redis.set("stays", "behind")
    with database_client(redis, 3) as source:
        source.set("moves", "along")

    migration = migrate(f"{url_of(redis)}/3", f"{url_of(cluster)}/0")

    assert (migration.exit_code, cluster.keys()) == (0, [b"moves"])


EXPIRING_SUFFIX = b":ends:\xff"
CHANGES = {
    b"string0": ("APPEND", "x"),
    b"string%d" % LARGE_ELEMENT_COUNT: ("EXPIRE", DAY_SECONDS),
    b"list0" + EXPIRING_SUFFIX: ("PERSIST",),
    b"set%d" % LARGE_ELEMENT_COUNT + EXPIRING_SUFFIX: ("EXPIRE", 2 * DAY_SECONDS),
    b"hash0": ("SET", "another type"),
    b"zset%d" % LARGE_ELEMENT_COUNT: ("SET", "another type"),
    b"list0": ("RPUSH", "more"),
    b"list%d" % LARGE_ELEMENT_COUNT: ("LSET", -1, "other"),
    b"set0": ("SADD", "more"),
    b"set%d" % LARGE_ELEMENT_COUNT: ("SADD", "more"),
    b"hash%d" % LARGE_ELEMENT_COUNT: ("HSET", "7", "other"),
    b"zset0": ("ZADD", "0.10000000000000002", ""),
}


def test_a_differing_key_is_reported_and_replaced_only_on_request(
    redis: Any, other_redis: Any
) -> None:
    fill_with_all_types(redis)
    fill_with_all_types(other_redis)
    other_redis.set("own", "value")
    for key, (name, *arguments) in CHANGES.items():
        other_redis.execute_command(name, key, *arguments)
    before = read_all_keys(other_redis)

    without_replace = migrate(redis, other_redis)
    assert read_all_keys(other_redis) == before
    with_replace = migrate(redis, other_redis, "--replace")

    reported = re.findall(
        r'database 0, key "(.*)": the target has another value', without_replace.output
    )
    assert {*reported} == {key.decode(errors="backslashreplace") for key in CHANGES}
    assert (without_replace.exit_code, with_replace.exit_code) == (1, 0)
    assert "The target has 9 of 21 keys" in without_replace.output
    assert "It also has 1 that the source lacks" in with_replace.output
    assert read_all_keys(other_redis) == read_all_keys(redis) | {b"own": (b"value", 0)}


def test_keys_over_the_targets_limits_are_reported_and_the_rest_copied(
    redis: Any, cluster: Any
) -> None:
    too_large, large = "x" * (VALUE_LIMIT_DEFAULT + 1), "x" * VALUE_BYTES_DEFAULT
    redis.mset({"fine": "1", "string": too_large, "k" * 5000: "1"})
    redis.rpush("list", *range(LARGE_ELEMENT_COUNT), too_large)
    redis.set("lasting", "1", ex=10**13)
    redis.sadd("set", 3 * large)
    redis.xadd("heavy", {"a": large, "b": large, "c": large})
    redis.xgroup_create("named", "g" * 5000, "$", mkstream=True)

    check = migrate(redis, cluster, "--check")
    assert cluster.keys() == []
    migration = migrate(redis, cluster)

    for result in (check, migration):
        reported = re.findall(r'database 0, key "(.*?)": (.*)', result.output)
        reasons = dict(reported)
        assert (result.exit_code, len(reported), len(reasons)) == (1, 7, 7), result.output
        assert reasons["string"].startswith("its value ")
        assert reasons["list"].startswith(f"an element has {len(too_large):,} bytes")
        assert reasons["k" * 5000] == "its name has more than 4,096 characters"
        assert reasons["lasting"] == "it expires in more than 73,000 years"
        assert reasons["named"].startswith("a group's or a consumer's name has more than")
        assert reasons["set"].startswith("an element ")
        assert "the target's limit is" in reasons["heavy"]
    assert cluster.keys() == [b"fine"]


@pytest.mark.release
def test_nothing_is_copied_if_the_data_exceeds_the_targets_quota(redis: Any, cluster: Any) -> None:
    fill_with_all_types(redis, 12_000)
    set_quota_command = ["rules", "set", "--via", url_of(cluster), "quota_mib"]
    CliRunner().invoke(main, [*set_quota_command, "1"])
    refused = migrate(redis, cluster)
    assert cluster.keys() == []
    CliRunner().invoke(main, [*set_quota_command, "4"])

    migration = migrate(redis, cluster)

    assert "but the target has room for 1.0 MiB. Raise its quota_mib." in refused.output
    needed = float(migration.output.split("needs about ")[1].split()[0])
    assert needed == pytest.approx(cluster.info()["quota_used_bytes"] / 2**20, rel=0.15)


class FailingSocket(socket.socket):
    """Fails after ``sends_left`` sends, counted over all instances. The last send still arrives."""

    sends_left = 0

    @override
    def sendall(self, data: Any, flags: int = 0) -> None:
        super().sendall(data, flags)
        FailingSocket.sends_left -= 1
        if FailingSocket.sends_left == 0:
            self.recv(1)
            raise ConnectionResetError


def copy_with_connection_failure(
    source: Any, target: Any, sends: int, outage_seconds: float
) -> None:
    """Copy with a connection failure after *sends* sends, permanent if *outage_seconds* is 0."""

    def connect(endpoint: tuple[str, int], seconds: float) -> socket.socket:
        if FailingSocket.sends_left <= 0 and not outage_seconds:
            raise ConnectionRefusedError
        return FailingSocket(fileno=socket.create_connection(endpoint, seconds).detach())

    migration = Migration(
        StoreClient("source", [endpoint_of(source)], connect, ()),
        StoreClient("target", [endpoint_of(target)], connect, ()),
        replaces=False,
        outage_seconds=outage_seconds,
        on_problem=lambda *problem: pytest.fail(str(problem)),
        on_progress=lambda _: None,
    )
    FailingSocket.sends_left = sends
    with closing(migration):
        migration.begin(None)
        migration.copy()


def test_a_connection_failure_at_any_point_leaves_no_partial_key(
    redis: Any, other_redis: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(passes, "RETRY_DELAY_SECONDS", 0)
    redis.set("string", "1", ex=DAY_SECONDS)
    redis.rpush("short", "a")
    redis.rpush("long", *range(chunks.FIRST_READ_ELEMENTS + 1))
    redis.expire("long", DAY_SECONDS)
    expected = read_all_keys(redis)

    for sends in itertools.count(1):
        other_redis.flushall()
        copy_with_connection_failure(redis, other_redis, sends, outage_seconds=60)
        assert read_all_keys(other_redis) == expected
        if FailingSocket.sends_left > 0:
            break
        other_redis.flushall()
        with pytest.raises(OutageError):
            copy_with_connection_failure(redis, other_redis, sends, outage_seconds=0)
        copied = read_all_keys(other_redis)
        assert all(copied[key] == expected[key] for key in copied.keys() & expected.keys())
        assert migrate(redis, other_redis).exit_code == 0
        assert read_all_keys(other_redis) == expected
    assert sends > 20


@pytest.mark.parametrize("name", ["string", "ending", "list", "long"])
def test_a_key_that_appears_during_the_copy_is_not_overwritten(
    name: str, redis: Any, other_redis: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    redis.mset({"string": "1", "neighbour": "1"})
    redis.set("ending", "1", ex=DAY_SECONDS)
    redis.rpush("list", "1")
    redis.rpush("long", *range(LARGE_ELEMENT_COUNT))

    def compare_and_interfere(batch: Any, *stores: StoreClient) -> Any:
        comparison = compare(batch, *stores)
        if any(entry.key == name.encode() for entry in batch):
            other_redis.setnx(name, "theirs")
        return comparison

    monkeypatch.setattr(writing, "compare", compare_and_interfere)

    migration = migrate(redis, other_redis)

    assert (migration.exit_code, "The target has 4 of 5 keys" in migration.output) == (1, True)
    assert read_all_keys(other_redis) == read_all_keys(redis) | {name.encode(): (b"theirs", 0)}


def test_a_collection_created_at_the_target_during_the_copy_is_left_unchanged(
    redis: Any, cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    with database_client(redis, 2) as source, database_client(cluster, 2) as target:
        source.rpush("list", "copied")
        source.rpush("neighbour", "copied")

        def compare_and_interfere(batch: Any, *stores: StoreClient) -> Any:
            comparison = compare(batch, *stores)
            if not target.exists("list"):
                target.rpush("list", "theirs")
            return comparison

        monkeypatch.setattr(writing, "compare", compare_and_interfere)

        migration = migrate(redis, cluster)

        assert migration.exit_code == 1
        assert read_all_keys(target) == {b"list": ([b"theirs"], 0), b"neighbour": ([b"copied"], 0)}


def test_migrate_authenticates_and_never_prints_the_password(
    redis: Any, other_redis: Any, tmp_path: Path
) -> None:
    redis.set("key", "value")
    other_redis.execute_command("ACL", "SETUSER", "ann", "on", ">sesame", "~*", "+@all")
    other_redis.config_set("requirepass", "another")
    file = tmp_path / "password"
    file.write_text("sesame\n")
    file.chmod(0o600)
    address = "{}:{}".format(*endpoint_of(other_redis))

    without = migrate(redis, other_redis)
    wrong = migrate(redis, f"redis://ann:barley@{address}")
    right = migrate(redis, f"redis://ann@{address}", "--target-password-file", str(file))

    assert (without.exit_code, wrong.exit_code, right.exit_code) == (1, 1, 0)
    assert "NOAUTH" in without.output
    assert "The target refuses AUTH: WRONGPASS" in wrong.output
    assert "barley" not in wrong.output


def test_an_unreachable_target_is_reported_with_its_address(redis: Any) -> None:
    (port,) = free_ports(1, socket.SOCK_STREAM)

    migration = migrate(redis, f"127.0.0.1:{port}", "--timeout", "0.01")

    assert migration.exit_code == 1
    assert f"The target at 127.0.0.1:{port} does not serve" in migration.output


@pytest.mark.parametrize(
    "source, target, expected_text",
    [
        ("redis://127.0.0.1:1/1", "redis://127.0.0.1:1", "in both URLs or in neither"),
        ("http://127.0.0.1:1", "127.0.0.1:1", "In SOURCE, addresses that are URLs must begin"),
        ("127.0.0.1:1", "dump.rdb", "In TARGET"),
    ],
)
def test_invalid_addresses_are_refused(source: str, target: str, expected_text: str) -> None:
    migration = migrate(source, target)

    assert (migration.exit_code, expected_text in migration.output) == (2, True), migration.output
