"""
Tests the cost limit, which applies only to writes, and the memory limits of all commands.

In a workload template, ``N`` stands for the collection size.
"""

import tracemalloc
from functools import cache
from math import inf
from typing import Any

import pytest
from harness.allocations import start_tracing
from harness.virtual.cluster import Cluster
from harness.virtual.proxy import ProxyHarness
from harness.workloads import large_workloads
from harness.workloads.cost_search import MACHINE, decode_and_timestamp
from harness.workloads.large_workloads import expand_template, setup_commands_for_key

from multipaxos.machines import keyed_machine
from multipaxos.machines.execution import incremental_reads, pipelined, running
from multipaxos.machines.execution.applying import apply_within_quota
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.keyed_machine import COMMANDS, FLUSH_COMMANDS
from multipaxos.machines.keyspace import cost
from multipaxos.machines.keyspace.cost import COMMAND_MEMORY_BYTES_MAX, REQUEST_COST_MAX, TOO_COSTLY
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.quota import SizedState, measure_state
from multipaxos.machines.pipelines import pack_conditional_transaction
from multipaxos.machines.script_keyspace import WRITE_COST
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.runtime.node.requests import admission, costly_reads
from multipaxos.system.memory import READ_MEMORY_FRACTION

pytestmark = pytest.mark.no_coverage

COLLECTION_SIZE = 1000
"""Large enough for collections to be stored in pages. Cost and memory are extrapolated from it."""
SERVER_MEMORY_BYTES = 2 * 2**30


@cache
def populated_state() -> SizedState:
    """Return a state with all keys that the templates need."""
    commands = [
        raw_command
        for key in large_workloads.SETUP_TEMPLATES
        for raw_command in setup_commands_for_key(key, COLLECTION_SIZE)
    ]
    commands += (expand_template(line, COLLECTION_SIZE) for line in large_workloads.SMALL_KEY_SETUP)
    return measure_state(
        MACHINE.apply_all(MACHINE.initial(), map(decode_and_timestamp, commands))[0]
    )


def command_from_template(line: str, number: int = 0) -> Command:
    return decode_and_timestamp(expand_template(line, COLLECTION_SIZE, number))


def run_commands(*commands: Command) -> Keyspace:
    """Run *commands*, none of which may fail, and return the keyspace with their costs."""
    keyspace = MACHINE.keyspace_of(populated_state().state, populated_state())
    results = MACHINE.run_commands(keyspace, commands)
    assert [result for result in results if isinstance(result, Failure)] == []
    return keyspace


def test_every_declared_command_has_a_workload_template() -> None:
    """Otherwise a new command would escape the other tests and the benchmark."""
    lines = (
        *large_workloads.MILLION_ELEMENT_COMMANDS,
        *large_workloads.BULK_COMMANDS,
        *large_workloads.SMALL_READS,
        *large_workloads.SMALL_WRITES,
    )

    names = {line.split()[0] for line in lines}
    assert names == COMMANDS.keys() - large_workloads.INTERNAL_COMMANDS


@pytest.mark.slow
@pytest.mark.parametrize(
    "lines, size",
    [
        (large_workloads.MILLION_ELEMENT_COMMANDS, 1_000_000),
        (large_workloads.BULK_COMMANDS, 200_000),
    ],
    ids=["million", "others"],
)
def test_a_command_on_a_large_collection_stays_within_the_limits(
    lines: tuple[str, ...], size: int
) -> None:
    for line in lines:
        keyspace = run_commands(command_from_template(line))
        is_read = COMMANDS[line.split()[0]].is_read
        cost_max = inf if is_read else REQUEST_COST_MAX
        bytes_max = (
            READ_MEMORY_FRACTION * SERVER_MEMORY_BYTES if is_read else COMMAND_MEMORY_BYTES_MAX
        )

        assert keyspace.total_cost * size / COLLECTION_SIZE <= cost_max, line
        assert keyspace.memory_bytes * size / COLLECTION_SIZE <= bytes_max, line


@pytest.mark.slow
def test_100_000_small_writes_fit_the_cost_limit_of_a_request() -> None:
    """WRITE_COST is the extra cost of a write that a script makes."""
    for line in large_workloads.SMALL_WRITES:
        count = 2 if line.split()[0] in FLUSH_COMMANDS else 20
        keyspace = run_commands(*(command_from_template(line, number) for number in range(count)))

        write_count = 25_000 if line in large_workloads.COSTLIER_WRITES else 100_000
        assert write_count * (keyspace.total_cost / count + WRITE_COST) <= REQUEST_COST_MAX, line


@pytest.mark.slow
def test_the_cost_limit_does_not_depend_on_the_size_of_a_transaction() -> None:
    """Version 8 of the state machine refused this transaction, unless its key was long."""
    commands = [("ZINCRBY", "z", str(number), f"{number * 7919 % 3001}") for number in range(3000)]

    _, result = PipelinedMachine(MACHINE).apply(
        MACHINE.initial(), pack_conditional_transaction([], commands)
    )

    assert isinstance(result, tuple)
    assert len(result) == len(commands)


