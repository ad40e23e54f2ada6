"""
Claims, which keep one process's cache from evicting another process's data.

A process that uses a database without ``cache_mib`` keeps a claim on it, and nothing is evicted
from a claimed database. A claim expires, because a lasting record could not tell a conflict from a
cache that has just been given its size.

A claim is a key in database 0, where a library's FLUSHDB does not reach it. It has the form of an
atomic function's reservation, a set with a suffix, which dicts and prefix reads already skip. The
set's only member names the process that renewed the claim last.
"""

import os
import socket
from collections.abc import Sequence
from typing import Any

from multipaxos.client.atomic.requests import DATABASE_CLAIM_KEYS
from multipaxos.configuration.address import ConfigError
from multipaxos.joining.proxy_connection import Pipeline

CLAIM_SECONDS = 600
"""A claim must outlast a restart of all the processes that renew it."""
RENEWAL_SECONDS = 30
NAME_LENGTH = 88
"""All claimants' names have this length, so that a renewal needs no space in a full cluster."""


class ClaimedError(ConfigError):
    """A cache's database is claimed. The message names the conflict and its cure."""


def claim_commands(database: int) -> list[tuple[str | int, ...]]:
    """Return a transaction's commands that claim *database* in the name of this process."""
    key = DATABASE_CLAIM_KEYS[database]
    claimant = f"process {os.getpid()} on {socket.gethostname()}"
    claimant = claimant[:NAME_LENGTH].ljust(NAME_LENGTH)
    return [("DEL", key), ("SADD", key, claimant), ("EXPIRE", key, CLAIM_SECONDS)]


def is_renewal_due(seconds_left: int) -> bool:
    """Return whether a claim with this reply to TTL is missing, or was not renewed recently."""
    return seconds_left <= CLAIM_SECONDS - RENEWAL_SECONDS


def claim(pipeline: Pipeline, database: int) -> None:
    """Claim *database*."""
    pipeline(("MULTI",), *claim_commands(database), ("EXEC",))


def renew_claim(pipeline: Pipeline, database: int) -> None:
    """Claim *database*, unless another process has just done so."""
    (seconds_left,) = pipeline(("TTL", DATABASE_CLAIM_KEYS[database]))
    if is_renewal_due(seconds_left):
        claim(pipeline, database)


def check_unclaimed(pipeline: Pipeline, database: int) -> None:
    """
    Select *database*, and raise ClaimedError if it is claimed.

    A claim that arrives later aborts the connection's next transaction.
    """
    key = DATABASE_CLAIM_KEYS[database]
    *_, claimants, _ = pipeline(
        ("UNWATCH",), ("SELECT", 0), ("WATCH", key), ("SMEMBERS", key), ("SELECT", database)
    )
    if claimants:
        raise ClaimedError(
            f"{claimants[0].decode(errors='replace').strip()} uses it without cache_mib, "
            "perhaps for sessions or tasks. "
            "Give the cache a database of its own, or pass cache_mib in every "
            f"process that uses it. Eviction begins about {CLAIM_SECONDS // 60} minutes after the "
            "last process without cache_mib has ended"
        )


def run_unless_claimed(pipeline: Pipeline, *commands: Sequence[str | bytes]) -> list[Any] | None:
    """Run *commands* atomically; return None if a claim has followed :func:`check_unclaimed`."""
    results: list[Any] | None = pipeline(("MULTI",), *commands, ("EXEC",))[-1]
    return results
