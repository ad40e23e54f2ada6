"""
Computes which sets of servers can form a quorum, from their disks and the replicated log.

A *charter* is the list of the cluster's members with their shared settings (the *rules*). It is
stored in that log, the *chain*. A server's *life* lasts until it loses its disk, however often it
restarts.
"""

from collections.abc import Collection, Iterator
from random import Random

from composable_paxos import PeerID, Quorums
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.machines.charter import Charter, amend
from multipaxos.machines.state_machine import Command


def is_named(cluster: SimulatedCluster, uid: PeerID, charter: Charter | None) -> bool:
    """Tell whether the member list *charter* names *uid*, with its current disk, as a voter."""
    state = cluster.servers[uid].disk.state
    if state is None or charter is None or state.chain_id != cluster.chains.current.name:
        return False
    return charter.names(uid, state.birth)


def votes(cluster: SimulatedCluster, uid: PeerID, charter: Charter | None) -> bool:
    """Tell whether *uid* can be relied on to vote. It cannot if its disk is an old copy."""
    return is_named(cluster, uid, charter) and not cluster.servers[uid].disk.is_old_copy


def can_decide(cluster: SimulatedCluster, uids: Collection[PeerID]) -> bool:
    """
    Tell whether the servers *uids* can decide log entries without any other server.

    They may have missed some membership changes. They must then decide each missed change again,
    under the membership that preceded it. So they need a quorum under the last membership that any
    of them knows of, and under every membership since.
    """
    return all(
        cluster.invariants.quorums.of(charter).can_decide(
            [uid for uid in uids if votes(cluster, uid, charter)]
        )
        for charter in _charters_ahead(cluster, uids)
    )


def can_decide_beside(
    cluster: SimulatedCluster, uids: Collection[PeerID], newcomer: PeerID, *, replaces: PeerID
) -> bool:
    """Tell whether *uids* are still a majority if *newcomer* becomes a voter and then fails."""
    charter = cluster.charter
    assert charter is not None, "only a chain that knows its members admits one"
    voters = {*charter.voters, newcomer} - {replaces}
    return Quorums.majority(voters).can_decide([u for u in uids if votes(cluster, u, charter)])


def can_decide_after_admitting(
    cluster: SimulatedCluster, uids: Collection[PeerID], newcomer: PeerID, charter: Charter | None
) -> bool:
    """
    Tell whether *uids* are still a majority if *newcomer* is promoted to a voter.

    The promotion may be decided after the newcomer has lost its disk. The newcomer then counts
    toward the cluster's size, but cannot vote. Return True if no promotion is pending, that is, if
    the member list *charter* does not have the newcomer as a non-voting member.
    """
    member = None if charter is None else charter.member(newcomer)
    if charter is None or member is None or newcomer in charter.voters:
        return True
    return can_decide_beside(cluster, uids, newcomer, replaces=member.replaces)


def can_decide_after(cluster: SimulatedCluster, uids: Collection[PeerID], change: Command) -> bool:
    """Tell whether *uids* are still a quorum if an operator's *change* is applied now."""
    before = cluster.charter
    after = None if before is None else amend(before, before.since + 1, change)[0]
    if after is None or after is before:
        return True
    copies = [uid for uid, server in cluster.servers.items() if server.disk.is_old_copy]
    if not all(can_decide_after_admitting(cluster, uids, uid, after) for uid in copies):
        return False
    return after.quorums.can_decide([uid for uid in uids if votes(cluster, uid, after)])


def draw_majority(cluster: SimulatedCluster, rng: Random) -> list[PeerID]:
    """
    Return a random minimal set of servers that form a quorum, or all servers if there is none.

    Servers that an operator keeps down are always left out.
    """
    left = cluster.enabled()
    if can_decide(cluster, left):
        for uid in rng.sample(left, len(left)):
            rest = [other for other in left if other != uid]
            left = rest if can_decide(cluster, rest) else left
    return left


def _charters_ahead(
    cluster: SimulatedCluster, uids: Collection[PeerID]
) -> Iterator[Charter | None]:
    """
    Yield the cluster's successive member lists, going back in time from the newest.

    Stop after yielding a list that at least one voter in *uids* has already applied.
    """
    model, charter = cluster.invariants.applied.model, cluster.charter
    while True:
        yield charter
        if charter is None or charter.since < max(1, model.first):
            return
        states = (cluster.servers[uid].disk.state for uid in uids if votes(cluster, uid, charter))
        if any(state is not None and state.instance > charter.since for state in states):
            return
        charter = model.charter_before(charter.since)
