"""Redis databases 0 to 15: selection, scripts, expiry, the quota, upgrades and storage."""

from random import Random
from typing import Any

import pytest
from harness.virtual.clients import Client
from harness.virtual.cluster import Cluster

from multipaxos.chain.links import Founding, Snapshot
from multipaxos.machines import script_keyspace
from multipaxos.machines.commands.waits import push_back_command
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.applying import apply_within_quota
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.keyspace import cost, page_store
from multipaxos.machines.keyspace.databases import append_database, database_entries, qualify_key
from multipaxos.machines.keyspace.flat_view import (
    StateBuilder,
    entry_count,
    flatten_databases,
)
from multipaxos.machines.keyspace.quota import MIB, measure_state, size_of
from multipaxos.machines.maps import Map
from multipaxos.machines.pipelines import (
    expect_result,
    expect_value,
    pack_conditional_transaction,
    pack_pipeline,
)
from multipaxos.machines.state_machine import Command
from multipaxos.machines.versions.conversions import has_outdated_encoding
from multipaxos.runtime.node import change_log
from multipaxos.speed.transfer import IncomingSnapshot, OutgoingSnapshot

PAGE_SIZED_ELEMENTS = [letter * 3000 for letter in "abcde"]
"""Each of these elements fills a page."""
# A held lock of our client library: its owner, and the id of this acquisition.
HELD_LOCK_VALUE = '{"holder": "ann", "hold": "5f"}'


@pytest.fixture
def cluster() -> Cluster:
    """Return three servers with a master."""
    return Cluster()


def connect_to_database(cluster: Cluster, database: int) -> Client:
    """Return a connection to a follower that has selected *database*."""
    client = cluster.connect(cluster.followers[0])
    assert client.ask("SELECT", database) == "OK"
    return client


def send_pipeline(client: Client, commands: str) -> list[Any]:
    """Send *commands*, which semicolons separate, as a pipeline."""
    return client.ask_all(*(line.split() for line in commands.split(";")))


def wait_for_converged_state(cluster: Cluster) -> Any:
    cluster.run(1)
    first, *others = (server.replica.snapshot for server in cluster.servers.values())
    assert all(
        (snapshot.value, snapshot.digest) == (first.value, first.digest) for snapshot in others
    )
    state_with_tracked_size = first.tally()
    assert state_with_tracked_size == measure_state(first.value)
    return first.value


# -------------------------------------------------------------------------------------- connections


def test_only_a_successful_select_or_reset_changes_the_database(cluster: Cluster) -> None:
    client = connect_to_database(cluster, 15)

    replies = send_pipeline(client, "SET k 1; SELECT 16; SELECT x; MULTI; SELECT 1; DISCARD; GET k")

    assert (replies[1], replies[-1]) == ("-ERR DB index is out of range", "1")
    assert " db=15 " in client.ask("CLIENT", "INFO")
    assert send_pipeline(client, "RESET; GET k") == ["RESET", None]


def test_select_outlasts_a_transaction_but_not_a_script(cluster: Cluster) -> None:
    client = connect_to_database(cluster, 1)
    script = "redis.call('select', 1) return {redis.call('incr', 'k'), redis.pcall('select', 16)}"

    send_pipeline(client, "MULTI; SET k 10; SELECT 2; SET k 20; EXEC")

    assert client.eval(script) == [11, "-ERR DB index is out of range"]
    assert client.eval("return redis.call('get', 'k')") == client.ask("GET", "k") == "20"


@pytest.mark.parametrize(
    "database, write, runs",
    [(0, "SET k 2", True), (2, "FLUSHDB", True), (1, "SET k 2", False), (0, "FLUSHALL", False)],
)
def test_a_key_is_watched_in_the_database_of_its_watch(
    cluster: Cluster, database: int, write: str, *, runs: bool
) -> None:
    client = connect_to_database(cluster, 1)
    send_pipeline(client, "SET k 1; WATCH k; SELECT 2")

    send_pipeline(connect_to_database(cluster, database), write)

    assert send_pipeline(client, "MULTI; INCR k; EXEC")[-1] == ([1] if runs else None)


def test_transaction_conditions_apply_to_the_selected_database(cluster: Cluster) -> None:
    request = pack_conditional_transaction(
        [expect_value("k", "1"), expect_result(("GET", "k"), "1")], [("INCR", "k")]
    )
    connect_to_database(cluster, 1).ask("SET", "k", 1)

    assert [connect_to_database(cluster, number).ask(*request) for number in (2, 1)] == [None, [2]]


def test_a_blocked_client_pops_only_from_its_database(cluster: Cluster) -> None:
    waiter = connect_to_database(cluster, 1)
    other = connect_to_database(cluster, 2)
    waiter.send(["BLPOP", "q", 0])

    send_pipeline(other, "RPUSH q job")
    cluster.run(1)
    assert waiter.read() == ["OK"]
    other.ask("MOVE", "q", 1)

    assert (wait_for_converged_state(cluster), waiter.read()[-1]) == (None, ["q", "job"])


