"""A random command aborts a transaction that WATCHes its key exactly when it does so in Redis."""

from random import Random
from typing import Any

import pytest
from harness.virtual.request_paths import SimulatedStore
from tests.commands.test_request_paths import MACHINE_COMMANDS
from tests.live.redis import test_like_redis
from tests.live.redis.test_like_redis import REPETITIONS, RedisConnection, comparable_commands

from multipaxos.instruments.simulation.workloads.redis.command_generator import (
    SETUP_COMMANDS,
    RawCommand,
    RedisCommandGenerator,
)
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyspace.databases import split_qualified_key
from multipaxos.machines.texts import bytes_of, text_of

pytestmark = test_like_redis.pytestmark
redis = test_like_redis.redis

RESET_COMMANDS: list[RawCommand] = [
    (b"FLUSHALL",),
    *SETUP_COMMANDS,
    (b"SET", b"a", b"1"),
    (b"SET", b"b", b"text", b"EX", b"500"),
    (b"EXPIRE", b"az", b"500"),
]
NEAR_NOOP_WRITES = """
    SET a 1; SET a 2 NX; SET c 1 PXAT 1; APPEND a; SETRANGE a 0; INCRBY a 0; RENAME a a; PERSIST a
    HSET ah a 1; HDEL ah nothing; SADD as a; SADD as c; ZADD az 1 a; ZADD az 1 b; ZINCRBY az 0 a
    LTRIM al 0 -1; LSET al 0 a; LMOVE q\xffl q\xffl LEFT LEFT; SMOVE as as c; SUNIONSTORE as as
    XSETID ax 9; XTRIM ax MAXLEN 9; XACK ax g 1-1; XGROUP CREATE ax h 0 MKSTREAM; FLUSHDB
    XGROUP CREATE c g 0 MKSTREAM; XREADGROUP GROUP g new STREAMS ax >; BITFIELD a SET u8 0 49
    BITFIELD a OVERFLOW FAIL INCRBY u8 0 255; GETEX b EX 9; GETEX a PERSIST; EXPIRE b 1 GT
"""
"""Commands that write what is there already, or nearly do."""


def fails_and_aborts(store: Any, command: RawCommand, name: str) -> tuple[bool, bool]:
    """Return whether *command* fails, and whether it aborts a WATCH of the qualified key *name*."""
    database, key = split_qualified_key(name)
    watch = [(b"SELECT", b"%d" % database), (b"WATCH", bytes_of(key)), (b"SELECT", b"0")]
    # Only members with the same score have an order by bytes.
    equalize_scores = comparable_commands(command)[:-1] if b"LEX" in b"".join(command) else []
    *_, reply, _, exec_reply = store.send(
        [*RESET_COMMANDS, *equalize_scores, *watch, command, (b"MULTI",), (b"EXEC",)]
    )
    return isinstance(reply, str), exec_reply != []


def near_noop_commands() -> list[RawCommand]:
    """Parse NEAR_NOOP_WRITES. APPEND and SETRANGE get an empty last argument."""
    lines = NEAR_NOOP_WRITES.strip().replace("\n", ";").encode("latin-1").split(b";")
    commands = [tuple(line.split()) for line in lines]
    return [command + (b"",) * (command[0] in (b"APPEND", b"SETRANGE")) for command in commands]


@pytest.mark.parametrize("seed", range(REPETITIONS))
def test_the_same_commands_abort_a_watched_transaction_as_in_redis(
    redis: RedisConnection, seed: int
) -> None:
    store = SimulatedStore()
    generator = RedisCommandGenerator(
        Random(seed), MACHINE_COMMANDS, time_unit_milliseconds=100_000
    )
    redis_commands = {name.upper().decode() for name in redis.send([(b"COMMAND", b"LIST")])[0]}
    generated = [
        generator.command(name)
        for name, declaration in MACHINE_COMMANDS.items()
        if not declaration.is_read
        for _ in "12"
    ]
    comparable = (
        command
        for candidate in generated
        if candidate[0].decode() in redis_commands
        for command in comparable_commands(candidate)
    )
    differences = []

    for command in (*near_noop_commands(), *comparable):
        for name in Dictionary().keys(tuple(map(text_of, command))) or ("a", "c"):
            ours = fails_and_aborts(store, command, name)
            theirs = fails_and_aborts(redis, command, name)
            if ours[0] == theirs[0] and ours != theirs:
                differences.append((command, name, "aborts" if ours[1] else "passes"))

    assert differences == []
