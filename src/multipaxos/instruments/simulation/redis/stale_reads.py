"""
Provokes stale reads, which a client at a random moment would seldom get.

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

READS_OF_ALL_KEYS: tuple[tuple[str, Sequence[RawCommand]], ...] = (
    ("alone", [(b"KEYS", b"*")]),
    ("alone", [(b"SCAN", b"0", b"COUNT", b"200")]),
    ("backup", [BACKUP, NEXT_BACKUP_CHUNK]),
)
"""Other reads, for which servers have other code. Each is a kind of visit, and its requests."""
ALL_KEYS_READ_FRACTION = 0.3
"""The fraction of the reads that are picked from READS_OF_ALL_KEYS."""

Send = Callable[[PeerID, str, Sequence[RawCommand], int], None]
"""Sends a read. It gets a server, a kind of visit, the requests, and their database."""


class StaleReadProber:
    """Observes the servers, and sends reads to those that lag behind."""

    def __init__(self, plan: RunPlan, cluster: SimulatedCluster, send: Send) -> None:
        """Prepare to *send* reads for as long as the faults of *plan* last."""
        self._cluster, self._send, self._until = cluster, send, plan.seconds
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
        instances = {server.uid: server.replica.instance for server in self._cluster.live()}
        learned = max(instances.values(), default=0)
        if learned <= self._learned_links:
            return
        before, self._keys, self._learned_links = self._keys, self._keys_after(learned), learned
        if changed := sorted(before ^ self._keys):
            database, key = self._rng.choice(changed)
            reads_all_keys = self._rng.random() < ALL_KEYS_READ_FRACTION
            single_key_read = "alone", [(b"EXISTS", key)]
            kind, requests = (
                self._rng.choice(READS_OF_ALL_KEYS) if reads_all_keys else single_key_read
            )
            for uid, instance in instances.items():
                if instance < learned:
                    self._send(uid, kind, requests, database)

    def _keys_after(self, link_count: int) -> set[tuple[int, bytes]]:
        prefix = self._cluster.invariants.applied.model.state_before(link_count)
        state = as_entries(prefix.value)
        return {
            (database, key)
            for database in database_numbers(state)
            for key in keys_at(prefix.time, state, database)
        }
