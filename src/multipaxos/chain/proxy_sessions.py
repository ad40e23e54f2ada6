"""
Replicated client sessions that deduplicate the requests which proxies forward and retry.

Unlike ordinary sessions, they keep complete results, and other clients cannot evict them. A
session's next request releases its result, as in RIFL (Lee et al., SOSP 2015). A request whose
result cannot be kept has no effect. The refusal becomes its result, so retries have none either.

One result at a time may be too large for a snapshot. Each server that has applied its link keeps it
in memory. The other servers know only its size, which is all that later links depend on.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from multipaxos.chain.fast_dataclass import fast_dataclass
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

NO_SPACE_FOR_RESULT = Failure(
    "REFUSED busy: the servers keep too many long replies; nothing was written"
)
TOO_LONG_TO_KEEP = Failure(
    f"REFUSED the reply would have more than {REPLY_CHARACTERS_MAX} characters; nothing was written"
)


@fast_dataclass
class ProxySession:
    """A session's newest request. *time* is in microseconds; *size* is ``large_result_bytes``."""

    sequence: int
    link: int
    result: Result
    time: int
    size: int

    @property
    def stored_result(self) -> Result:
        """The result as a snapshot stores it, on disk or in a message."""
        return self.result if self.size <= LARGE_RESULTS_BYTES_MAX else RESULT_TOO_LARGE


def large_result_bytes(result: Result) -> int:
    """
    Return the bytes that *result* is charged against LARGE_RESULTS_BYTES_MAX.

    If its characters alone exceed that limit, return their number instead.
    """
    if isinstance(result, int):
        return 0
    if result == RESULT_TOO_LARGE:
        return REPLY_CHARACTERS_MAX + 1
    if fits_message(result, SMALL_RESULT_BYTES):
        return 0
    characters = result_characters(result)
    if characters > LARGE_RESULTS_BYTES_MAX:
        return characters
    return min(json_size(result), LARGE_RESULTS_BYTES_MAX + 1)


@dataclass(frozen=True, slots=True)
class ProxySessions:
    """The *sessions*, oldest first. Requests in links below *forgotten_before* may be missing."""

    sessions: Mapping[str, ProxySession]
    forgotten_before: int

    def free_bytes(self) -> int:
        """Return how much of LARGE_RESULTS_BYTES_MAX is free."""
        used_bytes = sum(
            session.size
            for session in self.sessions.values()
            if session.size <= LARGE_RESULTS_BYTES_MAX
        )
        return LARGE_RESULTS_BYTES_MAX - used_bytes

    def _has_space(self, size: int) -> bool:
        if size <= LARGE_RESULTS_BYTES_MAX:
            return size <= self.free_bytes()
        return all(session.size <= LARGE_RESULTS_BYTES_MAX for session in self.sessions.values())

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
        for name, oldest in self.sessions.items():
            if len(sessions) < SESSIONS_MAX and time - oldest.time < SESSION_TTL_SECONDS * 10**6:
                break
            if sessions.pop(name, None):
                forgotten_before = oldest.link + 1
        updated = ProxySessions(sessions, forgotten_before)
        size = large_result_bytes(result)
        refusal: Failure | None = None
        # A proxy resends the commands of a refused pipeline one by one, so that snapshots can
        # store their results.
        size_max = LARGE_RESULTS_BYTES_MAX if is_pipeline else REPLY_CHARACTERS_MAX
        if size > size_max:
            size = 0
            refusal = TOO_LONG_TO_KEEP
        elif size and not updated._has_space(size):
            for name, session in sessions.items():
                if session.size and time - session.time >= EVICTABLE_AFTER_SECONDS * 10**6:
                    sessions[name] = replace(session, result=RESULT_TOO_LARGE, size=0)
            if not updated._has_space(size):
                size = 0
                refusal = NO_SPACE_FOR_RESULT
        sessions[client] = ProxySession(
            sequence=sequence, link=link, result=refusal or result, time=time, size=size
        )
        return updated, refusal


NO_SESSIONS = ProxySessions({}, 0)
