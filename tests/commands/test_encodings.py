"""
The visible effects of Redis' compact encodings: element order, scans and OBJECT ENCODING.

The expected replies come from Redis 7.2.
"""

from typing import Any

import pytest
from tests.commands.command_lines import replies_to

from multipaxos.machines.commands import bitmaps, geo, hyperloglogs, object_encoding
from multipaxos.machines.dictionary import Dictionary

SETUP = "SADD s 10 -3 9 100; SADD t 9 2 10; ZADD z 3 a 1 b 2 c"
MACHINE_V7 = Dictionary().of_version(7)


@pytest.mark.parametrize(
    "lines, reply",
    [
        ("SMEMBERS s", [b"-3", b"9", b"10", b"100"]),
        ("SSCAN s 0 COUNT 1", [b"0", [b"-3", b"9", b"10", b"100"]]),
        ("SUNION s t", [b"-3", b"2", b"9", b"10", b"100"]),
        ("SINTER s s", [b"-3", b"9", b"10", b"100"]),
        ("SDIFF s t", [b"-3", b"100"]),
        ("SRANDMEMBER s 4", [b"-3", b"9", b"10", b"100"]),
        ("SPOP s 9", [b"-3", b"9", b"10", b"100"]),
        ("SORT s BY nothing DESC LIMIT 1 2", [b"9", b"10"]),
        ("ZSCAN z 0 COUNT 1", [b"0", [b"b", b"1", b"c", b"2", b"a", b"3"]]),
        (
            "HSET h a 1 b 2 c 3 d 4; HSCAN h 0",
            [b"0", [b"a", b"1", b"b", b"2", b"c", b"3", b"d", b"4"]],
        ),
    ],
)
def test_a_small_collection_is_returned_in_redis_order_since_version_8(
    lines: str, reply: Any
) -> None:
    assert replies_to(SETUP, lines)[-1] == reply
    assert replies_to(SETUP, lines, machine=MACHINE_V7)[-1] != reply


def test_sort_store_without_weights_orders_by_bytes() -> None:
    """Redis orders by bytes here, even in a set of integers."""
    *_, stored = replies_to(SETUP, "SORT s BY nothing STORE l; LRANGE l 0 -1")

    assert stored == [b"-3", b"10", b"100", b"9"]


@pytest.mark.parametrize(
    "name, element, elements_max, compact, other",
    [
        ("SADD", "#", 512, b"intset", b"hashtable"),
        ("SADD", "0#", 128, b"listpack", b"hashtable"),
        ("HSET", "# v", 512, b"listpack", b"hashtable"),
        ("ZADD", "1 #", 128, b"listpack", b"skiplist"),
    ],
)
def test_a_collection_is_compact_up_to_redis_limit(
    name: str, element: str, elements_max: int, compact: bytes, other: bytes
) -> None:
    *first, last = (element.replace("#", str(number)) for number in range(elements_max + 1))
    queries = f"OBJECT ENCODING k; {name[0]}SCAN k 0"

    replies = replies_to(f"{name} k {' '.join(first)}", queries, f"{name} k {last}", queries)

    assert (replies[1], replies[2][0]) == (compact, b"0")
    assert (replies[4], replies[5][0] != b"0") == (other, True)


@pytest.mark.parametrize(
    "command, length, encoding",
    [
        ("SET k 1", 0, b"int"),
        ("SET k ", 44, b"embstr"),
        ("SET k ", 45, b"raw"),
        ("RPUSH k ", 8000, b"listpack"),
        ("RPUSH k ", 8200, b"quicklist"),
        ("SADD k ", 64, b"listpack"),
        ("SADD k ", 65, b"hashtable"),
        ("HSET k f ", 65, b"hashtable"),
        ("ZADD k 1 ", 1000, b"skiplist"),
        ("XADD k 1 f ", 1, b"stream"),
        ("SET other ", 1, None),
    ],
)
def test_object_encoding_depends_on_the_string_length(
    command: str, length: int, encoding: Any
) -> None:
    """The limits are Redis' defaults."""
    assert replies_to(command + "x" * length, "OBJECT ENCODING k")[-1] == encoding


def test_object_has_no_other_subcommand() -> None:
    assert replies_to("OBJECT FREQ k; OBJECT HELP") == [
        "ERR unknown subcommand 'FREQ'. Try OBJECT HELP.",
        [b"ENCODING key", b"HELP"],
    ]


def test_version_7_knows_none_of_the_new_commands() -> None:
    for name in bitmaps.COMMANDS | hyperloglogs.COMMANDS | geo.COMMANDS | object_encoding.COMMANDS:
        assert replies_to(f"{name} k", machine=MACHINE_V7) == [f"ERR unknown command '{name}'"]