@pytest.mark.parametrize("is_alone", [True, False])
def test_a_write_over_the_cost_limit_changes_nothing(
    is_alone: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    union_command = command_from_template("ZUNIONSTORE other 2 z s")
    request = (
        union_command
        if is_alone
        else pack_conditional_transaction([], [("INCR", "n"), union_command])
    )
    command_cost = run_commands(union_command).total_cost
    outcomes = []
    for cost_max in (command_cost, command_cost - 1):
        monkeypatch.setattr(running, "QUICK_COST_MAX", command_cost // 2)
        monkeypatch.setattr(running, "REQUEST_COST_MAX", cost_max)
        monkeypatch.setattr(cost.CostMeter, "cost_max", cost_max)

        state, result, _, _ = apply_within_quota(
            quota_mib=0,
            machine=PipelinedMachine(MACHINE),
            before=populated_state(),
            command=request,
            time=0,
        )

        outcomes.append((result == TOO_COSTLY, state is populated_state()))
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
def test_tracked_memory_covers_the_real_peak_of_a_command(line: str) -> None:
    """Otherwise the memory limit would not protect a server."""
    command = command_from_template(line)
    populated_state()
    start_tracing()
    try:
        keyspace = run_commands(command)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert peak <= 1.25 * keyspace.memory_bytes + 50_000


@pytest.mark.parametrize("line", ["LPOS l none", "SINTERCARD 2 s s", "LTRIM l 1 N/2"])
def test_a_search_or_a_trim_is_charged_no_memory(line: str) -> None:
    assert run_commands(command_from_template(line)).memory_bytes == 0


def test_srandmember_with_a_huge_count_is_refused_at_once() -> None:
    """A read has no cost limit, so its memory must be counted in advance."""
    client = Cluster(uids="A").connect()
    client.ask("SADD", "s", "a")

    assert "too much of the server's memory" in client.ask("SRANDMEMBER", "s", -(2**62))


# --------------------------------------------------------------------------------------- in servers

FIELDS = [word for number in range(500) for word in (f"field{number:03}", str(number))]


@pytest.fixture
def low_cost_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lower the limits, so that reading all FIELDS exceeds both the quick and the write limit."""
    for module in (running, incremental_reads, keyed_machine):
        monkeypatch.setattr(module, "QUICK_COST_MAX", 2 * cost.COST_BETWEEN_CHECKS)
    for module in (running, pipelined):
        monkeypatch.setattr(module, "REQUEST_COST_MAX", 3 * cost.COST_BETWEEN_CHECKS)


def wait_for_replies(cluster: Cluster, client: Any, count: int) -> list[Any]:
    """Return the *count* replies of *client*, for which threads may be needed."""
    cluster.run_until(lambda: len(client.read()) == count, seconds_max=inf)
    return client.replies


@pytest.mark.usefixtures("low_cost_limits")
@pytest.mark.parametrize("route", ["master", "follower", "proxy", "no master"])
def test_a_read_has_no_cost_limit(route: str) -> None:
    cluster = Cluster(has_master=route != "no master")
    uid = cluster.master if route == "master" else cluster.followers[0]
    client = ProxyHarness(cluster).connect() if route == "proxy" else cluster.connect(uid)
    client.ask("HSET", "h", *FIELDS)
    read = "HGETALL", "h"

    assert client.ask_all(read, ("HLEN", "h"), read) == [FIELDS, 500, FIELDS]
    replies = client.ask_all(["MULTI"], read, ["KEYS", "*"], read, ["EXEC"])
    assert replies[-1] == [FIELDS, ["h"], FIELDS]
    if route != "proxy":
        # Our STALE command reads the server's local state, without consulting the other servers.
        assert "field499" in str(client.ask("MULTIPAXOS", "STALE", *read))


@pytest.mark.usefixtures("low_cost_limits")
@pytest.mark.parametrize("is_at_master", [True, False])
def test_a_read_whose_key_has_grown_since_its_estimate_is_answered(is_at_master: bool) -> None:
    """The master must not finish the read on its event loop, or it could lose its lease."""
    cluster = Cluster()
    writer = cluster.connect(cluster.master)
    reader = cluster.connect(cluster.master if is_at_master else cluster.followers[0])
    server = cluster.servers[cluster.master if is_at_master else cluster.followers[0]]
    reads = []
    begin = server.requests.costly_reads.begin_unlimited

    def record_and_begin(*arguments: Any, **options: Any) -> Any:
        reads.append(arguments)
        return begin(*arguments, **options)

    server.requests.costly_reads.begin_unlimited = record_and_begin  # type: ignore[method-assign]

    writer.send(("HSET", "h", *FIELDS))
    cluster.reactor.advance(0)
    reader.send(("HGETALL", "h"))

    assert wait_for_replies(cluster, reader, 1) == [FIELDS]
    assert len(reads) == 1


@pytest.mark.usefixtures("low_cost_limits")
def test_an_unlimited_read_blocks_no_other_request(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(uids="A")
    slow, other = cluster.connect(), cluster.connect()
    other.ask_all(("HSET", "h", *FIELDS), ("RPUSH", "l", *range(250)))
    monkeypatch.setattr(costly_reads.CostlyReads, "begin_unlimited", lambda *_: lambda: None)
    slow.send(("HGETALL", "h"))
    cluster.run()

    assert len(other.ask("LRANGE", "l", 0, -1)) == len(other.ask("LPOP", "l", 250)) == 250
    assert slow.read() == []


def test_a_server_refuses_a_write_that_exceeds_its_memory(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Once such a write was in the chain, the server could never get past it."""
    cluster = Cluster(uids="A")
    client = cluster.connect()
    client.ask("RPUSH", "l", *range(5000))
    monkeypatch.setattr(cluster.server.requests.admission, "_dry_run_bytes_max", 100_000)
    monkeypatch.setattr(admission, "COMMAND_MEMORY_BYTES_MAX", 2**50)

    assert "more memory than this server has" in client.ask("SORT", "l", "STORE", "sorted")
    assert client.ask("EXISTS", "sorted") == 0
