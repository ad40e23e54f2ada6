"""
Tries to provoke stale reads in a simulation, because randomly timed reads would seldom find any.

The servers do not learn a link at the same instant. As soon as one of them has, no server may
answer from the state before it. So at that instant, clients ask the other servers about a key that
the link has created, deleted or let expire. Some clients ask for all keys instead, or begin a
backup.
"""

from collections.abc import Callable, Sequence
from random import Random

from composable_paxos import PeerID
from multipaxos.chain.messages import Envelope
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.workloads.redis.client_operations import (
    BACKUP,
    NEXT_BACKUP_CHUNK,
    keys_at,
)
from multipaxos.instruments.simulation.workloads.redis.command_generator import RawCommand
from multipaxos.machines.keyspace.databases import database_numbers
from multipaxos.machines.keyspace.entries import as_entries

LISTINGS: Sequence[RawCommand] = (
    (b"KEYS", b"*"),
    (b"KEYPAGE", b"*", b"200", b"REV"),
    (b"COUNTPREFIX", b""),
)
"""Three views of all keys. The last two come from the server's index."""
READS_OF_ALL_KEYS: tuple[tuple[str, Sequence[RawCommand]], ...] = (
    ("alone", LISTINGS),
    ("alone", [(b"SCAN", b"0", b"COUNT", b"200")]),
    ("backup", [BACKUP, NEXT_BACKUP_CHUNK]),
)
"""Reads that take other code paths, as (operation kind, requests). "alone" is a single command."""
ALL_KEYS_READ_FRACTION = 0.3
"""The fraction of the reads that are picked from READS_OF_ALL_KEYS."""

Send = Callable[[PeerID, str, Sequence[RawCommand], int], None]
"""Sends a read. The arguments are a server, an operation kind, the requests, and their database."""


class StaleReadProber:
    """Observes the servers, and sends reads to those that lag behind."""

    def __init__(self, plan: RunPlan, cluster: SimulatedCluster, send: Send) -> None:
        """Prepare to *send* reads for as long as the simulation's *plan* injects faults."""
        self._cluster = cluster
        self._send = send
        self._until = plan.seconds
        self._rng = Random(f"{plan.seed}/stale reads")
        self._learned_links = 0
        """How many links the most advanced server has learned."""
        self._keys: set[tuple[int, bytes]] = set()
        """The keys that exist after those links, each with its database."""

    def delivered(self, _envelope: Envelope) -> None:
        """Check for a newly learned link, as soon as the receiver has handled this message."""
        if self._cluster.time.now < self._until:
            self._cluster.time.call_later(0.0, self._check_for_link)

    def _check_for_link(self) -> None:
        link_counts = {server.uid: server.replica.instance for server in self._cluster.live()}
        # While its save stalls, a server may be past a link that is not chosen without its vote.
        chosen_count = self._cluster.invariants.applied.model.length
        learned = min(max(link_counts.values(), default=0), chosen_count)
        if learned <= self._learned_links:
            return
        before = self._keys
        self._keys = self._keys_after(learned)
        self._learned_links = learned
        if changed := sorted(before ^ self._keys):
            database, key = self._rng.choice(changed)
            if self._rng.random() < ALL_KEYS_READ_FRACTION:
                kind, requests = self._rng.choice(READS_OF_ALL_KEYS)
                if requests is LISTINGS:
                    requests = [LISTINGS[learned % len(LISTINGS)]]  # They take turns.
            else:
                kind = "alone"
                requests = [(b"EXISTS", key)]
            for uid, link_count in link_counts.items():
                if link_count < learned:
                    self._send(uid, kind, requests, database)

    def _keys_after(self, link_count: int) -> set[tuple[int, bytes]]:
        reference_model = self._cluster.invariants.applied.model
        snapshot = reference_model.state_before(link_count)
        state = as_entries(snapshot.value)
        return {
            (database, key)
            for database in database_numbers(state)
            for key in keys_at(snapshot.time, state, database)
        }
