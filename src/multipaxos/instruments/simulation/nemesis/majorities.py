"""Computes which servers can form a quorum, so that faults leave the cluster able to decide."""

from collections.abc import Collection, Iterator
from random import Random

from composable_paxos import PeerID, Quorums
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.machines.charter import Charter, apply_charter_command
from multipaxos.machines.state_machine import Command


def is_listed_as_voter(cluster: SimulatedCluster, uid: PeerID, membership: Charter | None) -> bool:
    """Return whether *membership* lists the current incarnation of *uid* as a voter."""
    state = cluster.servers[uid].disk.state
    if state is None or membership is None or state.chain_id != cluster.chains.current.name:
        return False
    return membership.has_voter(uid, state.birth)


def is_reliable_voter(cluster: SimulatedCluster, uid: PeerID, membership: Charter | None) -> bool:
    """Return whether *uid* can be relied on to vote. It cannot if its disk was rolled back."""
    return (
        is_listed_as_voter(cluster, uid, membership)
        and not cluster.servers[uid].disk.has_undetected_rollback
    )


def can_decide(cluster: SimulatedCluster, uids: Collection[PeerID]) -> bool:
    """
    Return whether the servers *uids* can decide log entries without any other server.

    They may have missed some membership changes. They must then decide each missed change again,
    under the membership that preceded it. So they need a quorum under the last membership that any
    of them knows of, and under every membership since.
    """
    for membership in _memberships_to_catch_up(cluster, uids):
        quorums = cluster.invariants.quorums.for_membership(membership)
        reliable_voters = [uid for uid in uids if is_reliable_voter(cluster, uid, membership)]
        if not quorums.can_decide(reliable_voters):
            return False
    return True


def can_decide_if_newcomer_fails(
    cluster: SimulatedCluster, uids: Collection[PeerID], newcomer: PeerID, *, replaces: PeerID
) -> bool:
    """Return whether *uids* are still a majority if *newcomer* becomes a voter and then fails."""
    membership = cluster.charter
    assert membership is not None, "only a chain that knows its members admits one"
    voters = {*membership.voters, newcomer} - {replaces}
    reliable_voters = [uid for uid in uids if is_reliable_voter(cluster, uid, membership)]
    return Quorums.majority(voters).can_decide(reliable_voters)


def can_decide_after_promotion(
    cluster: SimulatedCluster,
    uids: Collection[PeerID],
    newcomer: PeerID,
    membership: Charter | None,
) -> bool:
    """
    Return whether *uids* are still a majority if *newcomer* is promoted to a voter.

    The promotion may be decided after the newcomer has lost its disk. The newcomer then counts
    toward the cluster's size, but cannot vote. Return True if no promotion is pending, that is, if
    the member list *membership* does not have the newcomer as a non-voting member.
    """
    if membership is None:
        return True
    member = membership.member(newcomer)
    if member is None or newcomer in membership.voters:
        return True
    return can_decide_if_newcomer_fails(cluster, uids, newcomer, replaces=member.replaces)


def can_decide_after_change(
    cluster: SimulatedCluster, uids: Collection[PeerID], change: Command
) -> bool:
    """Return whether *uids* are still a quorum if an operator's *change* is applied now."""
    before = cluster.charter
    if before is None:
        return True
    after, _ = apply_charter_command(before, before.since + 1, change)
    if after is None or after is before:
        return True
    rolled_back = [
        uid for uid, server in cluster.servers.items() if server.disk.has_undetected_rollback
    ]
    if not all(can_decide_after_promotion(cluster, uids, uid, after) for uid in rolled_back):
        return False
    return after.quorums.can_decide([uid for uid in uids if is_reliable_voter(cluster, uid, after)])


def random_minimal_quorum(cluster: SimulatedCluster, rng: Random) -> list[PeerID]:
    """
    Return a random minimal set of servers that form a quorum, or all servers if there is none.

    Servers that an operator keeps down are always left out.
    """
    quorum = cluster.enabled()
    if can_decide(cluster, quorum):
        for uid in rng.sample(quorum, len(quorum)):
            smaller = [other for other in quorum if other != uid]
            if can_decide(cluster, smaller):
                quorum = smaller
    return quorum


def _memberships_to_catch_up(
    cluster: SimulatedCluster, uids: Collection[PeerID]
) -> Iterator[Charter | None]:
    """
    Yield the cluster's successive member lists, going back in time from the newest.

    Stop after yielding a list that at least one voter in *uids* has already applied.
    """
    model = cluster.invariants.applied.model  # The checker's own replay of the chosen links.
    membership = cluster.charter
    while True:
        yield membership
        if membership is None or membership.since < max(1, model.first_link):
            return
        states = (
            cluster.servers[uid].disk.state
            for uid in uids
            if is_reliable_voter(cluster, uid, membership)
        )
        if any(state is not None and state.instance > membership.since for state in states):
            return
        membership = model.charter_before(membership.since)
