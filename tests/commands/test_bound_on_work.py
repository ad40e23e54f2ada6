"""Writes have one bound on their work, and reads have none. Memory is limited for both."""

import tracemalloc
from functools import cache
from math import inf
from typing import Any

import pytest
from tests.allocations import start_tracing
from tests.commands import large
from tests.commands.costly import MACHINE, as_command
from tests.commands.large import fillings_of, words_of
from tests.servers.cluster import Cluster
from tests.servers.proxy import Front

from multipaxos.machines import keyed
from multipaxos.machines.execution import pipelined, running, walks
from multipaxos.machines.execution.applying import apply_within
from multipaxos.machines.execution.pipelined import Pipelined
from multipaxos.machines.keyed import CLEARING, COMMANDS
from multipaxos.machines.keyspace import work
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.quota import SizedState, sized_state_of
from multipaxos.machines.keyspace.work import HELD_BYTES_MAX, TOO_COSTLY, WORK_MAX
from multipaxos.machines.pipelines import pack_conditional
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.machines.workspace import WRITE_WORK
from multipaxos.runtime.node import admission, long_reads
from multipaxos.system.memory import READ_SHARE

pytestmark = pytest.mark.uncounted

SIZE = 1000
"""The collections have pages. Work and memory are scaled up from this size."""
MEMORY_BYTES = 2 * 2**30


@cache
def filled() -> SizedState:
    """Return a state with all keys that the lines need."""
    commands = [words for key in large.FILLINGS for words in fillings_of(key, SIZE)]
    commands += (words_of(line, SIZE) for line in large.SMALL_KEYS)
    return sized_state_of(MACHINE.apply_all(MACHINE.initial(), map(as_command, commands))[0])


def command_of(line: str, number: int = 0) -> Command:
    """Return the command in *line*."""
    return as_command(words_of(line, SIZE, number))


def after(*commands: Command) -> Keyspace:
    """Run *commands*, none of which may fail, and return the keyspace with their costs."""
    keys = MACHINE.keyspace_of(filled().state, filled())
    assert [one for one in MACHINE.results_in(keys, commands) if isinstance(one, Failure)] == []
    return keys


def test_every_declared_command_has_a_line() -> None:
    """So a new command cannot escape the other tests, nor the benchmark."""
    lines = (*large.MILLION, *large.OTHERS, *large.SMALL_READS, *large.SMALL_WRITES)

    assert {line.split()[0] for line in lines} == COMMANDS.keys() - large.OF_SERVERS


@pytest.mark.slow
@pytest.mark.parametrize(
    "lines, size", [(large.MILLION, 1_000_000), (large.OTHERS, 200_000)], ids=["million", "others"]
)
def test_a_command_works_on_a_large_collection(lines: tuple[str, ...], size: int) -> None:
    """Its work and its memory are within the limits of a server with 2 GiB."""
    for line in lines:
        keys, reads = after(command_of(line)), COMMANDS[line.split()[0]].reads

        assert keys.spent * size / SIZE <= (inf if reads else WORK_MAX), line
        assert keys.held * size / SIZE <= (
            READ_SHARE * MEMORY_BYTES if reads else HELD_BYTES_MAX
        ), line


@pytest.mark.slow
def test_a_request_holds_100_000_small_writes() -> None:
    """That is so in a script too, whose writes count a little more."""
    for line in large.SMALL_WRITES:
        count = 2 if line.split()[0] in CLEARING else 20
        keys = after(*(command_of(line, number) for number in range(count)))

        wanted = 25_000 if line in large.FEWER else 100_000
        assert wanted * (keys.spent / count + WRITE_WORK) <= WORK_MAX, line


@pytest.mark.slow
def test_a_short_transaction_may_work_as_long_as_a_long_one() -> None:
    """Version 8 refused these, unless their key was long."""
    each = [("ZINCRBY", "z", str(number), f"{number * 7919 % 3001}") for number in range(3000)]

    _, result = Pipelined(MACHINE).apply(MACHINE.initial(), pack_conditional([], each))

    assert isinstance(result, tuple)
    assert len(result) == len(each)


