"""
Decides whether a replica's server invites the replica's stores (:mod:`..invitation`).

Where two votes decide, a follower learns its own client's write after one round trip to the master.
A store that sends its write to the master waits for two.
"""

from collections.abc import Callable
from math import inf

from multipaxos.chain.effects import Timer
from multipaxos.runtime.driver import SLOW_SAVE_SECONDS
from multipaxos.runtime.server import Server
from multipaxos.speed.brevity import VOTES_SEEN_BY_FOLLOWER
from multipaxos.strategies.sync import Synchronization

RENEWAL_SECONDS = 0.1
VALID_SECONDS = 0.3
"""How long an invitation lasts. It outlives a hiccup, and bounds the wait for a frozen server."""
PROBATION_SECONDS = 2.0
"""After a lapse, the server must keep up for this long. Each move costs a store its connections."""


class Inviter:
    """Calls *renew* with the invitation's new end, for as long as *server* keeps up."""

    def __init__(self, server: Server, renew: Callable[[float], None]) -> None:
        self._server = server
        self._renew = renew
        self._kept_up_at = -inf
        self._probation_ends_at = inf

    def poll(self) -> None:
        """Renew the invitation if the server has earned that, and schedule the next poll."""
        server = self._server
        if server.driver.halted:
            return
        server.reactor.callLater(RENEWAL_SECONDS, self.poll)
        if not (self._learns_first() and self._hears_master() and self._is_quick()):
            return
        now = server.clock.seconds()
        if now > self._kept_up_at + VALID_SECONDS:
            self._probation_ends_at = now + PROBATION_SECONDS
        self._kept_up_at = now
        if now >= self._probation_ends_at:
            self._renew(now + VALID_SECONDS)

    def _learns_first(self) -> bool:
        replica = self._server.replica
        return replica.is_member and replica.quorums.accept_size == VOTES_SEEN_BY_FOLLOWER

    def _hears_master(self) -> bool:
        """Return whether another server holds the lease, and answers this one."""
        server = self._server
        return (
            server.driver.seconds_left(Timer.FOREIGN_LEASE) > 0
            and server.replica.master not in server.connectivity.unresponsive_peers()
        )

    def _is_quick(self) -> bool:
        """Return whether the server neither lags nor saves slowly."""
        server = self._server
        replica = server.replica
        is_catching_up = isinstance(replica, Synchronization) and replica.is_catch_up_pending
        # A slow link delays all servers alike.
        lags = (is_catching_up or server.connectivity.is_behind()) and not replica.is_applying
        return not lags and server.requests.throttle.save_seconds < SLOW_SAVE_SECONDS
