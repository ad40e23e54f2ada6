"""
Tests that WATCH detects every write, even if it was undone. The job queue arq relies on this.

A transaction carries an ``UNWRITTEN`` condition: its keys were not written since a given link. The
proposer checks it against a bounded history of writes. Until an upgrade from version 7 or older of
the state machine is finished, the client's own server checks the keys instead.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from harness.virtual.clients import Client
from harness.virtual.cluster import Cluster
from harness.virtual.proxy import ProxyHarness
from harness.virtual.scripts import SLOW_SCRIPT_MARKER

from multipaxos.chain import watches
from multipaxos.chain.links import updates_in
from multipaxos.machines import find_machine
from multipaxos.machines.pipelines import (
    MALFORMED,
    UNWRITTEN,
    pack_conditional_transaction,
    request_watch,
)
from multipaxos.machines.state_machine import Command

CLAIM_TRANSACTION = ("MULTI",), ("SET", "claim", "mine"), ("EXEC",)
SET_SCRIPT = "return redis.call('set', ARGV[1], ARGV[2])"


def connect_watching_worker(cluster: Cluster, uid: str, database: str = "0") -> Client:
    """Return a worker that has found a job, which nobody has claimed."""
    worker = cluster.connect(uid)
    worker.ask_all(("SELECT", database), ("ZADD", "queue", "1", "job"), ("WATCH", "claim"))
    assert worker.ask_all(("EXISTS", "claim"), ("ZSCORE", "queue", "job")) == [0, "1"]
    return worker


def try_claim(worker: Client) -> Any:
    """Try to claim the job in a transaction, and return the reply to EXEC."""
    return worker.ask_all(*CLAIM_TRANSACTION)[-1]


@pytest.mark.parametrize("database", ["0", "3"])
@pytest.mark.parametrize("lag", ["none", "links", "snapshot"])
def test_a_finished_job_is_not_claimed_again(cluster: Cluster, lag: str, database: str) -> None:
    uid = cluster.followers[0]
    worker = connect_watching_worker(cluster, uid, database)
    other = cluster.connect(cluster.master)

    cluster.cannot_receive = set() if lag == "none" else {uid}
    other.ask_all(("SELECT", database), ("SET", "claim", "theirs"))
    other.ask_all(("DEL", "claim"), ("ZREM", "queue", "job"))
    cluster.run()
    if lag == "snapshot":
        cluster.discard_recent_links()
    cluster.cannot_receive.clear()

    assert try_claim(worker) is None
    assert other.ask("GET", "claim") is None


def test_a_server_that_is_cut_off_refuses_the_transaction(cluster: Cluster) -> None:
    uid = cluster.followers[0]
    worker = connect_watching_worker(cluster, uid)
    cluster.cut_off.add(uid)
    cluster.run_until(lambda: cluster.servers[uid].connectivity.why_cut_off)

    assert try_claim(worker).startswith("-CLUSTERDOWN not done")
    cluster.cut_off.clear()
    cluster.run(2)
    assert worker.ask("GET", "claim") is None


def test_an_undone_change_fails_only_earlier_watches(cluster: Cluster) -> None:
    worker = connect_watching_worker(cluster, cluster.master)
    cluster.ask("SET claim theirs")
    cluster.ask("DEL claim")

    worker.ask("WATCH", "claim")
    assert try_claim(worker) is None
    worker.ask("WATCH", "claim")
    assert try_claim(worker) == ["OK"]


def test_a_key_that_was_only_read_may_change(cluster: Cluster) -> None:
    worker = connect_watching_worker(cluster, cluster.followers[0])

    cluster.ask("DEL queue claim")

    assert try_claim(worker) == ["OK"]


def transaction(key: str, value: str, *, has_script: bool) -> list[tuple[str, ...]]:
    """Return a transaction that sets *key*."""
    write = ("EVAL", SET_SCRIPT, "0", key, value) if has_script else ("SET", key, value)
    return [("MULTI",), write, ("EXEC",)]


@pytest.mark.slow
@pytest.mark.parametrize("has_script", [False, True])
@pytest.mark.parametrize(
    "writes",
    [
        "SET guard free",
        "SET guard taken; SET guard free",
        "DEL guard",
        "DEL guard; SET guard free",
        "FLUSHALL",
        "FLUSHDB; SET guard free",
        "RENAME guard other; RENAME other guard",
        "PEXPIRE guard 90000; PERSIST guard",
    ],
)
def test_the_proposer_detects_a_write_that_the_clients_server_has_not_learned(
    cluster: Cluster, writes: str, has_script: bool
) -> None:
    cluster.ask("SET guard free")
    uid = cluster.followers[0]
    watcher = cluster.connect(uid)
    watcher.ask("WATCH", "guard")

    cluster.cannot_receive = {uid}
    cluster.connect(cluster.master).ask_all(*(tuple(line.split()) for line in writes.split(";")))
    watcher.replies = []
    watcher.send(*transaction("balance", "1", has_script=has_script))
    cluster.run()
    cluster.cannot_receive.clear()
    cluster.run_until(lambda: len(watcher.read()) == len(CLAIM_TRANSACTION))

    assert (watcher.replies[-1], cluster.ask("GET balance")) == (None, None)


@pytest.mark.slow
@pytest.mark.parametrize(
    "before, between, is_aborted",
    [
        ("SET a 1 PX 300", "PING", True),
        ("SET a 1 PX 9000", "PING", False),
        ("SET a 1 PX 1", "DEL a", False),
        ("SET other 1", "FLUSHALL", False),
        ("SET other 1", "SET a 1 PX 100", True),
        ("SET a 1", "RENAME a b", True),
        ("SET a 1", "SET a 2 NX", False),
        ("SET a 1", "BITFIELD a INCRBY u8 0 0", False),
        ("SET other 1", "LTRIM a 0 -1", False),
        ("RPUSH a x", "LTRIM a 0 -1", True),
        ("RPUSH a x", "LMOVE a string LEFT LEFT", False),
        ("XGROUP CREATE a g $ MKSTREAM", "XREADGROUP GROUP g c STREAMS a >", False),
    ],
)
def test_a_key_that_vanishes_counts_as_written_and_a_failed_write_does_not(
    cluster: Cluster, before: str, between: str, is_aborted: bool
) -> None:
    cluster.ask("SET string 1")
    cluster.ask(before)
    cluster.run()
    watcher = cluster.connect(cluster.followers[0])
    watcher.ask("WATCH", "a", "b")

    cluster.ask(between)
    cluster.run(0.5)

    assert try_claim(watcher) == (None if is_aborted else ["OK"])


@pytest.fixture(params=["master", "distant master", "no master"])
def any_cluster(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Cluster]:
    """Yield a cluster. A distant master keeps several links in flight."""
    hop_seconds = 0.02 if request.param == "distant master" else 0.0002
    monkeypatch.setattr(Cluster, "hop_seconds", hop_seconds)
    with Cluster(tmp_path, has_master=request.param != "no master") as cluster:
        cluster.run(3)
        yield cluster


def race_transactions(
    cluster: Cluster, keys: list[str], scripts: list[bool], gap: float
) -> list[Any]:
    """Watch and set each key from its own client, *gap* seconds apart; return the EXEC replies."""
    proxy = ProxyHarness(cluster)  # Our Redis proxy, which hides failovers from its clients.
    uids = [cluster.master or "A"] * 3 + ["A", "B", "C", ""]
    clients = [cluster.connect(uid) if uid else proxy.connect() for uid in uids]
    for client, key in zip(clients, keys, strict=True):
        client.ask("WATCH", key)
        client.replies = []
    for client, key, has_script in zip(clients, keys, scripts, strict=True):
        client.send(*transaction(key, "mine", has_script=has_script))
        if gap:
            cluster.run(gap)
    reply_count = len(CLAIM_TRANSACTION)
    cluster.run_until(lambda: all(len(client.read()) == reply_count for client in clients))
    return [client.replies[-1] for client in clients]


@pytest.mark.slow
@pytest.mark.parametrize("gap", [0, 0.003])
@pytest.mark.parametrize("scripts", ["-------", "sssssss", "s-s-s-s", "-s-s-s-"])
def test_of_transactions_that_race_for_a_key_exactly_one_wins(
    any_cluster: Cluster, scripts: str, gap: float
) -> None:
    any_cluster.ask("SET shared mine")
    have_scripts = [flag == "s" for flag in scripts]

    shared = race_transactions(any_cluster, ["shared"] * 7, have_scripts, gap)
    separate = race_transactions(any_cluster, [*"abcdefg"], have_scripts, gap)

    assert (shared.count(["OK"]), shared.count(None)) == (1, 6)
    assert separate == [["OK"]] * 7


@pytest.mark.parametrize("condition", [(UNWRITTEN,), (UNWRITTEN, "soon", "key")])
def test_a_watch_without_the_number_of_a_link_is_refused(condition: Command) -> None:
    """Any client that speaks the internal protocol could send such a condition."""
    transaction = pack_conditional_transaction([condition], [("SET", "a", "1")])

    key_value_machine = find_machine("dictionary")
    validation_error = key_value_machine.refusal(transaction)
    assert validation_error == MALFORMED


def test_a_proposer_without_a_write_history_aborts_the_transaction(cluster: Cluster) -> None:
    watcher = connect_watching_worker(cluster, cluster.followers[0])
    cluster.servers[cluster.master].replica.write_history = None

    assert try_claim(watcher) is None


def test_transactions_on_different_keys_share_a_link(cluster: Cluster) -> None:
    race_transactions(cluster, [*"abcdefg"], [False] * 7, gap=0)

    # Count the updates with a WATCH condition in each link.
    counts = [
        sum(bool(request_watch(update.command)) for update in updates_in(link))
        for link in cluster.links["A"]
    ]
    assert max(counts) >= 3


@pytest.mark.parametrize(
    "other", [("SETNX", "claim", "x"), ("EVAL", "redis.call('setnx', 'claim', 'x')", "0")]
)
def test_constant_no_op_writes_to_a_watched_key_neither_abort_nor_starve_exec(
    cluster: Cluster, other: tuple[str, ...]
) -> None:
    cluster.ask("SET claim 1")
    watcher = cluster.connect(cluster.master)
    others = [cluster.connect(uid) for uid in "ABCABC"]
    watcher.ask("WATCH", "claim")

    def keep_busy() -> bool:
        for client in others:
            if client.read():
                client.replies = []
                client.send(other)
        return len(watcher.read()) == len(CLAIM_TRANSACTION)

    for client in others:
        client.send(other)
    watcher.replies = []
    watcher.send(*CLAIM_TRANSACTION)
    cluster.run_until(keep_busy, seconds_max=0.1)

    assert watcher.replies[-1] == ["OK"]


@pytest.mark.parametrize("key", ["guard", "other"])
def test_a_slow_script_stays_valid_while_writes_to_unwatched_keys_overtake_it(
    cluster: Cluster, key: str
) -> None:
    cluster.connect().ask_all(["SET", "guard", "free", "EX", 99], ["SET", "other", 1, "EX", 99])
    watcher = cluster.connect(cluster.master)
    other = cluster.connect(cluster.master)
    watcher.ask("WATCH", "guard")
    watcher.replies = []
    watcher.send(
        ("MULTI",),
        ("EVAL", b"return redis.call('get', 'guard') " + SLOW_SCRIPT_MARKER, "0"),
        ("EXEC",),
    )
    cluster.run()

    other.send(("SET", key, "taken", "EX", 99))
    cluster.run()

    assert other.read() == (["OK"] if key == "other" else [])
    cluster.run_until(lambda: len(watcher.read()) == len(CLAIM_TRANSACTION))
    assert watcher.replies[-1] == ["free"]


@pytest.mark.slow
@pytest.mark.parametrize("is_written", [False, True])
@pytest.mark.parametrize("keys_at_once", [1, 20])
def test_a_watch_survives_the_eviction_of_other_keys_from_the_write_history(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, keys_at_once: int, is_written: bool
) -> None:
    """The server that received WATCH tracks the watched keys separately from recent writes."""
    monkeypatch.setattr(watches, "RECENT_KEYS_MAX", 4)
    watcher = cluster.connect(cluster.followers[0])
    watcher.ask("WATCH", "guard")

    for number in range(30):
        keys = [f"{number}-{index} 1" for index in range(keys_at_once)]
        if is_written and number == 3:
            keys.append("guard 1")
        cluster.ask(f"MSET {' '.join(keys)}")
        cluster.ask("DEL guard")
    cluster.run()

    assert try_claim(watcher) == (None if is_written else ["OK"])


@pytest.mark.parametrize("keys, reply", [(3, ["OK"]), (4, None)])
def test_a_link_with_too_many_keys_counts_as_a_write_of_every_key(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, keys: int, reply: list[str] | None
) -> None:
    """Listing millions of keys would hold up the server."""
    monkeypatch.setattr("multipaxos.chain.ledger.WRITTEN_KEYS_MAX", 3)
    watcher = cluster.connect(cluster.master)
    watcher.ask("WATCH", "guard")

    cluster.ask("MSET " + " ".join(f"{number} 1" for number in range(keys)))

    assert try_claim(watcher) == reply


def test_a_watched_key_evicted_from_the_write_history_counts_as_written(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watches, "RECENT_KEYS_MAX", 1)
    monkeypatch.setattr(watches, "WATCHED_KEYS_MAX", 1)
    watcher = cluster.connect(cluster.master)
    watcher.ask("WATCH", "guard")

    for command in ("SET guard 1", "DEL guard", "WATCH other", "SET a 1", "SET b 1", "SET c 1"):
        cluster.ask(command)

    assert try_claim(watcher) is None


@pytest.mark.parametrize("is_written", [False, True])
def test_a_watch_through_a_proxy_survives_a_failover(cluster: Cluster, is_written: bool) -> None:
    proxy = ProxyHarness(cluster)
    cluster.ask("SET guard free")
    watcher = proxy.connect()
    watcher.ask("WATCH", "guard")
    cluster.ask("SET guard free" if is_written else "SET other 1")

    proxy.kill(cluster.master)
    cluster.cut_off = {cluster.master}

    assert try_claim(watcher) == (None if is_written else ["OK"])


@pytest.mark.slow
@pytest.mark.parametrize("route", ["master", "follower", "proxy"])
@pytest.mark.parametrize("keys", [("",), ("a", "")])
@pytest.mark.parametrize("write", [("GET", ""), ("SET", "", "new"), ("PEXPIRE", "", "1")])
def test_the_empty_key_can_be_watched_in_any_database(
    cluster: Cluster, route: str, keys: tuple[str, ...], write: tuple[str, ...]
) -> None:
    """The empty key is stored as just its database prefix, which may also end a command."""
    proxy = ProxyHarness(cluster)
    uid = cluster.master if route == "master" else cluster.followers[0]
    worker = proxy.connect() if route == "proxy" else cluster.connect(uid)
    setup_replies = worker.ask_all(
        ("SELECT", "1"), ("SET", "", "old"), ("WATCH", *keys), ("SELECT", "0")
    )

    cluster.connect(cluster.master).ask_all(("SELECT", "1"), write)

    assert setup_replies == ["OK"] * 4
    assert try_claim(worker) == (["OK"] if write[0] == "GET" else None)
