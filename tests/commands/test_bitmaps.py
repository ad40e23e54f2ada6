"""Tests the Redis bitmap commands. The expected replies are those of Redis 7.2."""

from typing import Any

import pytest
from harness.virtual.request_paths import SimulatedStore
from tests.commands.command_lines import replies_to

SETUP = "SET a \xff\xf0\x00; SET b \x0f; RPUSH list x"


@pytest.mark.parametrize(
    "lines, reply",
    [
        ("GETBIT a 11", 1),
        ("GETBIT a 12", 0),
        ("GETBIT a 4294967295", 0),
        ("GETBIT a 4294967296", "ERR bit offset is not an integer or out of range"),
        ("GETBIT list 0", "WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("SETBIT a 0 0", 1),
        ("SETBIT a 0 2", "ERR bit is not an integer or out of range"),
        ("SETBIT new 9 1; GET new", b"\x00@"),
        ("SETBIT b 23 0; GET b", b"\x0f\x00\x00"),
        ("PEXPIRE b 5000000; SETBIT b 0 1; PERSIST b", 1),
        ("BITCOUNT a", 12),
        ("BITCOUNT a 1 -1", 4),
        ("BITCOUNT a 5 -14 BIT", 6),
        ("BITCOUNT a -8 -9", 0),
        ("BITCOUNT a -9 -8", 8),
        ("BITCOUNT a 0", "ERR syntax error"),
        ("BITCOUNT missing", 0),
        ("BITPOS a 0", 12),
        ("BITPOS a 1 2", -1),
        ("BITPOS a 1 3 -1 BIT", 3),
        ("BITPOS a 0 0 0", -1),
        ("BITPOS a 0 9", -1),
        ("BITPOS a 2", "ERR The bit argument must be 1 or 0."),
        ("SET full \xff; BITPOS full 0", 8),
        ("BITPOS missing 0", 0),
        ("BITPOS missing 1", -1),
        ("BITOP AND c a b; GET c", b"\x0f\x00\x00"),
        ("BITOP OR list b missing a; GET list", b"\xff\xf0\x00"),
        ("BITOP XOR a a b; GET a", b"\xf0\xf0\x00"),
        ("BITOP NOT c a; GET c", b"\x00\x0f\xff"),
        ("BITOP NOT c a b", "ERR BITOP NOT must be called with a single source key."),
        ("BITOP OR c a list", "WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("BITOP OR a missing; EXISTS a", 0),
        ("PEXPIRE b 5000000; BITOP NOT b b; TTL b", -1),
    ],
)
def test_a_command_on_bits_replies_as_in_redis(lines: str, reply: Any) -> None:
    assert replies_to(SETUP, lines)[-1] == reply


def test_setbit_respects_the_value_size_limit() -> None:
    store = SimulatedStore(value_bytes_max=5000)

    fits, beyond, far = store.send(
        [(b"SETBIT", b"k", b"%d" % offset, b"1") for offset in (8 * 4999, 8 * 5000, 2**32 - 1)]
    )

    assert (fits, len(store.values[b"k"])) == (0, 5000)
    assert beyond == far == "ERR string exceeds maximum allowed size (limits.value_bytes_max)"


@pytest.mark.parametrize(
    "line, is_write",
    [
        ("SETBIT k 0 1", False),
        ("SETBIT k 1 1", True),
        ("SETBIT k 8 0", True),
        ("BITFIELD k SET u1 0 1", False),
        ("BITOP OR k k", True),
    ],
)
def test_watch_notices_what_redis_counts_as_a_write(line: str, is_write: bool) -> None:
    """Setting a bit to its current value is not a write, unless the string grows."""
    store = SimulatedStore()
    store.send([(b"SETBIT", b"k", b"0", b"1"), (b"WATCH", b"k"), (*line.encode().split(),)])

    *_, exec_reply = store.send([(b"MULTI",), (b"DEL", b"k"), (b"EXEC",)])

    assert exec_reply == (None if is_write else [1])
