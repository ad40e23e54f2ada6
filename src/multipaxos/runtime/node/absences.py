"""Notices peers that go and return."""

from collections import Counter
from collections.abc import Callable, Mapping
from math import inf

from composable_paxos import PeerID
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.runtime.node.majority import VAIN_LOOKS_MAX
from multipaxos.runtime.node.operator_log import OperatorLog

QUIET_LOOKS = 2
"""A peer is asked once it has been silent for this many looks."""


class Absences:
    """
    Asks silent peers, because in an idle cluster a live peer is as silent as a dead one.

    A peer is gone once it has left VAIN_LOOKS_MAX questions unanswered. We count looks rather than
    seconds, because a paused server hears nobody.

    State: for each peer, the number of *silent looks*; the time of the last look; and the peers
    that were logged as *gone*.
    """

    def __init__(
        self,
        replica: BaseReplicatedValue,
        last_heard: Mapping[PeerID, float],
        seconds: Callable[[], float],
        log: OperatorLog,
    ) -> None:
        """Watch the peers of *replica*; *last_heard* has their last contact, by *seconds*."""
        self._replica = replica
        self._last_heard = last_heard
        self._seconds = seconds
        self._log = log
        self._silent_looks: Counter[PeerID] = Counter()
        self._looked_at = -inf
        self._gone: set[PeerID] = set()

    def missed(self) -> tuple[PeerID, ...]:
        """Return the peers that are gone, if the others are too few to decide anything."""
        replica = self._replica
        gone = [uid for uid in replica.peers if uid in self._gone and self._is_silent(uid)]
        is_enough = replica.quorums.can_decide([uid for uid in replica.voters if uid not in gone])
        return () if is_enough else tuple(gone)

    def look(self) -> list[PeerID]:
        """Log who went and who returned; return the peers to ask now."""
        replica = self._replica
        peers = replica.peers if replica.chain_id and replica.is_member else ()
        looks = self._silent_looks = Counter(
            {uid: self._silent_looks[uid] + 1 for uid in peers if self._is_silent(uid)}
        )
        now = self._looked_at = self._seconds()
        gone = {uid for uid in peers if looks[uid] >= QUIET_LOOKS + VAIN_LOOKS_MAX}
        for uid in sorted(gone - self._gone):
            heard_at = self._last_heard.get(uid)
            since = "never heard" if heard_at is None else f"last heard {now - heard_at:.0f} s ago"
            self._log.alert("peer gone", f"{uid} does not answer, {since}", peer=uid)
        for uid in sorted(self._gone.intersection(peers) - gone):
            self._log.note("peer back", f"{uid} answers again", peer=uid)
        self._gone = gone
        return [uid for uid in peers if looks[uid] >= QUIET_LOOKS]

    def _is_silent(self, uid: PeerID) -> bool:
        return self._last_heard.get(uid, -inf) <= self._looked_at
