"""
Gives a client the servers' wall-clock time, in a way that tolerates one wrong clock.

Asking one server would not do: it may run on the client's own machine, and share its wrong clock.
"""

import json
from contextlib import suppress
from math import inf

from multipaxos.client.errors import ClientError, NotReachableError
from multipaxos.client.servers import Endpoint
from multipaxos.client.sessions.pool import SessionPool
from multipaxos.client.sessions.session import ClientSession
from multipaxos.client.wire import decode_optional_string, encode_resp

TIMEOUTS_SECONDS = (0.3, 2.0)
"""The timeout for each server, in the first round of queries and in the second."""
AGREEMENT_SECONDS = 0.2
"""Once two clocks are this close, no further server is asked."""
CACHE_SECONDS = 10.0
"""How long a measured offset between the local clock and the servers' clocks is reused."""


class ServersClock:
    """Reads the clocks of the servers of *pool*."""

    def __init__(self, pool: SessionPool) -> None:
        self._pool = pool
        self._offset = 0.0
        self._read_at = -inf

    async def read(self) -> float:
        """
        Return a Unix time that two servers' clocks have reached. If only one answers, use its time.

        Raises NotReachableError or ClosedError.
        """
        if self._pool.clock() > self._read_at + CACHE_SECONDS:
            session = self._pool.new_tracked_session()
            try:
                self._offset = await _measure_cluster_offset(session)
                self._read_at = self._pool.clock()
            finally:
                self._pool.close_session(session)
        return self._offset + self._pool.clock()


async def _measure_cluster_offset(session: ClientSession) -> float:
    """Return how far the second-latest clock is ahead of the clock of *session*."""
    if not session.servers.chain:
        # The program may have named only one server. Asking for the chain's id finds all members.
        session.servers.request_chain_discovery()
        await session.connect_any(deadline=session.clock() + sum(TIMEOUTS_SECONDS))
    offsets: dict[object, float] = {}
    two_largest: list[float] = []
    for timeout_seconds in TIMEOUTS_SECONDS:
        for server in session.servers.in_preferred_order():
            with suppress(ClientError):
                deadline = session.clock() + timeout_seconds
                offsets |= await _measure_server_offset(session, server, deadline)
            two_largest = sorted(offsets.values())[-2:]
            if len(two_largest) > 1 and two_largest[1] - two_largest[0] < AGREEMENT_SECONDS:
                break
        if len(two_largest) > 1:
            break
    if not two_largest:
        raise NotReachableError("no server has reported its time")
    return two_largest[0]


async def _measure_server_offset(
    session: ClientSession, server: Endpoint, deadline: float
) -> dict[object, float]:
    """Return the clock offset keyed by the server's id, because a server may have two addresses."""
    await session.ensure_connected(server, deadline=deadline)
    if identity := session.servers.expected_identity(server):
        name = identity.uid
    else:
        status = await session.round_trip(encode_resp("MULTIPAXOS", "STATUS"), deadline=deadline)
        name = json.loads(decode_optional_string(status) or "{}").get("uid")
    match await session.round_trip(encode_resp("TIME"), deadline=deadline):
        case [seconds, microseconds]:
            return {name: int(seconds) + int(microseconds) / 1e6 - session.clock()}
    return {}
