"""Consecutive writes to one key are applied as a batch, with the same results as one by one."""

from random import Random
from typing import Any

import pytest
from harness.virtual.cluster import Cluster
from tests.commands.test_pages import assert_no_page_is_leaked, small_pages

from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.keyed_machine import BATCHABLE_COMMANDS
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.maps import Map
from multipaxos.machines.pipelines import pack_conditional_transaction
from multipaxos.machines.state_machine import Command, Failure

__all__ = ["small_pages"]

MACHINE = Dictionary()
READS = [("LRANGE", "L", "0", "-1"), ("HGETALL", "H"), ("SMEMBERS", "S")]
READS += [("ZRANGE", "Z", "0", "-1", "WITHSCORES"), ("TTL", "S"), ("GET", "B"), ("GET", "P")]


def random_batch(rng: Random) -> list[Command]:
    """Return a few commands of one name. Some have options, a wrong number or the wrong key."""
    name = rng.choice(sorted(BATCHABLE_COMMANDS))
    key = rng.choice([{"RPUSH": "L", "SETBIT": "B"}.get(name, name[0])] * 20 + ["S"])
    commands = []
    for _ in range(rng.choice([1, 2, 5])):
        arguments = rng.choices("0123456", k=rng.choice([2, 2, 4]))
        arguments = [str(rng.randrange(99)), rng.choice("01")] if key == "B" else arguments
        commands.append((name, key, *rng.choice([()] * 30 + [("NX",), ("x", "é\0")]), *arguments))
    return commands


@pytest.mark.slow
@pytest.mark.usefixtures("small_pages")
def test_a_batch_does_what_its_commands_do_one_by_one() -> None:
    rng = Random(5)
    state = Map[str, Any]()
    saved_cost = 0
    for _ in range(200):
        commands = [("EXPIRE", "S", "9", "NX"), *random_batch(rng), *random_batch(rng)]
        unbatched = MACHINE.keyspace_of(state)
        batched = MACHINE.keyspace_of(state)

        results = MACHINE.run_commands(batched, commands)

        assert results == [MACHINE.run_command(unbatched, command) for command in commands]
        assert {*batched.written_keys} == {*unbatched.written_keys}
        saved_cost += unbatched.total_cost - batched.total_cost
        assert MACHINE.run_commands(batched, READS) == MACHINE.run_commands(unbatched, READS)
        state = batched.finish() or state
        assert_no_page_is_leaked(state)
    assert saved_cost > 0


def test_a_score_that_is_changed_and_changed_back_counts_as_written() -> None:
    """As in Redis, such a change aborts a WATCH, but setting the same score again does not."""
    state, _ = MACHINE.apply(Map(), ("ZADD", "z", "1", "a"))
    for scores, written in (("121", ["z"]), ("111", [])):
        keyspace = MACHINE.keyspace_of(state)

        MACHINE.run_commands(keyspace, [("ZADD", "z", score, "a") for score in scores])

        assert keyspace.written_keys == written


@pytest.mark.parametrize("line", ["RPUSH k #", "SADD k #", "HSET k # #", "ZADD k # #"])
def test_a_long_transaction_on_one_key_stores_each_page_once(
    line: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    commands = [tuple(line.replace("#", str(number)).split()) for number in range(1000)]
    stored = []
    put_page: Any = Keyspace.put_page

    def record_page(*arguments: Any) -> Any:
        stored.append(arguments[1])
        return put_page(*arguments)

    monkeypatch.setattr(Keyspace, "put_page", record_page)

    transaction = pack_conditional_transaction(conditions=[], commands=commands)
    PipelinedMachine(MACHINE).apply(Map(), transaction)

    assert len(stored) < 20


def test_the_writes_of_a_script_give_all_servers_the_same_pages() -> None:
    """The master keeps the pages that the script built, so followers must repeat each write."""
    cluster = Cluster()

    cluster.connect().eval("for i = 1, 300 do redis.call('zadd', 'z', i, i) end")
    cluster.run()

    first, *others = (server.replica.snapshot.value for server in cluster.servers.values())
    assert others == [first, first]


@pytest.mark.parametrize("line, count", [("SETBIT large # 1", 10_000), ("PFADD few #", 1000)])
def test_a_batch_of_writes_to_a_string_copies_it_once(line: str, count: int) -> None:
    """A Bloom filter or a HyperLogLog is usually filled by such a transaction."""
    state, _ = MACHINE.apply(Map(), ("SETBIT", "large", str(8 * 10**6), "1"))
    keyspace = MACHINE.keyspace_of(state)

    MACHINE.run_commands(
        keyspace, [tuple(line.replace("#", str(index)).split()) for index in range(count)]
    )

    assert keyspace.total_cost < 10**7


def test_commands_with_different_limits_on_values_run_one_by_one() -> None:
    """The commands may come from servers with different settings."""
    setbit = ("SETBIT", "B", "900", "1")
    commands = [MACHINE.bounded(setbit, value_bytes_max) for value_bytes_max in (50, 500)]

    _, (refused, *done) = MACHINE.apply_all(Map(), [*commands, *commands[1:] * 8])

    assert isinstance(refused, Failure)
    assert done == [0, *[1] * 8]
