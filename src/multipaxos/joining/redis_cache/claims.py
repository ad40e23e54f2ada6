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
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from math import inf
from typing import Any, Protocol

import hiredis

from multipaxos.client.errors import ClientError
from multipaxos.configuration.address import ConfigError
from multipaxos.joining.redis_cache.proxy_connection import Pipeline
from multipaxos.objects.atomic.requests import DATABASE_CLAIM_KEYS
from multipaxos.system.clock import boot_seconds
from multipaxos.system.fork_safe_log import log
from multipaxos.system.log_once import LogOnce
from multipaxos.system.threads import gevent_safe_sleep_function, start_daemon

CLAIM_SECONDS = 600
"""A claim must outlast a restart of all the processes that renew it."""
RENEWAL_SECONDS = 30
RETRY_SECONDS = 0.5
NAME_LENGTH = 88
"""All claimants' names have this length, so that a renewal needs no space in a full cluster."""

_NO_GUARD = nullcontext()


class ClaimedError(ConfigError):
    """A cache's database is claimed. The message names the conflict and its cure."""


class ClaimClient(Protocol):
    """A way to database 0: a store, or the replica's proxy."""

    def call(self, *command: Any) -> Any:
        """Return the result of *command*."""

    def transaction(self, watched: Mapping[Any, None], /, *commands: Any) -> object:
        """Run *commands* atomically. Nothing is *watched*."""


class DatabaseClaim:
    """The claim of one process on *database*."""

    def __init__(self, database: int) -> None:
        self._database = database
        self._renewed_at = -inf
        """A forked child inherits this time, so a fork for each job costs no request."""
        self._refusals = LogOnce()

    @property
    def has_arrived(self) -> bool:
        """Whether the cluster has ever acknowledged the claim."""
        return self._renewed_at > -inf

    def renew(self, client: ClaimClient) -> None:
        """Claim the database, unless another process has just done so."""
        key = DATABASE_CLAIM_KEYS[self._database]
        # At first, read nothing, because a short program may exit after its first write.
        if not self.has_arrived or client.call("TTL", key) <= CLAIM_SECONDS - RENEWAL_SECONDS:
            claimant = f"process {os.getpid()} on {socket.gethostname()}"
            claimant = claimant[:NAME_LENGTH].ljust(NAME_LENGTH)
            commands = ("DEL", key), ("SADD", key, claimant), ("EXPIRE", key, CLAIM_SECONDS)
            client.transaction({}, *commands)
        self._renewed_at = boot_seconds()

    def keep(
        self,
        client: ClaimClient,
        *,
        is_needed: Callable[[], bool],
        guard: AbstractContextManager[None] = _NO_GUARD,
    ) -> None:
        """Start a thread that renews the claim, within *guard*, for as long as it *is_needed*."""
        sleep = gevent_safe_sleep_function()

        def keep_renewing() -> None:
            while is_needed():
                if self._seconds_until_renewal() <= 0:
                    try:
                        with guard:
                            self.renew(client)
                    except (ClientError, OSError, hiredis.HiredisError) as error:
                        self._warn_if_refused(error)
                sleep(max(RETRY_SECONDS, self._seconds_until_renewal()))

        with suppress(RuntimeError):  # Python is exiting.
            start_daemon(keep_renewing)

    def _seconds_until_renewal(self) -> float:
        return self._renewed_at + RENEWAL_SECONDS - boot_seconds()

    def _warn_if_refused(self, error: Exception) -> None:
        """Warn of a full cluster. The supervisor and the proxy report an outage."""
        if any(code in str(error) for code in ("OOM", "REFUSED")) and self._refusals.is_due():
            log.warning("database %d is not yet protected from eviction: %s", self._database, error)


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
