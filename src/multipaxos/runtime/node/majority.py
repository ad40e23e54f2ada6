"""Detects whether a majority of the servers is responding."""

from collections.abc import Callable, Mapping
from math import inf

from composable_paxos import PeerID
from multipaxos.chain.replicated_value import BaseReplicatedValue

VAIN_LOOKS_MAX = 3
"""
A silent majority counts as missing after this many checks, *retransmit_seconds* apart.

The peers have then been asked that many times. We count checks rather than seconds, because a
paused server asks nobody.
"""

ASKING_SECONDS = 3.0
"""How long a server probes the other members before it concludes that it is alone."""
ASKED_LATELY_SECONDS = 10.0
"""A probe that started longer ago than this is stale."""

STILL_ASKING = "it asks the other members first"
"""The start of the refusal from a server that does not yet know whether it is alone."""


class CannotGoOnError(Exception):
    """The server refuses to continue alone; the message says why."""


class Majority:
    """
    Detects that too few servers respond for anything to be decided.

    Silence alone proves nothing, because an idle cluster is silent too. But a server with pending
    work keeps retransmitting. The majority is missing if it does so, hears from too few peers, and
    sees no link decided and no lease renewed. A monitored server must find out even without client
    requests, so it probes its peers (*ask_around*) whenever they are silent.

    State: the *progress* and time of the last successful check; the number of failed checks since,
    and whether the peers were probed; whether a majority has been seen since the start; and when
    :meth:`check_gone` started waiting for replies.
    """

    def __init__(
        self,
        replica: BaseReplicatedValue,
        last_heard: Mapping[PeerID, float],
        seconds: Callable[[], float],
        *,
        ask_around: Callable[[], None] | None = None,
    ) -> None:
        """Monitor *replica*; *last_heard* has each peer's last contact, on the clock *seconds*."""
        self._replica = replica
        self._last_heard = last_heard
        self._seconds = seconds
        self.ask_around = ask_around
        self._was_seen = False
        self._progress = replica.instance, replica.renewed_at
        self._since = seconds()
        self._failed_checks = 0
        self._has_asked_around = False
        self._asked_at = -inf

    @property
    def is_missing(self) -> bool:
        """Whether nothing can be decided now, as far as this server knows."""
        if self._failed_checks >= VAIN_LOOKS_MAX and self._is_responding():
            self._reset()
        return self._failed_checks >= VAIN_LOOKS_MAX

    def waits_for(self) -> tuple[PeerID, ...]:
        """Return the silent peers if a majority is missing or not yet seen, otherwise none."""
        if not self._was_seen and self._is_responding():
            self._reset()
        if self._was_seen and not self.is_missing:
            return ()
        heard = self._heard()
        return tuple(uid for uid in self._replica.peers if uid not in heard)

    def look(self) -> bool:
        """Run one check; return True if this is the one that finds the majority missing."""
        if self._is_responding():
            self._reset()
            return False
        was_asked = self._has_asked_around or self._has_pending_work()
        if self.ask_around is not None:
            self.ask_around()
            self._has_asked_around = True
        self._failed_checks += was_asked
        return was_asked and self._failed_checks == VAIN_LOOKS_MAX

    def check_gone(self) -> None:
        """Raise CannotGoOnError if enough members respond, or they have not had time to."""
        replica = self._replica
        now = self._seconds()
        if now - self._asked_at > ASKED_LATELY_SECONDS:
            self._asked_at = now
        there = [
            uid
            for uid in replica.voters
            if link_at(replica, uid) is not None
            and (uid == replica.uid or self._last_heard.get(uid, -inf) > self._asked_at)
        ]
        if replica.quorums.can_decide(there):
            # Start afresh next time: they may be gone by then.
            self._asked_at = -inf
            raise CannotGoOnError(
                f"{', '.join(sorted(there))} answer, which is enough of "
                f"{', '.join(sorted(replica.voters))} to continue without loss"
            )
        if now - self._asked_at < ASKING_SECONDS:
            raise CannotGoOnError(f"{STILL_ASKING}: ask again in {ASKING_SECONDS:g} seconds")

    def _is_responding(self) -> bool:
        replica = self._replica
        return (
            (self.ask_around is None and not self._has_pending_work())
            or (replica.instance, replica.renewed_at) != self._progress
            or replica.quorums.can_decide([replica.uid, *self._heard()])
        )

    def _has_pending_work(self) -> bool:
        replica = self._replica
        return replica.memoryless or bool(replica.queue) or replica.paxos.wish is not None

    def _heard(self) -> list[PeerID]:
        return [uid for uid, at in self._last_heard.items() if at > self._since]

    def _reset(self) -> None:
        self._was_seen = True
        self._progress = self._replica.instance, self._replica.renewed_at
        self._since = self._seconds()
        self._failed_checks = 0
        self._has_asked_around = False


def link_at(replica: BaseReplicatedValue, uid: PeerID) -> int | None:
    """Return the last known link in progress at member *uid*, or None."""
    if uid == replica.uid:
        return replica.instance if replica.is_member else None
    charter, at = replica.snapshot.charter, replica.whereabouts.get(uid)
    is_known = charter is not None and at is not None and charter.names(uid, at.birth)
    return at.may_have_voted_on if is_known and at is not None else None
