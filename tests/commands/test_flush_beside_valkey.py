"""FLUSHDB and FLUSHALL clear an application's keys, and leave a stored Valkey whole."""

from random import Random

import pytest
from immutables import Map
from tests.commands.test_databases import HELD, ask, client_in, state_of
from tests.servers.cluster import Cluster

from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.applying import apply_within
from multipaxos.machines.execution.flushes import flushed_by
from multipaxos.machines.execution.pipelined import Pipelined
from multipaxos.machines.keyspace.quota import sized_state_of
from multipaxos.machines.pipelines import pack
from multipaxos.valkey.records import Head, encode_head

HEAD = encode_head(Head()).decode()
STORED = {"valkey/v/head": HEAD, "valkey/v/log/0": "piece", "valkey/v/snapshot/0": "part"}
OTHERS = {"cached": "1", "valkey/mine": "2", "valkey/w/head": "3", "valkey/w/log/0": "4"}
FLUSHES = [
    "FLUSHDB",
    "FLUSHALL ASYNC",
    "MULTI; FLUSHDB; EXEC",
    "EVAL return(redis.call('flushall')) 0",
]


@pytest.mark.parametrize("database", [0, 3])
@pytest.mark.parametrize("flush", FLUSHES)
def test_flush_spares_a_valkey(flush: str, database: int) -> None:
    """Keys that only look like those of a Valkey are deleted."""
    cluster = Cluster()
    client = client_in(cluster, database)
    client.ask_all(*(["SET", *pair] for pair in (STORED | OTHERS).items()))

    ask(client, flush)

    assert sorted(client.ask("KEYS", "*")) == [*STORED]
    assert client.ask("MGET", *STORED) == [*STORED.values()]
    state_of(cluster)


@pytest.mark.parametrize("flush", FLUSHES)
def test_flush_is_refused_while_an_upgrade_is_held(flush: str) -> None:
    """The commands around it work, and so does a flush of another database."""
    cluster = Cluster(version=9)
    client = client_in(cluster, 0)
    client.ask_all(*(["SET", *pair] for pair in STORED.items()))
    cluster.run(1)

    first, *_, refusal, last = ask(client, f"SET a FLUSHDB; {flush}; SET b 2")

    assert "multipaxos upgrade finish" in refusal
    assert first == last == client_in(cluster, 1).ask("FLUSHDB") == "OK"
    assert client.ask("MGET", *STORED) == [*STORED.values()]


def test_flush_spares_the_note_of_a_deletion() -> None:
    """Without it, the next keeper would found an empty store."""
    state = Map({"valkey/v/erased": f"{7:020} advice"})

    assert Dictionary().apply(state, ("FLUSHDB",))[0] == state


def test_old_flush_replays_as_it_ran() -> None:
    """Version 9 has deleted a Valkey."""
    assert Dictionary().of_version(9).apply(Map(STORED), ("FLUSHDB",))[0] == Map()
    assert not Dictionary().erases_valkey(sized_state_of(Map(STORED)), [("FLUSHDB",)])


def test_flush_does_not_visit_the_log() -> None:
    """Neither its work nor the keys that servers examine afterwards grow with the Valkey."""
    state = Map(STORED | {f"valkey/v/log/{number}": "x" for number in range(5000)})
    machine, sized = Dictionary(), sized_state_of(state.set("cached", "1"))
    keys = machine.keyspace_of(sized.state, sized)

    keys.clear()

    assert keys.finish() == state
    assert keys.spent < 10_000
    assert flushed_by(machine, [("FLUSHDB",)], sized_state_of(state)).names == ()


def test_index_follows_any_write() -> None:
    """A server that has restarted, and built the index anew, flushes as the others do."""
    chance, machine, sized = Random(1), Pipelined(Dictionary()), sized_state_of(Map())
    for time in range(0, 1_500_000, 1000):
        key, other = chance.sample([*STORED, *OTHERS], 2)
        value = chance.choice([HEAD, HEAD, HELD, "1"])
        commands = [
            *(("SET", key, value), ("SET", key, value, "PX", "9"), ("INCR", key), ("DEL", key)),
            *(("RPUSH", key, "a"), ("RENAME", key, other), ("MOVE", key, "1"), ("FLUSHDB",)),
            *(("SUNIONSTORE", key, other), ("SADD", other, "a"), ("SORT", other, "STORE", key)),
        ]
        request = pack(chance.sample(commands, 2), reads=False)

        sized = apply_within(0, machine, sized, request, time)[0]

        assert sized == sized_state_of(sized.state), request
