"""Redis' HyperLogLog commands. The expected replies, strings and checksums come from Redis 7.2."""

from random import Random
from typing import Any
from zlib import crc32

import pytest
from tests.commands.command_lines import replies_to

from multipaxos.instruments.simulation.workloads.redis.command_generator import RawCommand
from multipaxos.machines.collections.hyperloglog import (
    EMPTY,
    RANK_MAX,
    REGISTERS,
    HyperLogLog,
    estimate,
    is_dense,
    union,
)
from multipaxos.machines.keyspace.entries import INTEGER_MAX

SETUP = "PFADD h a b c; PFADD other c d; SET text x; RPUSH list x"


def pfadd_command(key: bytes, numbers: range) -> RawCommand:
    return b"PFADD", key, *(b"%d" % number for number in numbers)


@pytest.mark.parametrize(
    "lines, reply",
    [
        (
            "GET h",
            b"HYLL\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x80`\xf3\x80P\xb1\x84K\xfb\x80BZ",
        ),
        ("PFADD h a", 0),
        ("PFADD h", 0),
        ("PFADD new", 1),
        (
            "PFADD h an-element-of-three-words; GET h",
            b"HYLL\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x80V7\x88J\xba\x80P\xb1\x84K\xfb\x80BZ",
        ),
        ("PFCOUNT h", 3),
        ("PFCOUNT missing", 0),
        ("PFCOUNT h other missing h", 4),
        ("PFMERGE h other; PFCOUNT h", 4),
        (
            "PFMERGE new missing; GET new",
            b"HYLL\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x80\x7f\xff",
        ),
        ("PEXPIRE h 5000000; PFADD h z; PFMERGE h other; PERSIST h", 1),
        ("SETRANGE h 8 *\x00\x00\x00\x00\x00\x00\x00; PFCOUNT h", 42),
        ("SETRANGE h 8 *\x00\x00\x00\x00\x00\x00\x00; PFADD h d; PFCOUNT h", 4),
        ("PFADD text a", "WRONGTYPE Key is not a valid HyperLogLog string value."),
        ("PFCOUNT h list", "WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("SETRANGE h 4 \x00; PFCOUNT h", "WRONGTYPE Key is not a valid HyperLogLog string value."),
        ("APPEND h x; PFCOUNT h", "INVALIDOBJ Corrupted HLL object detected"),
        ("SETRANGE h 40000 x; PFMERGE other h", "INVALIDOBJ Corrupted HLL object detected"),
    ],
)
def test_a_command_on_a_hyperloglog_replies_as_in_redis(lines: str, reply: Any) -> None:
    assert replies_to(SETUP, lines)[-1] == reply


@pytest.mark.parametrize(
    "elements, length, checksum, count",
    [
        (0, 18, 514584220, 0),
        (1, 21, 3061424406, 1),
        (100, 287, 1309079693, 100),
        (1500, 2766, 1526712986, 1512),
        (1800, 12304, 1859540819, 1805),
        (15000, 12304, 2764440614, 14946),
    ],
)
def test_the_stored_bytes_match_redis(
    elements: int, length: int, checksum: int, count: int
) -> None:
    _, string, estimated = replies_to(pfadd_command(b"h", range(elements)), "GET h; PFCOUNT h")

    assert (len(string), crc32(string), estimated) == (length, checksum, count)


@pytest.mark.parametrize(
    "elements, checksum", [(500, 3678161500), (1500, 1941759224), (3000, 1009488753)]
)
def test_the_bytes_after_pfmerge_match_redis(elements: int, checksum: int) -> None:
    """The result may stay sparse, become dense on the way, or have a dense source."""
    adds = pfadd_command(b"a", range(elements)), pfadd_command(b"b", range(-600, 9))

    assert crc32(replies_to(*adds, "PFMERGE b a; GET b")[-1]) == checksum


def test_a_rank_that_no_opcode_holds_makes_the_string_dense() -> None:
    """Only one element in four billion has such a rank."""
    hyperloglog = HyperLogLog(EMPTY)

    hyperloglog.update_register(0, 32)
    was_dense = is_dense(hyperloglog.to_bytes())
    hyperloglog.update_register(REGISTERS - 1, 33)

    assert (was_dense, is_dense(hyperloglog.to_bytes())) == (False, True)
    expected_registers = bytes([32, *[0] * (REGISTERS - 2), 33])
    assert HyperLogLog(hyperloglog.to_bytes()).registers() == expected_registers


def test_full_registers_are_estimated_too() -> None:
    """If all registers are full, the formula gives an infinite estimate."""
    assert estimate(bytes([RANK_MAX] * 384 + [40] * 16000)) == 13306409494006814
    assert estimate(bytes([RANK_MAX] * REGISTERS)) == INTEGER_MAX


def test_a_union_has_the_higher_rank_of_each_register() -> None:
    first, second = (bytes(Random(seed).choices(range(64), k=REGISTERS)) for seed in (1, 2))

    assert union(first, second) == bytes(map(max, first, second))


def test_one_command_adds_tens_of_thousands_of_elements() -> None:
    added, count = replies_to(pfadd_command(b"h", range(30_000)), "PFCOUNT h")

    assert (added, count) == (1, pytest.approx(30_000, rel=0.02))


@pytest.mark.slow
def test_a_year_of_daily_keys_is_counted_together() -> None:
    """The keys are sparse, because sparse keys cost the most to merge."""
    days = [f"day{number}" for number in range(365)]
    copies = "; ".join(f"COPY h {day}" for day in days)

    *_, day_count, year = replies_to(
        pfadd_command(b"h", range(1000)), copies, f"PFCOUNT h; PFCOUNT {' '.join(days)}"
    )

    assert year == day_count
