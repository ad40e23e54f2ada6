"""Stale disks: an old backup is restored, and the server must detect that."""

from collections import deque

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.effects import Outbox
from multipaxos.chain.links import DurableState
from multipaxos.chain.messages import IAmAt
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.observation import ClusterObserver
from multipaxos.instruments.simulation.servers.server import SimulatedServer
from multipaxos.strategies.vouching import Vouching

RECENT_SAVES = 4
"""How many of its last saves a disk may lose."""


class StaleDisks(ClusterObserver):
    """
    Copies of the disks of a *cluster*, to be put back when a disk is lost.

    Servers keep their peers' votes only in memory, and no cluster is safe from a stale copy that it
    cannot detect. So a copy is restored only if enough peers know of later votes, and those peers
    must stay up until the server has asked them. Replies to an earlier start are dropped, as a real
    server's messenger drops them (:mod:`multipaxos.runtime.peers.questions`).

    State: a copy of each disk; the recent saves of each life, if it observes the cluster; and the
    server that has yet to check its restored copy.
    """

    def __init__(self, cluster: SimulatedCluster) -> None:
        """Begin without any."""
        self._cluster = cluster
        self._copies: dict[PeerID, DurableState] = {}
        self._recent: dict[str, deque[DurableState]] = {}
        self._doubts: PeerID | None = None

    @override
    def saved(self, outbox: Outbox) -> None:
        """Keep the state that was saved."""
        assert outbox.save is not None
        state = outbox.save.state
        if state.snapshot.charter is not None:
            self._recent.setdefault(state.birth, deque(maxlen=RECENT_SAVES + 1)).append(state)

    def take(self, uid: PeerID) -> None:
        """Copy the disk of *uid*, unless an older copy is kept."""
        state = self._cluster.servers[uid].disk.state
        if state is not None and state.snapshot.charter is not None:
            self._copies.setdefault(uid, state)

    def put_back(self, uid: PeerID) -> bool:
        """Replace a lost disk with its copy, if the peers can detect that it is stale."""
        copy = self._copies.pop(uid, None)
        return copy is not None and self._restore(uid, copy)

    def roll_back(self, uid: PeerID) -> bool:
        """Undo as few of the last saves of *uid* as the peers can detect."""
        state = self._cluster.servers[uid].disk.state
        recent = () if state is None else self._recent.pop(state.birth, ())
        return any(self._restore(uid, copy) for copy in reversed(recent))

    def _restore(self, uid: PeerID, copy: DurableState) -> bool:
        if copy.chain_id != self._cluster.chains.current.name:
            return False
        if not self._can_start_from_it(uid) or not self._can_be_told(uid, copy):
            return False
        self._cluster.put_back(uid, copy)
        self._doubts = uid
        network = self._cluster.network
        for envelope in network.under_way():
            if envelope.receiver == uid and isinstance(envelope.message, IAmAt):
                network.take(envelope)
        return True

    @property
    def in_doubt(self) -> bool:
        """Whether a server has yet to discover that its disk is stale."""
        if self._doubts is not None:
            server = self._cluster.servers[self._doubts]
            if server.up and not (isinstance(server.replica, Vouching) and server.replica.waits):
                self._doubts = None
        return self._doubts is not None

    @property
    def doubted(self) -> PeerID | None:
        """The server that has yet to discover that; None if there is none."""
        return self._doubts if self.in_doubt else None

    def _can_start_from_it(self, uid: PeerID) -> bool:
        """Tell whether *uid* has a working disk and checks its votes with its peers on startup."""
        disk = self._cluster.servers[uid].disk
        if disk.full or disk.fails or disk.cut is not None:
            return False
        return issubclass(self._cluster.class_of(uid), Vouching)

    def _can_be_told(self, uid: PeerID, copy: DurableState) -> bool:
        """Tell whether every quorum of the copy's members knows of a vote that the copy lacks."""
        others = [server for server in self._cluster.servers.values() if server.uid != uid]
        if not all(map(_is_sound, others)):
            return False
        newest = (copy.instance, copy.acceptor.promised_id)
        early = {(vote.link, vote.proposal_id) for vote in copy.early_votes}
        unaware = [uid]
        for server in others:
            heard = server.replica.newest_vote_of(uid)
            if heard is None or heard <= newest or heard in early:
                unaware.append(server.uid)
        return not self._cluster.invariants.quorums.of(copy.snapshot.charter).can_decide(unaware)


def _is_sound(server: SimulatedServer) -> bool:
    """Tell whether *server* is up and has no fatal fault pending."""
    disk = server.disk
    return server.up and disk.cut is None and not disk.full and not disk.fails
