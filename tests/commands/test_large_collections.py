"""How large Redis collections interact with other commands, the quota, storage and upgrades."""

from contextlib import closing
from dataclasses import replace
from functools import cache
from hashlib import sha256
from io import BufferedReader, BytesIO
from pathlib import Path
from typing import Any

import pytest
from harness.virtual.cluster import Cluster
from tests.commands.test_pages import apply_change, assert_no_page_is_leaked
from tests.runtime import saves

from multipaxos.chain.effects import Save
from multipaxos.chain.links import Snapshot
from multipaxos.cli.backup import describe_backup, header_as_dict
from multipaxos.embedding.local_watch import _current_value
from multipaxos.machines import find_machine
from multipaxos.machines.collections.data_types import Hash, List, Set, SortedSet
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.applying import apply_within_quota
from multipaxos.machines.json_values import to_json_value
from multipaxos.machines.keyspace import legacy_cost_limits
from multipaxos.machines.keyspace.entries import Entries
from multipaxos.machines.keyspace.keyspace import WRONG_TYPE, Keyspace
from multipaxos.machines.keyspace.legacy_cost_limits import TOO_MANY_ELEMENTS
from multipaxos.machines.keyspace.page_store import PAGES_FREED_PER_WRITE
from multipaxos.machines.keyspace.pages import (
    HEADER_PREFIX,
    META_PAGE_KEY,
    PAGE_PREFIX,
    key_count,
)
from multipaxos.machines.keyspace.quota import is_over_quota, measure_state
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import Failure, changes_of
from multipaxos.runtime.codec.chunked_json import to_json
from multipaxos.runtime.operations.restore import load_backup
from multipaxos.runtime.serving.backups import backup_chunks
from multipaxos.runtime.storage import LogStorage
from multipaxos.runtime.storage.backup_file import BackupReader, read_header, trailer_line
from multipaxos.speed.transfer import OutgoingSnapshot

MACHINE = Dictionary()
MACHINE_V8: Any = MACHINE.of_version(8)
LARGE_COUNT = 20_000
"""Enough for two levels of branches, as a million elements have."""
SMALL_WRITES = ["LPUSH list x", "RPOP list", "HSET hash 7 x", "SADD set x", "ZADD zset 3.5 7"]


@cache
def populated_state(count: int) -> Entries:
    """Return a state with *count* elements of each kind, under the name of that kind."""
    names = [*map(str, range(count))]

    def fill(keyspace: Keyspace) -> None:
        List(keyspace, "list").splice(0, 0, names)
        Hash(keyspace, "hash").update(zip(names, names, strict=True))
        Set(keyspace, "set").update(names)
        SortedSet(keyspace, "zset").update((name, float(name)) for name in names)

    return apply_change(Map(), fill)


def apply_lines(state: Entries, *lines: str, time: int = 0) -> tuple[Entries, tuple[Any, ...]]:
    return MACHINE.at(time).apply_all(state, [tuple(line.split()) for line in lines])


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize("line", SMALL_WRITES)
def test_a_small_write_to_a_large_collection_touches_few_pages(line: str) -> None:
    state = populated_state(LARGE_COUNT)
    few = MACHINE.keyspace_of(populated_state(10))
    many = MACHINE.keyspace_of(state)

    for keyspace in (few, many):
        MACHINE.run_commands(keyspace, [tuple(line.split())])

    after = MACHINE.state_after(state, many)
    assert many.total_cost <= 2 * few.total_cost
    changed = [key for key in {*state, *after} if state.get(key) is not after.get(key)]
    assert 2 <= len(changed) <= 11


def test_pages_are_not_visible_as_keys() -> None:
    state, _ = apply_lines(populated_state(300), "SET text 1", "PEXPIRE set 5")
    names = ("hash", "list", "set", "text", "zset")

    _, results = apply_lines(state, "KEYS *", "DBSIZE", "SCAN 0", "SCAN 0 TYPE list", "RANDOMKEY 1")

    assert results[:4] == (names, 5, ("0", names), ("0", ("list",)))
    assert results[4] in names
    expiry_times = MACHINE.ends(state)
    assert (MACHINE.summary(state), expiry_times) == ("5 keys", [(5000, "set")])


@pytest.mark.parametrize("line", ["GET list", "APPEND set x", "INCR hash", "SET zset 1 GET"])
def test_commands_on_strings_refuse_a_collection(line: str) -> None:
    assert apply_lines(populated_state(300), line) == (populated_state(300), (Failure(WRONG_TYPE),))


def test_mget_and_getprefix_skip_collections() -> None:
    """The client's locks and queues read with these commands, and must never see a collection."""
    state, _ = apply_lines(populated_state(10), "SET stone 1")

    assert apply_lines(state, "MGET set stone", "GETPREFIX s")[1] == ((None, "1"), ("stone", "1"))