@pytest.mark.parametrize("is_alone", [True, False])
def test_a_write_beyond_the_bound_changes_nothing(
    is_alone: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The bound is the same for a command and for a transaction."""
    store = command_of("ZUNIONSTORE other 2 z s")
    request = store if is_alone else pack_conditional([], [("INCR", "n"), store])
    spent, outcomes = after(store).spent, []
    for bound in (spent, spent - 1):
        monkeypatch.setattr(running, "BRIEF_WORK", spent // 2)
        monkeypatch.setattr(running, "WORK_MAX", bound)
        monkeypatch.setattr(work.Meter, "work_max", bound)

        state, result, _, _ = apply_within(0, Pipelined(MACHINE), filled(), request, 0)

        outcomes.append((result == TOO_COSTLY, state is filled()))
    assert outcomes == [(False, False), (True, True)]


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        *("LRANGE l 0 -1", "LPOP l N", "HGETALL h", "SMEMBERS s", "ZRANGE z 0 -1 WITHSCORES"),
        *("XRANGE x - +", "SORT l ALPHA STORE other", "SUNION s s1", "ZUNION 2 z s WITHSCORES"),
        *("ZUNIONSTORE other 2 z s", "ZREMRANGEBYRANK z 0 N*7/10", "SRANDMEMBER s -N"),
        *("GEORADIUS g 13.5 52.5 200 km WITHDIST WITHCOORD", "XREADGROUP GROUP new b STREAMS x >"),
        *("XPENDING x old - + N", "XAUTOCLAIM x old bob 0 - COUNT N"),
    ],
)
def test_a_command_counts_the_memory_that_it_holds(line: str) -> None:
    """Otherwise the limit on it would not protect a server."""
    command = command_of(line)
    filled()
    start_tracing()
    try:
        keys = after(command)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert peak <= 1.25 * keys.held + 50_000


@pytest.mark.parametrize("line", ["LPOS l none", "SINTERCARD 2 s s", "LTRIM l 1 N/2"])
def test_a_search_or_a_trim_holds_nothing(line: str) -> None:
    """So only its work limits the size of its collection."""
    assert after(command_of(line)).held == 0


def test_an_endless_draw_is_refused_at_once() -> None:
    """A read has no bound on its work, so its memory must be counted in advance."""
    client = Cluster(uids="A").connect()
    client.ask("SADD", "s", "a")

    assert "too much of the server's memory" in client.ask("SRANDMEMBER", "s", -(2**62))


# --------------------------------------------------------------------------------------- in servers

FIELDS = [word for number in range(500) for word in (f"field{number:03}", str(number))]


@pytest.fixture
def hurried(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a read of all FIELDS be too long to be brief, and too costly for a write."""
    for module in (running, walks, keyed):
        monkeypatch.setattr(module, "BRIEF_WORK", 2 * work.WORK_BETWEEN_CHECKS)
    for module in (running, pipelined):
        monkeypatch.setattr(module, "WORK_MAX", 3 * work.WORK_BETWEEN_CHECKS)


def finished(cluster: Cluster, client: Any, count: int) -> list[Any]:
    """Return the *count* replies of *client*, for which threads may be needed."""
    cluster.run_until(lambda: len(client.read()) == count, seconds_max=inf)
    return client.replies


@pytest.mark.usefixtures("hurried")
@pytest.mark.parametrize("route", ["master", "follower", "proxy", "no master"])
def test_a_read_has_no_bound_on_its_work(route: str) -> None:
    """Not alone, in a pipeline, in a transaction, or as a stale read."""
    cluster = Cluster(has_master=route != "no master")
    uid = cluster.master if route == "master" else cluster.followers[0]
    client = Front(cluster).connect() if route == "proxy" else cluster.connect(uid)
    client.ask("HSET", "h", *FIELDS)
    read = "HGETALL", "h"

    assert client.ask_all(read, ("HLEN", "h"), read) == [FIELDS, 500, FIELDS]
    assert client.ask_all(["MULTI"], read, ["KEYS", "*"], read, ["EXEC"])[-1] == [
        FIELDS,
        ["h"],
        FIELDS,
    ]
    if route != "proxy":
        assert "field499" in str(client.ask("MULTIPAXOS", "STALE", *read))


@pytest.mark.usefixtures("hurried")
@pytest.mark.parametrize("is_at_master", [True, False])
def test_a_read_whose_key_has_grown_since_its_estimate_is_answered(is_at_master: bool) -> None:
    """The master does not finish it on its loop, where it could cost the lease."""
    cluster = Cluster()
    writer = cluster.connect(cluster.master)
    reader = cluster.connect(cluster.master if is_at_master else cluster.followers[0])
    server = cluster.servers[cluster.master if is_at_master else cluster.followers[0]]
    reads, begin = [], server.requests.long_reads.begin_unlimited
    server.requests.long_reads.begin_unlimited = lambda *its: (reads.append(its), begin(*its))[1]  # type: ignore[method-assign, func-returns-value]

    writer.send(("HSET", "h", *FIELDS))
    cluster.reactor.advance(0)
    reader.send(("HGETALL", "h"))

    assert finished(cluster, reader, 1) == [FIELDS]
    assert len(reads) == 1


@pytest.mark.usefixtures("hurried")
def test_a_read_without_a_bound_holds_up_no_shorter_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nor a costly write."""
    cluster = Cluster(uids="A")
    slow, other = cluster.connect(), cluster.connect()
    other.ask_all(("HSET", "h", *FIELDS), ("RPUSH", "l", *range(250)))
    monkeypatch.setattr(long_reads.LongReads, "begin_unlimited", lambda *_: lambda: None)
    slow.send(("HGETALL", "h"))
    cluster.run()

    assert len(other.ask("LRANGE", "l", 0, -1)) == len(other.ask("LPOP", "l", 250)) == 250
    assert slow.read() == []


def test_a_small_server_refuses_a_write_that_it_could_not_hold(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Once that was in the chain, the server could never get past it."""
    cluster = Cluster(uids="A")
    client = cluster.connect()
    client.ask("RPUSH", "l", *range(5000))
    monkeypatch.setattr(cluster.server.requests.admission, "_held_max", 100_000)
    monkeypatch.setattr(admission, "HELD_BYTES_MAX", 2**50)

    assert "more memory than this server has" in client.ask("SORT", "l", "STORE", "sorted")
    assert client.ask("EXISTS", "sorted") == 0
