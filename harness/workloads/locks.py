"""
Command sequences that put locks into states that random commands would seldom reach.

They use this server's extensions to Redis. ``LOCK``, ``UNLOCK``, ``ACQUIRE`` and ``RELEASE`` begin
with three keys: the lock, its wait queue, and the caller's queue entry. ``TIE`` attaches a key to a
lease key, so that both expire together.
"""

from multipaxos.instruments.simulation.workloads.redis.command_generator import (
    FREE_LOCK_VALUE,
    HELD_LOCK_VALUE,
    RawCommand,
)

LOCK_SETUPS: list[list[RawCommand]] = [
    [(b"SET", b"a", FREE_LOCK_VALUE), (b"LOCK", b"a", b"q", b"q/x:1", HELD_LOCK_VALUE, b"9000")],
    [
        (b"SET", b"a", HELD_LOCK_VALUE, b"PX", b"5000"),
        (b"LOCK", b"a", b"q", b"q/y:2", b"1", b"9000"),
        (b"UNLOCK", b"a", b"q", b"q/x:1", HELD_LOCK_VALUE, FREE_LOCK_VALUE),
    ],
    [
        (b"ACQUIRE", b"a", b"q", b"q/x:1", HELD_LOCK_VALUE, b"5000"),
        (b"ACQUIRE", b"a", b"q", b"q/y:2", b"1", b"9000"),
        (b"RELEASE", b"a", b"q", b"q/x:1", HELD_LOCK_VALUE),
        (b"CLAIM", b"b", b"a", HELD_LOCK_VALUE, b"3000"),
    ],
    [
        (b"SET", b"b", b"1", b"PX", b"3000"),
        (b"SET", b"a#readers/r", HELD_LOCK_VALUE),
        (b"TIE", b"a#readers/r", b"b", HELD_LOCK_VALUE),
    ],
]
