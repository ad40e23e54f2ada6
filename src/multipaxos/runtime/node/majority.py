"""Checks that the majority is gone, before ``multipaxos recover`` lets a server go on alone."""

from collections.abc import Callable, Collection, Mapping
from math import inf

from composable_paxos import PeerID
from multipaxos.chain.replicated_value import BaseReplicatedValue

ASKING_SECONDS = 3.0
"""How long a server probes the other members before it concludes that it is alone."""
ASKED_LATELY_SECONDS = 10.0
"""
How long one round of listening for the other members is reused by repeated requests to recover.

A request that comes more than this long after the round began starts a new round.
"""


class CannotGoOnError(Exception):
    """The server refuses to continue alone; the message says why."""


class StillAskingError(CannotGoOnError):
    """The server is still looking for other members, so a later request may succeed."""

    def __init__(self, detail: str) -> None:
        # Commands up to release 0.8 recognize the error by these words.
        super().__init__(f"it asks the other members first: {detail}")


class MajorityCheck:
    """
    Waits a few seconds for messages from the other members.

    Any message counts, not only an answer to our probe. A member that merely cannot hear us still
    has its state, so it is not gone.
    """

    def __init__(
        self,
        replica: BaseReplicatedValue,
        last_heard: Mapping[PeerID, float],
        seconds: Callable[[], float],
    ) -> None:
        """Prepare the check. *last_heard* holds the time of each peer's last message."""
        self._replica = replica
        self._last_heard = last_heard
        self._seconds = seconds
        self._asked_at = -inf
        """When :meth:`check_gone` began to wait."""

    def check_gone(self) -> None:
        """
        Raise CannotGoOnError unless the majority is gone.

        The error is raised if enough members for a quorum are still sending messages. It is also
        raised if this server has not yet listened long enough to know.
        """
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
            # Make the next call listen afresh, because these members may be gone by then.
            self._asked_at = -inf
            raise CannotGoOnError(enough_answer(there, voters=replica.voters))
        if now - self._asked_at < ASKING_SECONDS:
            raise StillAskingError(f"ask again in {ASKING_SECONDS:g} seconds")


def enough_answer(there: Collection[PeerID], *, voters: Collection[PeerID]) -> str:
    """Say that the members that are *there* need no recovery."""
    who, everybody = ", ".join(sorted(there)), ", ".join(sorted(voters))
    if len(voters) == 1:
        return f"{who} answers and is the only member, which is enough to continue without loss"
    return f"{who} answer, which is enough of {everybody} to continue without loss"


def link_at(replica: BaseReplicatedValue, uid: PeerID) -> int | None:
    """Return the number of the log entry that member *uid* last worked on; None if unknown."""
    if uid == replica.uid:
        return replica.instance if replica.is_member else None
    charter, at = replica.snapshot.charter, replica.whereabouts.get(uid)
    is_known = charter is not None and at is not None and charter.names(uid, at.birth)
    return at.may_have_voted_on if is_known and at is not None else None
