"""Notices peers that go and return, and whether a majority of the servers is responding."""

from collections import Counter
from collections.abc import Callable, Mapping
from math import inf

from composable_paxos import PeerID
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.runtime.node.operator_log import OperatorLog

VAIN_LOOKS_MAX = 3
"""
A silent majority counts as missing after this many checks, *retransmit_seconds* apart.

The peers have then been asked that many times. We count checks rather than seconds, because a
paused server asks nobody.
"""
QUIET_LOOKS = 2
"""While a majority responds, a peer is asked once it has been silent for this many checks."""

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
    Asks silent peers, because in an idle cluster a live peer is as silent as a dead one.

    A peer is gone once it has left VAIN_LOOKS_MAX questions unanswered. The majority is missing if
    too few answer for as long, no link is decided, and no lease is renewed.

    State: each peer's number of *silent looks*, and the time of the last look; the peers that were
    logged as *gone*; the *progress* and time of the last successful check; the number of failed
    checks since, and whether the peers were asked; whether a majority has been seen since the
    start; and when :meth:`check_gone` started waiting for replies.
    """

    def __init__(
        self,
        replica: BaseReplicatedValue,
        last_heard: Mapping[PeerID, float],
        seconds: Callable[[], float],
        *,
        ask: Callable[[PeerID], None],
        log: OperatorLog,
    ) -> None:
        """Monitor *replica*; *last_heard* has each peer's last contact, on the clock *seconds*."""
        self._replica = replica
        self._last_heard = last_heard
        self._seconds = seconds
        self._ask = ask
        self._log = log
        self._silent_looks: Counter[PeerID] = Counter()
        self._gone: set[PeerID] = set()
        self._was_seen = self._has_asked_around = False
        self._progress = replica.instance, replica.renewed_at
        self._since = self._looked_at = seconds()
        self._failed_checks = 0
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
        is_responding = self._is_responding()
        self._ask_silent_peers(QUIET_LOOKS if is_responding else 1)
        if is_responding:
            self._reset()
            return False
        was_asked, self._has_asked_around = self._has_asked_around or self._has_pending_work(), True
        self._failed_checks += was_asked
        return was_asked and self._failed_checks == VAIN_LOOKS_MAX

    def _ask_silent_peers(self, looks_min: int) -> None:
        """Ask those that were silent for *looks_min* looks; log who went and who returned."""
        replica, heard = self._replica, self._last_heard
        peers = replica.peers if replica.chain_id else ()
        silent = [uid for uid in peers if heard.get(uid, -inf) <= self._looked_at]
        looks = self._silent_looks = Counter({uid: self._silent_looks[uid] + 1 for uid in silent})
        now = self._looked_at = self._seconds()
        gone = {uid for uid in silent if looks[uid] >= QUIET_LOOKS + VAIN_LOOKS_MAX}
        for uid in sorted(gone - self._gone):
            since = f"last heard {now - heard[uid]:.0f} s ago" if uid in heard else "never heard"
            self._log.alert("peer gone", f"{uid} does not answer, {since}", peer=uid)
        for uid in sorted(self._gone.intersection(peers) - gone):
            self._log.note("peer back", f"{uid} answers again", peer=uid)
        self._gone = gone
        for uid in silent:
            if looks[uid] >= looks_min:
                self._ask(uid)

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
        has_progressed = (replica.instance, replica.renewed_at) != self._progress
        return has_progressed or replica.quorums.can_decide([replica.uid, *self._heard()])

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
