"""The estimate of what short commands cost on long values."""

import pytest
from immutables import Map

from multipaxos.machines.costs import ESCAPE_COST, KEY_COST, cost_of
from multipaxos.machines.pipelines import expect, pack, pack_conditional
from multipaxos.machines.texts import text_of

STATE = Map({"long": "x" * 1000, "expiring": ("é" * 100, 5), "binary": text_of(b"\xff" * 10)})


@pytest.mark.parametrize(
    "commands, cost",
    [
        ("GET long; SET long v", 0),
        ("GET long; SET long v; MGET long long; STRLEN long", 0),
        ("GETRANGE long 0 9; GETRANGE long -5 -1", 15),
        ("GETRANGE long 1 -1; GETRANGE long 0 5000; GETRANGE missing 0 -1", 2000),
        ("GETRANGE expiring 0 0; STRLEN expiring", 200),
        ("STRLEN binary", 10 + 10 * ESCAPE_COST),
        ("APPEND long yy; APPEND long zz", 1002 + 1004),
        ("SET new 12345; APPEND new 6", 6),
        ("SETRANGE new 500 x; GETRANGE new 0 -1", 2 * 504),
        ("KEYS *; DBSIZE; SCAN 0", 6 * KEY_COST),
        ("FINGERPRINT long expiring binary", 1110),
    ],
)
def test_commands_cost_what_they_copy(commands: str, cost: int) -> None:
    """A value counts with what earlier commands of the pipeline may have added to it."""
    pipeline = pack([tuple(one.split()) for one in commands.split(";")], reads=False)

    assert cost_of(pipeline, STATE) == cost


def test_the_conditions_of_a_transaction_count() -> None:
    """Every server digests the watched values."""
    watched = expect(("FINGERPRINT", "long"), (None,))

    assert cost_of(pack_conditional([watched], [("INCR", "n")]), STATE) == 1000
