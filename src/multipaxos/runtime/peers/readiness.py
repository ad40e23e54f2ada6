"""Explains why a server is not ready to decide links with its peers."""

from collections.abc import Collection, Mapping
from typing import TypeAlias

from composable_paxos import PeerID
from multipaxos.chain.replicated_value import BaseReplicatedValue

Position: TypeAlias = tuple[str, int]
"""A chain's id and its link in progress."""


def why_not_ready(
    replica: BaseReplicatedValue,
    silent: Collection[PeerID],
    first_heard_at: Mapping[PeerID, Position],
) -> str | None:
    """
    Describe what the server is waiting for; return None if it is ready.

    *silent* lists the unresponsive peers while a majority is missing, and is otherwise empty.
    *first_heard_at* has each peer's position at first contact since this server started.
    """
    why_not = _why_not_voting(replica)
    if why_not is not None:
        return why_not
    if silent:
        quorums = replica.quorums
        missing = quorums.size - len(quorums.acceptors.difference(silent))
        return (
            f"too few servers answer to decide anything: it needs {missing} more of "
            f"{', '.join(silent)}"
        )
    others_at = _link_of_others(replica, first_heard_at)
    if replica.instance < others_at:
        return f"it is at link {replica.instance}, and the others were at {others_at} already"
    return None


def _why_not_voting(replica: BaseReplicatedValue) -> str | None:
    if replica.memoryless:
        whom = ", ".join(replica.waits_for())
        return f"it has no memory yet, and is waiting for {whom or 'the others'}"
    if not replica.chain_id:
        return "it does not know the chain yet, and is waiting for link 0"
    if not replica.is_member:
        return "it is not a member of the cluster (yet)"
    if replica.instance < replica.votes_from:
        return (
            "it may have forgotten votes, so it does not vote on the links below "
            f"{replica.votes_from}, and link {replica.instance} is in progress"
        )
    return None


def _link_of_others(replica: BaseReplicatedValue, first_heard_at: Mapping[PeerID, Position]) -> int:
    """
    Return the link that this server must reach before another server can safely be stopped.

    Any two majorities intersect. So everything decided before a majority reported its positions
    lies below the highest of those positions.
    """
    links = (link for chain, link in first_heard_at.values() if chain == replica.chain_id)
    return max(links, default=0)