def test_last_id_lookup_and_push_back_use_the_database_of_the_blocked_client(
    cluster: Cluster,
) -> None:
    reader = connect_to_database(cluster, 1)
    writer = connect_to_database(cluster, 1)
    send_pipeline(writer, "XADD s 1-0 a old")
    reader.send(["XREAD", "BLOCK", 0, "STREAMS", "s", "$"])
    cluster.run(0.1)

    send_pipeline(writer, "XADD s 2-0 a new")
    cluster.run(0.1)

    assert reader.read()[-1] == [["s", [["2-0", ["a", "new"]]]]]
    pop = append_database(("BLPOP", "q", "0"), 1)
    assert push_back_command(pop, ("q", "a")) == append_database(("LPUSH", "q", "a"), 1)


def test_scans_of_two_databases_find_their_own_keys(cluster: Cluster) -> None:
    one = connect_to_database(cluster, 1)
    two = connect_to_database(cluster, 2)
    send_pipeline(one, "SET a 1; SCAN 0")
    send_pipeline(two, "SET b 1; SCAN 0; SET c 1; MOVE c 1")

    assert (one.ask("SCAN", 0), two.ask("SCAN", 0)) == (["0", ["a", "c"]], ["0", ["b"]])


def test_a_watcher_sees_only_its_database(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A small FLUSHDB must not overflow the change log, however large the other databases are."""
    monkeypatch.setattr(change_log, "CHANGES_MAX", 20)
    watchers = [connect_to_database(cluster, 1), connect_to_database(cluster, 1)]
    writer = connect_to_database(cluster, 0)
    writer.ask("MSET", *range(60))
    for watcher, key_filter in zip(watchers, ([], ["k"]), strict=True):
        # Subscribe to the changes after the last decided link, as with etcd's watch.
        watcher.ask(
            "MULTIPAXOS",
            "WATCH",
            cluster.servers[cluster.followers[0]].instance - 1,
            99,
            *key_filter,
        )

    # The empty key holds the value that has no key.
    send_pipeline(writer, "SET k 0; SELECT 2; SET k 2; SELECT 1; SET k 1; FLUSHDB")
    writer.ask("SET", "", "bare")

    # Skip the reply to SELECT, and the heartbeats.
    all_changes, key_changes = (
        [push[3:] for push in watcher.read()[1:] if push[0] != "beat"] for watcher in watchers
    )
    assert key_changes == [["k", '"1"'], ["k", "null"]]
    assert all_changes == [*key_changes, [None, '"bare"']]


# ------------------------------------------------------------------------------------------ scripts


def test_a_scripts_writes_are_merged_only_within_a_database(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(script_keyspace, "UNMERGED_WRITES_MAX", 2)
    client = connect_to_database(cluster, 1)

    client.eval("for n = 1, 6 do redis.call('select', n % 3) redis.call('rpush', 'q', n) end")

    assert entry_count(wait_for_converged_state(cluster)) == 4
    assert client.ask("LRANGE", "q", 0, -1) == ["1", "4"]


# ---------------------------------------------------------------------------- expiry, and the quota


def test_expired_keys_and_deleted_pages_are_freed_without_further_writes(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(page_store, "PAGES_FREED_PER_WRITE", 1)
    client = connect_to_database(cluster, 3)
    client.ask("RPUSH", "list", *PAGE_SIZED_ELEMENTS)
    send_pipeline(
        client, f"SET {'k' * 4096} 1 PX 300; SET anchor 1 PX 300; SET tied 1; TIE tied anchor 1"
    )

    replies = send_pipeline(client, "COPY tied tied DB 4; DEL list; SELECT 4; PTTL tied")

    assert 0 < replies[-1] <= 300
    assert wait_for_converged_state(cluster) is None


def test_flushdb_leaves_the_expiries_and_locks_of_other_databases(cluster: Cluster) -> None:
    """The locks of the flushed database are revoked (marked "lost"), and then expire."""
    replica: Any = cluster.servers[cluster.master].replica
    clients = [connect_to_database(cluster, number) for number in range(3)]
    for client in clients:
        client.ask_all(
            ["SET", "lock", HELD_LOCK_VALUE],
            ["SET", "k", 1, "PX", 500],
            ["TIE", "lock", "k", HELD_LOCK_VALUE],
        )

    send_pipeline(
        clients[0], "MULTI; FLUSHDB; SELECT 1; FLUSHDB; SELECT 3; SET k 1 PX 500; SELECT 0; EXEC"
    )

    assert ["lost" in client.ask("GET", "lock") for client in clients] == [True, True, False]
    assert replica.expiring_keys == {0: 1, 1: 1, 2: 2, 3: 1}
    assert wait_for_converged_state(cluster) is None


def test_databases_share_the_quota_and_its_reserve() -> None:
    """A full cache stops producers in other databases. Consumers may exceed the quota a little."""
    cluster = Cluster(has_master=False, uids="A")
    cluster.restart_with_settings(quota_mib=1)
    cache = connect_to_database(cluster, 1)
    queue = connect_to_database(cluster, 2)
    send_pipeline(queue, "RPUSH q a b")
    cache.ask("SET", "full", "x" * (MIB - size_of(wait_for_converged_state(cluster)) - 132))

    assert queue.ask("RPUSH", "q", "c").startswith("-OOM")
    assert send_pipeline(queue, "RPOPLPUSH q taken; MOVE q 3") == ["b", 1]
    cache.ask("FLUSHDB")
    assert queue.ask("RPUSH", "q", "c") == 1


def test_a_collection_too_large_to_move_stays_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    state, _ = Dictionary().apply(Map(), ("RPUSH", "list", *PAGE_SIZED_ELEMENTS))
    monkeypatch.setattr(cost.CostMeter, "cost_max", 2 * cost.PAGE_COST)
    monkeypatch.setattr(cost.CostMeter, "_next_check_cost", 0)

    after, result = Dictionary().apply(state, ("MOVE", "list", "1"))

    assert (after, result) == (state, cost.TOO_COSTLY)


def test_mfill_sets_only_missing_keys_and_mpttl_returns_all_ttls(cluster: Cluster) -> None:
    """Importing data from Redis relies on MFILL never overwriting a key."""
    client = connect_to_database(cluster, 1)

    replies = send_pipeline(
        client, "SADD a x; MFILL a 9 1 b 0 2 c 9000 3; MPTTL a b c d; MFILL d -1 4"
    )

    assert replies[1:] == [2, [-1, -1, 9000, -2], "-ERR invalid expire time in 'mfill' command"]


# ------------------------------------------------------------------------------------ older members


def test_a_request_with_a_database_is_not_mistaken_for_one_from_before_a_switch() -> None:
    assert not has_outdated_encoding(Dictionary(), append_database(("DEL", "k"), 1))
    assert not has_outdated_encoding(Dictionary(), ("MOVE", "k", "1"))


# ---------------------------------------------------------------------------------- the stored form


def random_write(rng: Random) -> Command:
    """Return a write in one of three databases."""
    key = rng.choice("ab")
    other = str(rng.randrange(3))
    writes: list[Command] = [
        ("RPUSH", key, *PAGE_SIZED_ELEMENTS),
        ("LPOP", key),
        ("DEL", key),
        ("SET", key, "1"),
    ]
    writes += [("MOVE", key, other), ("COPY", key, "a", "DB", other, "REPLACE")]
    return append_database(rng.choice([*writes * 4, ("FLUSHDB",), ("FLUSHALL",)]), rng.randrange(3))


def test_the_named_keys_and_their_pages_are_all_that_must_be_saved() -> None:
    rng = Random(0)
    machine = PipelinedMachine(Dictionary())
    before = measure_state(Map())
    for _ in range(300):
        request = pack_pipeline([random_write(rng) for _ in range(rng.randint(1, 4))], reads=False)

        after, _, _, _ = apply_within_quota(
            quota_mib=0, machine=machine, before=before, command=request, time=0
        )

        saved = StateBuilder(before.state)
        current_entries = dict(flatten_databases(after.state).items())
        names = {*flatten_databases(before.state), *current_entries}
        saved.update({name: current_entries[name] for name in names & current_entries.keys()})
        saved.remove(names - current_entries.keys())
        assert all(name in saved for name in current_entries)
        assert (saved.finish(), after) == (after.state, measure_state(after.state))
        assert (
            entry_count(after.state) == len(flatten_databases(after.state)) == len(current_entries)
        )
        before = after


def test_a_database_is_transferred_in_snapshot_chunks() -> None:
    setup_command = ("MSET", *map(str, range(40)))
    old, new = (
        Dictionary().apply(Map(), append_database(setup_command, number))[0] for number in (1, 2)
    )
    founding = Founding(chain_id="9c61", machine_kind="dictionary", founders=())
    outgoing = OutgoingSnapshot(1, Snapshot(value=new), chunk_characters=100)
    incoming = IncomingSnapshot(1, "A", founding, Snapshot(value=None), old)

    while outgoing.prepare(incoming.next_chunk) and (chunk := outgoing.chunk(incoming.next_chunk)):
        assert incoming.add(chunk[0].value)

    assert (incoming.next_chunk > 4, incoming.finish().value) == (True, new)


def test_a_key_of_an_early_version_may_look_like_a_database_qualified_key() -> None:
    state = Map({qualify_key(1, "k"): "v"})
    builder = StateBuilder()

    builder.update(flatten_databases(state))

    assert (builder.finish(), database_entries(state, 1)) == (state, Map())
