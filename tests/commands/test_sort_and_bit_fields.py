"""Redis' SORT, which can read keys that it does not name, and BITFIELD."""

from typing import Any

import pytest

from multipaxos.front_end.rights import Rights
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyspace.cost import TOO_COSTLY
from multipaxos.machines.keyspace.databases import append_database
from multipaxos.machines.keyspace.quota import measure_state
from multipaxos.machines.script_keyspace import UNMERGED_WRITES_MAX, ScriptKeyspace
from multipaxos.machines.state_machine import Failure

MACHINE = Dictionary()
SETUP = "RPUSH l 3 10 2; SADD s 3 10 2; ZADD z 1 3 2 10 3 2; MSET w3 1 w10 -1; HSET h2 f x"


def last_result(lines: str) -> Any:
    """Return the result of the last command in *lines*, or the text of its error."""
    commands = [tuple(line.split()) for line in lines.split(";")]
    result = MACHINE.apply_all(MACHINE.initial(), commands)[1][-1]
    return result.text if isinstance(result, Failure) else result


@pytest.mark.parametrize(
    "lines, result",
    [
        ("SORT l", ("2", "3", "10")),
        ("SORT_RO z ALPHA", ("10", "2", "3")),
        ("SORT s ASC DESC LIMIT -1 2", ("10", "3")),
        ("SORT l BY w*", ("10", "2", "3")),
        ("SORT l BY w* ALPHA", ("2", "10", "3")),
        ("SORT l BY nothing DESC LIMIT 1 -1", ("10", "3")),
        ("SORT z BY nothing LIMIT 9 1", ()),
        ("SORT s BY nothing", ("2", "3", "10")),
        ("SORT l LIMIT 0 2 GET # GET h*->f GET w3", ("2", "x", None, "3", None, None)),
        ("SORT l GET w* STORE l; LRANGE l 0 -1", ("", "1", "-1")),
        ("SORT missing STORE w3; EXISTS w3", 0),
        ("SORT l BY h*->f", "ERR One or more scores can't be converted into double"),
        ("SORT_RO l STORE x", "ERR syntax error"),
        ("SORT l LIMIT 1", "ERR syntax error"),
        ("SORT", "ERR wrong number of arguments for 'sort' command"),
        ("BITFIELD b SET u8 #1 98 INCRBY u4 0 6 SET u4 4 1; GET b", "ab"),
        ("BITFIELD b INCRBY i4 6 9 GET u4 6 SET i4 6 -1 GET u16 0", (-7, 9, -7, 0x03C0)),
        ("BITFIELD b OVERFLOW SAT INCRBY i8 0 -999 SET u8 0 -1 GET u8 0", (-128, 128, 255)),
        ("BITFIELD b OVERFLOW FAIL INCRBY u2 0 3 INCRBY u2 0 1 GET u2 0", (3, None, 3)),
        ("BITFIELD b GET u8 4000000000; EXISTS b", 0),
        ("BITFIELD_RO w3 GET u16 0", (0x3100,)),
    ],
)
def test_sort_and_bitfield_reply_as_in_redis(lines: str, result: Any) -> None:
    assert last_result(f"{SETUP}; {lines}") == result


@pytest.mark.parametrize(
    "arguments, cause",
    [("GET u64 0", "type"), ("GET u8 -1", "offset"), ("SET u8 4000000000 1", "allowed size")],
)
def test_a_field_out_of_range_is_refused(arguments: str, cause: str) -> None:
    assert cause in last_result(f"BITFIELD b {arguments}")


@pytest.mark.slow
@pytest.mark.parametrize("options", ["GET *", "BY * ALPHA"])
def test_sort_is_charged_for_the_values_that_it_looks_up(options: str) -> None:
    """A short list can lead to one long value again and again."""
    setup = f"SET 1 {'x' * 10**6}; RPUSH l {'1 ' * 600}"

    assert last_result(f"{setup}; SORT l {options}") == TOO_COSTLY.text


@pytest.mark.parametrize(
    "options, is_allowed",
    [
        ("BY nothing GET # GET bob/1", True),
        ("BY news/* GET ann/*->f STORE ann/2", True),
        ("GET ann/* GET bob/*", False),
        ("BY ann*", False),
        ("BY *->ann/", False),
        ("STORE ann/2 STORE news/1", False),
        ("STORE news/1 STORE ann/2", True),
        ("LIMIT x y", True),
    ],
)
def test_a_by_or_get_pattern_needs_permission_for_its_prefix(
    options: str, is_allowed: bool
) -> None:
    """Even the sort order would reveal something about the values."""
    ann = Rights("ann", read=("ann/", "news/"), write=("ann/",), databases=(0, 1))
    command = MACHINE.bounded(("SORT", "ann/1", *options.split()), 1000)

    for database in ann.databases:
        assert (ann.refusal(append_database(command, database), MACHINE) is None) == is_allowed


def test_merging_a_scripts_writes_moves_none_before_a_sort() -> None:
    """Replication merges a Lua script's writes to one key, but SORT must see the same data."""
    keyspace = ScriptKeyspace(MACHINE, measure_state(MACHINE.initial()))
    lines = ["RPUSH l 1", "HSET h1 f old", "SORT l GET h*->f STORE out"]
    for line in lines + ["HSET h1 f new"] * UNMERGED_WRITES_MAX:
        keyspace.apply(tuple(line.split()))

    commands = [*keyspace.merged_writes()[0], ("LPOP", "out")]

    assert MACHINE.apply_all(MACHINE.initial(), commands)[1][-1] == "old"