def test_to_watchers_a_collection_is_a_missing_key() -> None:
    state, _ = apply_lines(populated_state(300), "SET text 1")
    lines = [*SMALL_WRITES, "DEL hash", "RENAME list text", "SET set 2", "FLUSHDB"]

    changes = changes_of([tuple(line.split()) for line in lines], state, MACHINE)

    assert changes == (("text", None), ("set", "2"), ("set", None))


@pytest.mark.parametrize(
    "lines",
    [
        ["DEL list set hash zset"],
        ["MSET list 1 set 1", "RENAME list hash", "COPY set zset REPLACE"],
        ["PEXPIRE list -1", "EXPIRED set hash", "LPUSH zset x"],
        ["FLUSHDB"],
    ],
)
def test_a_removed_collection_leaves_no_page(lines: list[str]) -> None:
    state, _ = apply_lines(
        populated_state(300), *(f"PEXPIRE {key} 1" for key in ("set", "hash", "zset"))
    )

    time = 1000 if lines[0].startswith("PEXPIRE") else 0
    state, _ = apply_lines(state, *lines, time=time)

    assert not [key for key in state if key.startswith(PAGE_PREFIX)]


def test_flushdb_deletes_a_collection_even_if_a_read_lock_names_it() -> None:
    """FLUSHDB keeps the keys of our client's read locks. It must keep no header without pages."""
    held_lock_value = '{"holder": "ann", "hold": "5f"}'
    state, _ = MACHINE.apply(
        populated_state(300), ("SET", "list#readers/a", held_lock_value, "EX", "5")
    )

    assert [*apply_lines(state, "FLUSHDB")[0]] == ["list#readers/a"]


def test_each_write_frees_a_bounded_number_of_pages() -> None:
    count = 3 * PAGES_FREED_PER_WRITE // 2
    state = apply_change(
        Map(), lambda keyspace: List(keyspace, "list").splice(0, 0, ["x" * 2100] * count)
    )

    after, results = apply_lines(state, "DEL list", "DBSIZE")

    assert (results, len(state) - len(after)) == ((1, 0), 1 + PAGES_FREED_PER_WRITE)
    assert apply_lines(after, "SET a 1")[0] == Map(a="1")


@pytest.mark.no_coverage
def test_a_renamed_or_copied_collection_keeps_its_expiry() -> None:
    lines = ["EXPIRE list 9", "COPY list a", "RENAME list b", "RPOP a", "TTL a", "TTL b", "LLEN b"]

    state, results = apply_lines(populated_state(LARGE_COUNT), *lines, "MEMORY USAGE a")

    assert results[3:] == (
        str(LARGE_COUNT - 1),
        9,
        9,
        LARGE_COUNT,
        1 + len(" ".join(map(str, range(LARGE_COUNT)))) - 5,
    )
    assert_no_page_is_leaked(state)


@pytest.mark.no_coverage
def test_the_fingerprint_shows_each_change() -> None:
    """FINGERPRINT hashes a value. The second HSET changes neither element count nor size."""
    _, (before, _, same, _, after) = apply_lines(
        populated_state(LARGE_COUNT),
        *["FINGERPRINT hash", "HSET hash 7 7", "FINGERPRINT hash", "HSET hash 7 8"],
        "FINGERPRINT hash",
    )

    assert before == same != after


