"""FLUSHDB and FLUSHALL delete an application's keys, but preserve a stored Valkey."""

from random import Random

import pytest
from harness.virtual.cluster import Cluster
from tests.commands.test_databases import (
    HELD_LOCK_VALUE,
    connect_to_database,
    send_pipeline,
    wait_for_converged_state,
)

from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.applying import apply_within_quota
from multipaxos.machines.execution.flushes import flush_changes
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.keyspace.quota import measure_state
from multipaxos.machines.maps import Map
from multipaxos.machines.pipelines import pack_pipeline
from multipaxos.valkey.stored_format import LogHead, encode_head

LOG_HEAD = encode_head(LogHead()).decode()
VALKEY_KEYS = {"valkey/v/head": LOG_HEAD, "valkey/v/log/0": "piece", "valkey/v/snapshot/0": "part"}
OTHER_KEYS = {"cached": "1", "valkey/mine": "2", "valkey/w/head": "3", "valkey/w/log/0": "4"}
FLUSHES = [
    "FLUSHDB",
    "FLUSHALL ASYNC",
    "MULTI; FLUSHDB; EXEC",
    "EVAL return(redis.call('flushall')) 0",
]


@pytest.mark.parametrize("database", [0, 3])
@pytest.mark.parametrize("flush", FLUSHES)
def test_flush_preserves_the_keys_of_a_stored_valkey(flush: str, database: int) -> None:
    cluster = Cluster()
    client = connect_to_database(cluster, database)
    client.ask_all(*(["SET", *pair] for pair in (VALKEY_KEYS | OTHER_KEYS).items()))

    send_pipeline(client, flush)

    assert sorted(client.ask("KEYS", "*")) == [*VALKEY_KEYS]
    assert client.ask("MGET", *VALKEY_KEYS) == [*VALKEY_KEYS.values()]
    wait_for_converged_state(cluster)


def test_flush_preserves_the_deletion_notice() -> None:
    """Without the notice, the deleted Valkey would silently start again as a new, empty store."""
    state = Map({"valkey/v/erased": f"{7:020} advice"})

    assert Dictionary().apply(state, ("FLUSHDB",))[0] == state


def test_flush_in_version_9_still_deletes_a_stored_valkey() -> None:
    """A released version must never change its behavior."""
    assert Dictionary().of_version(9).apply(Map(VALKEY_KEYS), ("FLUSHDB",))[0] == Map()


def test_flush_cost_does_not_grow_with_the_valkey_log() -> None:
    state = Map(VALKEY_KEYS | {f"valkey/v/log/{number}": "x" for number in range(5000)})
    machine = Dictionary()
    sized_state = measure_state(state.set("cached", "1"))
    keyspace = machine.keyspace_of(sized_state.state, sized_state)

    keyspace.clear()

    assert keyspace.finish() == state
    assert keyspace.total_cost < 10_000  # Estimated processor time.
    assert flush_changes(machine, [("FLUSHDB",)], measure_state(state)).qualified_keys == ()


def test_incremental_key_index_equals_a_rebuilt_one_after_any_write() -> None:
    """A restarted server rebuilds the index, and must then flush the same keys as the others."""
    rng = Random(1)
    machine = PipelinedMachine(Dictionary())
    sized_state = measure_state(Map())
    for time in range(0, 1_500_000, 1000):
        key, other = rng.sample([*VALKEY_KEYS, *OTHER_KEYS], 2)
        value = rng.choice([LOG_HEAD, LOG_HEAD, HELD_LOCK_VALUE, "1"])
        commands = [
            *(("SET", key, value), ("SET", key, value, "PX", "9"), ("INCR", key), ("DEL", key)),
            *(("RPUSH", key, "a"), ("RENAME", key, other), ("MOVE", key, "1"), ("FLUSHDB",)),
            *(("SUNIONSTORE", key, other), ("SADD", other, "a"), ("SORT", other, "STORE", key)),
        ]
        request = pack_pipeline(rng.sample(commands, 2), reads=False)

        sized_state, *_ = apply_within_quota(
            quota_mib=0, machine=machine, before=sized_state, command=request, time=time
        )

        assert sized_state == measure_state(sized_state.state), request
