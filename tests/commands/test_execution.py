"""Tests how the key-value state machine prepares and runs requests, without a server."""

from multipaxos.machines import find_machine
from multipaxos.machines.execution import running
from multipaxos.machines.execution.arguments import bind_to_database
from multipaxos.machines.execution.pipelined import request_cost_limit
from multipaxos.machines.keyspace.cost import REQUEST_COST_MAX
from multipaxos.machines.keyspace.legacy_cost_limits import COMMAND_COST_MAX
from multipaxos.machines.pipelines import pack_pipeline, pack_transaction

MACHINE = find_machine("dictionary")


def test_ttl_counts_down_by_the_replicated_clock():
    state, _ = MACHINE.at(0).apply(MACHINE.initial(), ("SET", "key", "value", "EX", "10"))
    elapsed_microseconds = 3_000_000

    _, seconds_left = MACHINE.at(elapsed_microseconds).apply(state, ("TTL", "key"))

    assert seconds_left == 7


def test_a_transaction_compares_a_watched_key_in_its_own_database():
    write = bind_to_database(MACHINE, ("SET", "key", "1"), database=1)
    state, _ = MACHINE.apply(MACHINE.initial(), write)
    transaction = pack_transaction(watched={"key": "1"}, commands=[("INCR", "key")])

    _, result_in_1 = MACHINE.apply(state, bind_to_database(MACHINE, transaction, database=1))
    _, result_in_2 = MACHINE.apply(state, bind_to_database(MACHINE, transaction, database=2))

    assert result_in_1 == (2,)
    assert result_in_2 is None


def test_a_published_message_belongs_to_no_database():
    publish = ("PUBLISH", "channel", "message")

    assert bind_to_database(MACHINE, publish, database=1) == publish


def test_the_limit_on_the_cost_of_a_short_pipeline_is_higher_since_version_9():
    pipeline = pack_pipeline([("INCR", "key")], reads=False)

    assert request_cost_limit(MACHINE.of_version(8), pipeline) == COMMAND_COST_MAX
    assert request_cost_limit(MACHINE.of_version(9), pipeline) == REQUEST_COST_MAX


def test_consecutive_pushes_in_a_slow_transaction_each_get_their_own_reply(monkeypatch):
    """Such pushes are applied as one batch."""
    monkeypatch.setattr(running, "QUICK_COST_MAX", 0)
    costly_write = ("SETRANGE", "string", "10000000", "x")
    pushes = [("RPUSH", "list", element) for element in "abc"]
    transaction = pack_transaction(watched={}, commands=[costly_write, *pushes])

    _, lengths = MACHINE.apply(MACHINE.initial(), transaction)

    assert lengths == (10_000_001, 1, 2, 3)
