"""Checks that the quorum is lost, before ``multipaxos recover`` forces a new one-server cluster."""

from collections.abc import Callable, Collection, Mapping
from math import inf

from composable_paxos import PeerID
from multipaxos.chain.replicated_value import BaseReplicatedValue

PROBING_SECONDS = 3.0
"""How long a server probes the other members before it concludes that it is alone."""
PROBE_ROUND_SECONDS_MAX = 10.0
"""
How long one round of listening for the other members is reused by repeated requests to recover.

A request that comes more than this long after the round began starts a new round.
"""


class RecoveryRefusedError(Exception):
    """The server refuses to force a new cluster; the message says why."""


class StillProbingError(RecoveryRefusedError):
    """The server is still looking for other members, so a later request may succeed."""

    def __init__(self, detail: str) -> None:
        super().__init__(f"it asks the other members first: {detail}")


class QuorumLossCheck:
    """
    Waits a few seconds for messages from the other members.

    Any message counts, not only an answer to our probe. A member that merely cannot hear us still
    has its state, so it is not gone.
    """

    def __init__(
        self,
        replica: BaseReplicatedValue,
        last_heard: Mapping[PeerID, float],
        now: Callable[[], float],
    ) -> None:
        """Prepare the check. *last_heard* holds the time of each peer's last message."""
        self._replica = replica
        self._last_heard = last_heard
        self._now = now
        self._round_started_at = -inf
        """When :meth:`require_quorum_lost` began to wait."""

    def require_quorum_lost(self) -> None:
        """
        Raise RecoveryRefusedError unless the majority is gone.

        The error is raised if enough members for a quorum are still sending messages. It is also
        raised if this server has not yet listened long enough to know.
        """
        replica = self._replica
        now = self._now()
        if now - self._round_started_at > PROBE_ROUND_SECONDS_MAX:
            self._round_started_at = now
        responsive = [
            uid
            for uid in replica.voters
            if member_link_number(replica, uid) is not None
            and (uid == replica.uid or self._last_heard.get(uid, -inf) > self._round_started_at)
        ]
        if replica.quorums.can_decide(responsive):
            # Make the next call listen afresh, because these members may be gone by then.
            self._round_started_at = -inf
            raise RecoveryRefusedError(describe_live_quorum(responsive, voters=replica.voters))
        if now - self._round_started_at < PROBING_SECONDS:
            raise StillProbingError(f"ask again in {PROBING_SECONDS:g} seconds")


def describe_live_quorum(responsive: Collection[PeerID], *, voters: Collection[PeerID]) -> str:
    """Return a message that explains that the *responsive* members need no recovery."""
    responsive_names = ", ".join(sorted(responsive))
    voter_names = ", ".join(sorted(voters))
    if len(voters) == 1:
        return (
            f"{responsive_names} answers and is the only member, "
            "which is enough to continue without loss"
        )
    return f"{responsive_names} answer, which is enough of {voter_names} to continue without loss"


def member_link_number(replica: BaseReplicatedValue, uid: PeerID) -> int | None:
    """Return the number of the link that member *uid* last worked on; None if unknown."""
    if uid == replica.uid:
        return replica.instance if replica.is_member else None
    membership = replica.snapshot.charter
    position = replica.whereabouts.get(uid)  # The peer's last reported position.
    if membership is None or position is None:
        return None
    incarnation_id = position.birth
    if not membership.has_voter(uid, incarnation_id):
        return None
    return position.may_have_voted_on