@pytest.mark.parametrize(
    "line", ["LRANGE list 0 -1", "HGETALL hash", "LTRIM list 0 9999", "COPY zset a"]
)
def test_version_8_limits_the_cost_of_each_command(
    line: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    state = populated_state(LARGE_COUNT)
    limit = 10**6
    monkeypatch.setattr(legacy_cost_limits, "COMMAND_COST_MAX", limit)
    keyspace = MACHINE_V8.keyspace_of(state)

    results = MACHINE_V8.run_commands(keyspace, [tuple(line.split()), ("LINDEX", "list", "5")])

    assert results == [Failure(TOO_MANY_ELEMENTS), "5"]
    assert (MACHINE.state_after(state, keyspace), keyspace.growth_bytes) == (state, 0)


def test_a_longer_command_has_a_higher_cost_limit_in_version_8(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The elements in a command's own arguments must never make it too costly."""
    monkeypatch.setattr(legacy_cost_limits, "COMMAND_COST_MAX", 0)

    assert MACHINE_V8.apply(Map(), ("LPUSH", "list", "x" * 2000, "y" * 2000))[1] == 2


def test_a_state_over_its_quota_allows_removals_but_no_additions() -> None:
    sized_state = measure_state(populated_state(LARGE_COUNT))
    machine = find_machine("dictionary")

    def result(line: str) -> object:
        return apply_within_quota(1, machine, sized_state, tuple(line.split()), time=0)[1]

    assert all(is_over_quota(result(line)) for line in ("LPUSH list x", "COPY set a"))
    assert [*map(result, ("LPOP list", "ZREM zset 7", "DEL hash"))] == ["0", 1, 1]


def cluster_with_state(state: Entries) -> Cluster:
    cluster = Cluster()
    cluster.restart_with_settings(state)
    return cluster


def test_an_embedded_watch_that_missed_changes_sees_no_internals() -> None:
    state, _ = apply_lines(populated_state(10), "SET text 1 EX 999")
    replica = cluster_with_state(state).servers["A"].replica

    assert [_current_value(replica, key) for key in ("list", "text")] == [None, "1"]


def test_a_command_that_fails_in_a_script_is_undone() -> None:
    client = cluster_with_state(populated_state(300)).connect()
    script = """
        redis.pcall('LMOVE', 'list', 'set', 'LEFT', 'LEFT')
        return redis.call('LINDEX', 'list', 0)
    """

    assert client.eval(script) == "0"


def with_stream(state: Entries) -> Entries:
    """Return *state* with a stream of several pages, whose entries are pending."""
    group = "XGROUP CREATE stream g 0", "XREADGROUP GROUP g ann STREAMS stream >"
    return apply_lines(state, *["XADD stream 1-* a 1"] * 200, *group)[0]


def first_save(value: Entries) -> Save:
    """Return the first disk write of a chain with state *value* and state machine version 7."""
    # This command stores the initial settings and members.
    begin = saves.command_link("MULTIPAXOS", "BEGIN", "sessions_max=3", "machine_version=7", "A:b")
    state = saves.save_after(saves.initial_state(), begin).state
    return Save(state=replace(state, snapshot=replace(state.snapshot, value=value)))


def test_the_storage_keeps_collections(tmp_path: Path) -> None:
    settings = {"cluster": "main", "uid": "A", "sessions_max": 3, "history_max": 9}
    save = first_save(with_stream(populated_state(300)))
    lines = [
        *SMALL_WRITES,
        "XGROUP DELCONSUMER stream g ann",
        "XREADGROUP GROUP g b STREAMS stream >",
    ]
    with closing(LogStorage(tmp_path, machine=MACHINE, **settings)) as storage:
        storage.save(save)
        for number, line in enumerate([*lines, "COPY hash set REPLACE", "HSET set 7 y"], 2):
            save = saves.save_after(save.state, saves.command_link(*line.split(), sequence=number))
            storage.save(save)

    with closing(LogStorage(tmp_path, machine=MACHINE, **settings)) as storage:
        assert storage.load() == save.state
    assert apply_lines(save.state.snapshot.value, "HGET set 7", "HGET hash 7")[1] == ("y", "x")


def test_a_catch_up_sends_a_collection_in_small_chunks() -> None:
    outgoing = OutgoingSnapshot(1, Snapshot(value=populated_state(LARGE_COUNT)), 50_000)
    received = Map[str, Any]()
    number = 0
    is_last = False
    while not is_last:
        assert outgoing.prepare(number)
        chunk, is_last = outgoing.chunk(number) or (Snapshot(), True)
        assert len(to_json(to_json_value(chunk.value))) < 100_000
        received = received.update(chunk.value)
        number += 1

    assert received == populated_state(LARGE_COUNT)


def test_a_backup_holds_a_collection_in_small_chunks() -> None:
    state = with_stream(populated_state(LARGE_COUNT))
    chunks = [*backup_chunks(cluster_with_state(state).servers["A"].replica, 50_000)]
    text = b"".join(chunks)
    file: Any = BytesIO(text + trailer_line(sha256(text).hexdigest()))

    restored = load_backup(BackupReader(BufferedReader(file)), find_machine("register"), 0)

    assert max(map(len, chunks)) < 100_000
    assert restored.snapshot.value == state
    assert META_PAGE_KEY in restored.snapshot.value


def test_a_backup_reports_a_collection_as_one_entry() -> None:
    state = with_stream(populated_state(300))
    header = read_header(
        next(backup_chunks(cluster_with_state(state).servers["A"].replica, 50_000))
    )

    assert header.entries == len(state) > 5
    assert describe_backup(header).endswith("with 5 entries")
    assert header_as_dict(header)["entries"] == 5
    replicated_settings = header_as_dict(header)["rules"]
    assert "pages" not in replicated_settings


def test_a_subclass_inherits_no_collections() -> None:
    """A subclass has its own version numbers, so older servers could not detect new commands."""

    class Custom(Dictionary):
        kind = "own"

    assert Custom().refusal(("LPUSH", "a", "1")) == "ERR unknown command 'LPUSH'"
    header_lookalike = f"{HEADER_PREFIX}list"
    assert Custom().apply(Map(), ("SET", "a", header_lookalike))[0] == Map(a=header_lookalike)


def test_an_upgrade_from_version_4_or_5_leaves_the_state_unchanged() -> None:
    state = Map({"a": "1", "b": ("2", 5)})

    assert all(MACHINE.upgraded_from(version, state) is state for version in (4, 5))


def test_a_register_holds_a_collection_under_the_empty_key() -> None:
    register = find_machine("register")
    state, _ = register.apply(None, ("LPUSH", "", "x"))

    assert (register.summary(state), register.apply(state, ("GET",))[1]) == (
        "1 key",
        Failure(WRONG_TYPE),
    )
    assert key_count(state) == 0  # INFO does not count the value without a key.
    assert register.apply(state, ("RPOP", "")) == (None, "x")
