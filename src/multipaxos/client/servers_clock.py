"""
The time of day according to the servers, such that one wrong clock does not matter.

Asking one server would not do: it may run on the client's own machine, and share its wrong clock.
"""

import json
from contextlib import suppress
from math import inf

from multipaxos.client.errors import ClientError, NotReachableError
from multipaxos.client.pool import Pool
from multipaxos.client.servers import Endpoint
from multipaxos.client.session import ClientSession
from multipaxos.client.wire import pack, text_or_none

PATIENCES = (0.3, 2.0)
"""The seconds for each server, in the first round and in the second."""
AGREEMENT_SECONDS = 0.2
"""Once two clocks are this close, no further server is asked."""
FRESH_SECONDS = 10.0
"""For this long, the client counts on from the servers' last answers."""


class ServersClock:
    """Reads the clocks of the servers of *pool*."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._offset, self._read_at = 0.0, -inf

    async def read(self) -> float:
        """
        Return the seconds since 1970 that two servers have reached, unless only one answers.

        Raises NotReachableError or ClosedError.
        """
        if self._pool.seconds() > self._read_at + FRESH_SECONDS:
            session = self._pool.make()
            try:
                self._offset, self._read_at = await _offset(session), self._pool.seconds()
            finally:
                self._pool.drop(session)
        return self._offset + self._pool.seconds()


async def _offset(session: ClientSession) -> float:
    """Return how far the second-latest clock is ahead of the clock of *session*."""
    if not session.servers.chain:  # The program may have named only one of the servers.
        session.servers.learn_chain_soon()
        await session.meet(deadline=session.seconds() + sum(PATIENCES))
    offsets: dict[object, float] = {}
    latest: list[float] = []
    for patience in PATIENCES:
        for server in session.servers.from_preferred():
            with suppress(ClientError):
                offsets |= await _ask(session, server, session.seconds() + patience)
            latest = sorted(offsets.values())[-2:]
            if len(latest) > 1 and latest[1] - latest[0] < AGREEMENT_SECONDS:
                break
        if len(latest) > 1:
            break
    if not latest:
        raise NotReachableError("no server has told its time")
    return latest[0]


async def _ask(session: ClientSession, server: Endpoint, deadline: float) -> dict[object, float]:
    """Return the server's offset under its name, because a server may have two addresses."""
    await session.attend(server, deadline=deadline)
    if identity := session.servers.identity_of(server):
        name = identity.uid
    else:
        status = await session.ask(pack("MULTIPAXOS", "STATUS"), deadline=deadline)
        name = json.loads(text_or_none(status) or "{}").get("uid")
    match await session.ask(pack("TIME"), deadline=deadline):
        case [seconds, microseconds]:
            return {name: int(seconds) + int(microseconds) / 1e6 - session.seconds()}
    return {}
