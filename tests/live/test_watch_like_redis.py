"""A drawn command aborts a watch on one of its keys exactly when it does so in a real Redis."""

from random import Random
from typing import Any

import pytest
from tests.commands.test_every_way import SERVED
from tests.commands.ways import Store
from tests.live import test_like_redis
from tests.live.test_like_redis import ROUNDS, Redis, for_both

from multipaxos.instruments.simulation.workloads.redis.declared import FILLINGS, Drawing, Words
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyspace.databases import split_name
from multipaxos.machines.texts import bytes_of, text_of

pytestmark, redis = test_like_redis.pytestmark, test_like_redis.redis

SETTING: list[Words] = [
    (b"FLUSHALL",),
    *FILLINGS,
    (b"SET", b"a", b"1"),
    (b"SET", b"b", b"text", b"EX", b"500"),
    (b"EXPIRE", b"az", b"500"),
]
CHOSEN = """
    SET a 1; SET a 2 NX; SET c 1 PXAT 1; APPEND a; SETRANGE a 0; INCRBY a 0; RENAME a a; PERSIST a
    HSET ah a 1; HDEL ah nothing; SADD as a; SADD as c; ZADD az 1 a; ZADD az 1 b; ZINCRBY az 0 a
    LTRIM al 0 -1; LSET al 0 a; LMOVE q\xffl q\xffl LEFT LEFT; SMOVE as as c; SUNIONSTORE as as
    XSETID ax 9; XTRIM ax MAXLEN 9; XACK ax g 1-1; XGROUP CREATE ax h 0 MKSTREAM; FLUSHDB
    XGROUP CREATE c g 0 MKSTREAM; XREADGROUP GROUP g new STREAMS ax >; BITFIELD a SET u8 0 49
    BITFIELD a OVERFLOW FAIL INCRBY u8 0 255; GETEX b EX 9; GETEX a PERSIST; EXPIRE b 1 GT
"""
"""Commands that write what is there already, or nearly do."""


def is_aborted(store: Any, command: Words, name: str) -> tuple[bool, bool]:
    """Tell whether *command* fails, and whether it aborts a watch on the key of this *name*."""
    database, key = split_name(name)
    watch = [(b"SELECT", b"%d" % database), (b"WATCH", bytes_of(key)), (b"SELECT", b"0")]
    # Only members with the same score have an order by bytes.
    leveling = for_both(command)[:-1] if b"LEX" in b"".join(command) else []
    *_, reply, _, verdict = store.send(
        [*SETTING, *leveling, *watch, command, (b"MULTI",), (b"EXEC",)]
    )
    return isinstance(reply, str), verdict != []


def chosen_commands() -> list[Words]:
    """Return the commands in CHOSEN; a missing last argument is empty."""
    lines = CHOSEN.strip().replace("\n", ";").encode("latin-1").split(b";")
    commands = [tuple(line.split()) for line in lines]
    return [one + (b"",) * (one[0] in (b"APPEND", b"SETRANGE")) for one in commands]


@pytest.mark.parametrize("seed", range(ROUNDS))
def test_the_same_commands_abort_a_transaction(redis: Redis, seed: int) -> None:
    """Writing the same value mostly does; a consumer's read of a stream does not."""
    store, drawing = Store(), Drawing(Random(seed), SERVED, milliseconds=100_000)
    known = {name.upper().decode() for name in redis.send([(b"COMMAND", b"LIST")])[0]}
    drawn = [drawing.command(name) for name, one in SERVED.items() if not one.reads for _ in "12"]
    comparable = (one for each in drawn if each[0].decode() in known for one in for_both(each))
    differences = []

    for command in (*chosen_commands(), *comparable):
        for name in Dictionary().keys(tuple(map(text_of, command))) or ("a", "c"):
            ours, theirs = is_aborted(store, command, name), is_aborted(redis, command, name)
            if ours[0] == theirs[0] and ours != theirs:
                differences.append((command, name, "aborts" if ours[1] else "passes"))

    assert differences == []
