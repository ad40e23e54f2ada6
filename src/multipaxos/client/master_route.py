"""Finds the master among a client's addresses. Requests that go there need not be forwarded."""

from collections.abc import Sequence
from math import inf

from multipaxos.client.member_list import MemberList
from multipaxos.client.servers import Endpoint

MOVE_SECONDS_MAX = 0.5
"""The most time that a call spends on connecting to the master, when any server would do."""
MOVE_SHARE_MAX = 0.25
"""The same as a share of the call's time."""
BACKOFF_SECONDS, BACKOFF_SECONDS_MAX = 5.0, 300.0
"""For how long an address that has failed is left alone. The time doubles with each failure."""


class MasterRoute:
    """Which of the *given* addresses to use. It is only a hint, so threads need no lock."""

    def __init__(self, given: Sequence[Endpoint]) -> None:
        self.target: Endpoint | None = None
        """The master's address, or one that may turn out to be; None to stay at any server."""
        self.was_used = False
        """Whether any session has left its server for the target."""
        self._given = given
        self._met: dict[Endpoint, str] = {}
        """The server that has last answered at each address."""
        self._backoffs: dict[Endpoint, tuple[float, float]] = {}
        """Until when each address is left alone, and how long its next backoff would be."""

    def hear(self, server: Endpoint, told: MemberList, now: float) -> None:
        """Choose the target by what *server* has *told* of the members."""
        self._met[server] = told.uid
        self._backoffs.pop(server, None)
        uids = {address: who.uid for address, who in told.endpoints().items()} | self._met
        masters = [one for one in self._given if uids.get(one) == told.master]
        # The program may know the master by another name than the servers do.
        candidates = masters or [one for one in self._given if one not in uids]
        usable = (one for one in candidates if self._backoffs.get(one, (-inf,))[0] <= now)
        self.target = next(usable, None) if told.master else None

    def failed(self, server: Endpoint, now: float) -> None:
        """Back off from *server*, if it is the target."""
        if server == self.target:
            _, seconds = self._backoffs.get(server, (now, BACKOFF_SECONDS))
            self._backoffs[server] = now + seconds, min(2 * seconds, BACKOFF_SECONDS_MAX)
            self.target = None
