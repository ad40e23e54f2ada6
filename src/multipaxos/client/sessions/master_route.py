"""
Chooses the server to which a client sends its commands.

That is the master, because requests that go there need not be forwarded. But a store of ``join``
uses the server on its own host for as long as that server invites it.
"""

from collections.abc import Callable, Sequence
from math import inf

from multipaxos.client.member_list import MemberList
from multipaxos.client.servers import Endpoint

MASTER_CONNECT_SECONDS_MAX = 0.5
"""The most time that a call spends on connecting to the master, when any server would do."""
MASTER_CONNECT_FRACTION_MAX = 0.25
"""The largest fraction of its remaining time that a call spends on connecting to the master."""
BACKOFF_SECONDS = 5.0
"""How long an address is avoided after its first failure. The time doubles with each failure."""
BACKOFF_SECONDS_MAX = 300.0


class MasterRoute:
    """Tracks which of *endpoints* is the master. This is only a hint, so threads need no lock."""

    def __init__(self, endpoints: Sequence[Endpoint]) -> None:
        self.inviting_server: Callable[[], Endpoint | None] = lambda: None
        """Returns the server on the client's own host while that invites it. ``join`` sets this."""
        self.target: Endpoint | None = None
        """The master's known or possible address; None if connections should not move."""
        self.was_used = False
        """Whether any of the client's connections has left its server for the target."""
        self._endpoints = endpoints
        self._uid_by_endpoint: dict[Endpoint, str] = {}
        """The id of the server that last answered at each address."""
        self._backoffs: dict[Endpoint, tuple[float, float]] = {}
        """Until when each address is avoided, and how long its next backoff would be."""
        self._own_server_retry_at = -inf

    def own_server(self, now: float) -> Endpoint | None:
        """Return the inviting server, unless it has just failed a request."""
        server = self.inviting_server()
        return server if server in self._endpoints and now >= self._own_server_retry_at else None

    def update_target(self, server: Endpoint, member_list: MemberList, now: float) -> None:
        """Choose the target from the *member_list* that *server* has just reported."""
        self._uid_by_endpoint[server] = member_list.uid
        self._backoffs.pop(server, None)
        uids = {address: identity.uid for address, identity in member_list.endpoints().items()}
        uids |= self._uid_by_endpoint
        masters = [
            endpoint for endpoint in self._endpoints if uids.get(endpoint) == member_list.master
        ]
        # The application may know the master by another host name than the servers do.
        candidates = masters or [endpoint for endpoint in self._endpoints if endpoint not in uids]
        usable = (endpoint for endpoint in candidates if self._is_backoff_over(endpoint, now))
        self.target = next(usable, None) if member_list.master else None

    def _is_backoff_over(self, endpoint: Endpoint, now: float) -> bool:
        retry_at, _ = self._backoffs.get(endpoint, (-inf, BACKOFF_SECONDS))
        return retry_at <= now

    def record_failure(self, server: Endpoint, now: float) -> None:
        """Back off from *server*, if it is the target or the inviting server."""
        if server == self.inviting_server():
            self._own_server_retry_at = now + BACKOFF_SECONDS
        if server == self.target:
            _, seconds = self._backoffs.get(server, (now, BACKOFF_SECONDS))
            self._backoffs[server] = now + seconds, min(2 * seconds, BACKOFF_SECONDS_MAX)
            self.target = None
