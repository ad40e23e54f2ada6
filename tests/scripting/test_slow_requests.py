"""
Tests the cost of slow Lua scripts and transactions, and their effect on the writes behind them.

"a/l" is the lock, "a/q" its wait queue, and "a/q/b:x" a waiter's queue entry.
"""

from random import Random
from typing import Any

import pytest
from harness.virtual.cluster import Cluster
from harness.virtual.scripts import InlineScriptThreads
from tests.scripting.test_blocked_requests import ROUTES, SLOW_INCR, client_factory

from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.arguments import decode_command
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.keyspace.databases import append_database
from multipaxos.machines.maps import Map
from multipaxos.machines.pipelines import pack_script_effects, pack_transaction, split_request
from multipaxos.runtime.node import slow_link_thread
from multipaxos.runtime.scripting import runner

ACQUIRES = [f"ACQUIRE a/l a/q a/q/b:{name} {name} 9000" for name in "xyz"]
RELEASES = [f"RELEASE a/l a/q a/q/b:{name} {name}" for name in "xyz"]
INTERFERING_WRITES = (
    "DEL a/q/b:y",
    "SET a/l#token 1",
    "SET t x",
    "RENAME t a/l",
    "FLUSHDB",
    "SET other 1",
)


def test_notifying_of_a_lock_release_does_not_replay_a_scripts_other_writes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    machine = PipelinedMachine(Dictionary())
    applied = []
    run = Dictionary.run_command
    lines = [*ACQUIRES, *["INCR a/n"] * 9, RELEASES[0], "INCR a/n"]
    script = pack_script_effects(result=("",), writes=[tuple(line.split()) for line in lines])
    after, _ = machine.apply(Map(), script)

    def recording_run(*arguments: Any) -> Any:
        command = arguments[2]
        applied.append(command[0])
        return run(*arguments)

    monkeypatch.setattr(Dictionary, "run_command", recording_run)

    changes = machine.changes(Map(), after, script)

    notified_waiter = changes[-2][1]
    assert notified_waiter == "b:y"
    assert "INCR" not in applied


@pytest.mark.slow
@pytest.mark.parametrize("database", [0, 3])
def test_a_scripts_notifications_equal_those_of_a_full_replay(database: int) -> None:
    """The script may also change a lock's queue entries, its fencing token counter and its key."""
    rng = Random(1)
    machine = Dictionary()
    notification_count = 0
    for _ in range(150):
        lines = ACQUIRES + rng.choices([*ACQUIRES, *RELEASES * 2, *INTERFERING_WRITES], k=8)
        writes = [append_database(tuple(line.split()), database) for line in lines]
        state = Map()
        expected = []
        for write in writes:
            before = state
            state, _ = machine.apply(before, write)
            expected += machine.notifications(before, state, write)

        effects = pack_script_effects(result=("",), writes=writes)
        # Between equal states, only the notifications are left.
        assert [*PipelinedMachine(machine).changes(Map(), Map(), effects)] == expected
        notification_count += len(expected)
    assert notification_count > 100


@pytest.mark.parametrize("value", ["x", "é", "x" * 40_000], ids=["plain", "accent", "long"])
def test_short_and_long_transactions_are_parsed_alike(value: str) -> None:
    """A server caches the parsed form of short transactions."""
    for key in map(str, range(100)):
        name, *arguments = pack_transaction(watched={key: None}, commands=[("SET", key, value)])

        request = decode_command(Dictionary(), name, map(str.encode, arguments))

        assert (
            split_request(request)
            == split_request(request)
            == ((("WATCHED", key),), (("SET", key, value),))
        )


@pytest.mark.no_coverage
def test_a_script_that_outlasts_each_master_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runner, "ATTEMPTS_MAX", 2)
    monkeypatch.setattr(InlineScriptThreads, "slow_seconds", 4)
    monkeypatch.setattr(InlineScriptThreads, "are_busy", lambda _: False)
    cluster = Cluster()
    client = cluster.connect()
    client.send(["EVAL", SLOW_INCR, 1, "k"])

    for _ in range(12):
        cluster.run(0.3)
        cluster.cut_off = {cluster.master}
        cluster.run_until(lambda: cluster.master)
        cluster.cut_off = set()
        if client.read():
            break

    assert "master kept changing" in str(client.read())
    assert cluster.ask("GET k") is None


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize(
    "placement", ["alone", "on its key", "on its connection", "in a transaction"]
)
def test_waiting_behind_a_slow_transaction_does_not_shift_an_absolute_expiry(
    route: str, placement: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = Cluster()
    expiry_ms = 1_900_000_000_000
    connect = client_factory(cluster, route)
    wall_clock_ms = lambda: int(expiry_ms - 100_000 + 1000 * cluster.reactor.seconds())  # noqa: E731
    monkeypatch.setattr("time.time_ns", lambda: wall_clock_ms() * 10**6)
    monkeypatch.setattr(
        slow_link_thread, "is_large_request", lambda arguments, **_: arguments > 100
    )
    monkeypatch.setattr(slow_link_thread, "in_thread", lambda work: work)

    def begin_delayed(work: Any, then: Any) -> Any:
        cluster.reactor.callLater(2, then, work)
        return lambda: None

    for server in cluster.servers.values():
        monkeypatch.setattr(server.replica.background._time_slicer, "begin", begin_delayed)  # noqa: SLF001
    transaction_client = connect()
    key = "n" if placement == "on its key" else "k"
    transaction_client.send(["MULTI"], *[["APPEND", "n", "x"]] * 50, ["EXEC"])
    cluster.run(0.1)

    write = ["SET", key, 1, "PXAT", expiry_ms]
    writes = [["MULTI"], write, ["EXEC"]] if placement == "in a transaction" else [write]
    writer = transaction_client if placement == "on its connection" else connect()
    writer.send(*writes)
    cluster.run(4.5)

    assert cluster.ask(f"PTTL {key}") + wall_clock_ms() == pytest.approx(expiry_ms, abs=200)
