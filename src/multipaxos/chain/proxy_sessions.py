"""
Replicated client sessions that deduplicate the requests which proxies forward and retry.

Unlike ordinary sessions, they keep complete results, and other clients cannot evict them. A
session's next request releases its result, as in RIFL (Lee et al., SOSP 2015). A request whose
result cannot be kept has no effect. The refusal becomes its result, so retries have none either.

A result is *small* (always kept), *large* (charged against a shared budget) or *oversized* (larger
than the whole budget). One result at a time may be oversized, which is too large for a snapshot.
Each server that has applied its link keeps it in memory. The other servers know only its size,
which is all that later links depend on.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from multipaxos.chain.fast_dataclass import fast_dataclass
from multipaxos.machines.keyspace.entries import SECOND
from multipaxos.machines.state_machine import Failure, Result
from multipaxos.machines.texts.sizes import (
    REPLY_CHARACTERS_MAX,
    RESULT_TOO_LARGE,
    fits_message,
    json_size,
    result_characters,
)

PROXY_CLIENT_PREFIX = "/"
"""The prefix of a proxy's client ids. It is invalid in any other client's id."""
SESSIONS_MAX = 4096
SESSION_TTL_SECONDS = 300
"""A session is dropped this long after its last request, by the replicated clock."""
EVICTABLE_AFTER_SECONDS = 20
"""The age at which a large result may be evicted to free space: its proxy is probably dead."""
SMALL_RESULT_BYTES = 4096
"""A result of up to this size as JSON is always kept."""
LARGE_RESULTS_BYTES_MAX = 32 * 2**20
"""The limit on the total size of large results, because all sessions must fit one message."""
UNCHARGED = 0
"""The recorded size of a small result."""

NO_SPACE_FOR_RESULT = Failure(
    "REFUSED busy: the servers keep too many long replies; nothing was written"
)
TOO_LONG_TO_KEEP = Failure(
    f"REFUSED the reply would have more than {REPLY_CHARACTERS_MAX} characters; nothing was written"
)


@fast_dataclass
class ProxySession:
    """A session's newest request."""

    sequence: int
    link: int
    result: Result
    time: int
    """When the request was applied, in microseconds of the replicated clock."""
    size: int
    """What :func:`large_result_bytes` gave for the result."""

    @property
    def stored_result(self) -> Result:
        """The result as a snapshot stores it, on disk or in a message."""
        return RESULT_TOO_LARGE if _is_oversized(self.size) else self.result


def large_result_bytes(result: Result) -> int:
    """
    Return the bytes that *result* is charged against LARGE_RESULTS_BYTES_MAX.

    A small result is UNCHARGED. An oversized result gets an inexact size above that limit.
    """
    if isinstance(result, int):
        return UNCHARGED
    if result == RESULT_TOO_LARGE:  # It stands for a result that no reply could hold.
        return REPLY_CHARACTERS_MAX + 1
    if fits_message(result, SMALL_RESULT_BYTES):
        return UNCHARGED
    characters = result_characters(result)
    if _is_oversized(characters):
        return characters
    # Escapes may make the result oversized, but must not push it over the limit on characters.
    smallest_oversized = LARGE_RESULTS_BYTES_MAX + 1
    return min(json_size(result), smallest_oversized)


def _is_oversized(size: int) -> bool:
    return size > LARGE_RESULTS_BYTES_MAX


@dataclass(frozen=True, slots=True)
class ProxySessions:
    """The *sessions*, oldest first. Requests in links below *forgotten_before* may be missing."""

    sessions: Mapping[str, ProxySession]
    forgotten_before: int

    def free_bytes(self) -> int:
        """Return how much of LARGE_RESULTS_BYTES_MAX is free."""
        return _free_bytes(self.sessions)

    def with_request(
        self,
        client: str,
        sequence: int,
        result: Result,
        *,
        link: int,
        time: int,
        is_pipeline: bool = False,
    ) -> tuple["ProxySessions", Failure | None]:
        """Record a request. Also return the refusal that replaces its *result*, if any."""
        sessions = dict(self.sessions)
        forgotten_before = self.forgotten_before
        sessions.pop(client, None)
        # Drop the oldest sessions until there is a free place and no session has expired.
        for name, oldest in self.sessions.items():
            if len(sessions) < SESSIONS_MAX and time - oldest.time < SESSION_TTL_SECONDS * SECOND:
                break
            if sessions.pop(name, None):
                forgotten_before = oldest.link + 1
        size = large_result_bytes(result)
        refusal: Failure | None = None
        if size != UNCHARGED:
            refusal = _make_space(sessions, size, time=time, is_pipeline=is_pipeline)
            if refusal is not None:
                result = refusal
                size = UNCHARGED
        sessions[client] = ProxySession(
            sequence=sequence, link=link, result=result, time=time, size=size
        )
        return ProxySessions(sessions, forgotten_before), refusal


def _make_space(
    sessions: dict[str, ProxySession], size: int, *, time: int, is_pipeline: bool
) -> Failure | None:
    """Make space in *sessions* for a result of *size*, or return the refusal that replaces it."""
    # A proxy resends the commands of a refused pipeline one by one, so that snapshots can store
    # their results.
    size_max = LARGE_RESULTS_BYTES_MAX if is_pipeline else REPLY_CHARACTERS_MAX
    if size > size_max:
        return TOO_LONG_TO_KEEP
    if _has_space(sessions, size):
        return None
    for client, session in sessions.items():
        is_old = time - session.time >= EVICTABLE_AFTER_SECONDS * SECOND
        if is_old and session.size != UNCHARGED:
            sessions[client] = replace(session, result=RESULT_TOO_LARGE, size=UNCHARGED)
    return None if _has_space(sessions, size) else NO_SPACE_FOR_RESULT


def _has_space(sessions: Mapping[str, ProxySession], size: int) -> bool:
    if _is_oversized(size):
        return not any(_is_oversized(session.size) for session in sessions.values())
    return size <= _free_bytes(sessions)


def _free_bytes(sessions: Mapping[str, ProxySession]) -> int:
    used_bytes = sum(
        session.size
        for session in sessions.values()
        if session.size <= LARGE_RESULTS_BYTES_MAX  # An oversized result is outside the budget.
    )
    return LARGE_RESULTS_BYTES_MAX - used_bytes


NO_SESSIONS = ProxySessions(sessions={}, forgotten_before=0)
