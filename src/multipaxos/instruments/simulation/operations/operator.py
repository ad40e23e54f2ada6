"""
Simulated operators, who change a cluster's members and settings during a run.

The chain may be replaced by a successor. Servers that have lost their disks may also bootstrap an
unrelated chain by mistake.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from random import Random

from composable_paxos import PeerID
from multipaxos.instruments.invariants.names import HARMLESS_COPY, PROGRESS
from multipaxos.instruments.invariants.violation import InvariantViolation, server_violation
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.servers.server import SimulatedServer
from multipaxos.machines.charter import MULTIPAXOS, Charter
from multipaxos.machines.state_machine import Command

MEAN_INTERVAL_SECONDS = 3.0
"""The average number of seconds between two of the operator's attempts to change the cluster."""

RESPONSE_SECONDS = 1.0
"""The time from a server's halt until :class:`OnCallOperator` wipes and restarts it."""

SESSIONS_MAX = 10_000
"""
The lowest value to which the operator sets ``sessions_max``.

That setting limits how many clients' last results the cluster remembers. This value is so high that
a run never reaches the limit.
"""


class RandomOperator:
    """
    Adds, replaces and removes members and changes a setting, at random, until stopped.

    The operator reads the list of members from a server that may be behind. If that list is out of
    date, the cluster refuses the change.
    """

    def __init__(
        self, cluster: SimulatedCluster, *, seed: int, permits: Callable[[Command], bool]
    ) -> None:
        """Create an operator who requests a change only if *permits* returns true for it."""
        self._permits = permits
        self.stopped = False
        self.request_count = 0
        """The number of changes that the operator has requested."""
        self._cluster = cluster
        self._rng = Random(f"{seed}/operator")

    def start(self) -> None:
        """Schedule the next change."""
        delay_seconds = self._rng.expovariate(1 / MEAN_INTERVAL_SECONDS)
        self._cluster.time.call_later(delay_seconds, self._request_change)

    def stop(self) -> None:
        """Stop requesting changes."""
        self.stopped = True

    def _request_change(self) -> None:
        if self.stopped:
            return
        self.start()
        cluster = self._cluster
        current_servers = [
            candidate
            for candidate in cluster.live()
            if cluster.chain_of(candidate) is cluster.chains.current
        ]
        if not current_servers:
            return
        server = self._rng.choice(current_servers)
        membership = server.replica.snapshot.charter
        if membership is None:
            return
        possible_changes = tuple(self._possible_changes(membership))
        change = (MULTIPAXOS, *self._rng.choice(possible_changes))
        if self._permits(change):
            self.request_count += 1
            # Do not wait for the answer: it may not come until after the operator has stopped.
            cluster.submit(server.uid, change, client=f"operator-{self.request_count}")

    def _possible_changes(self, membership: Charter) -> Iterator[Command]:
        """Yield the possible changes to *membership*, as command arguments."""
        membership_version = str(membership.since)
        members = [member.uid for member in membership.members]
        others = [uid for uid in self._cluster.uids if uid not in members]
        for uid in others:
            yield ("MEMBERS", "ADD", membership_version, uid, *_addresses(uid))
            replaced = self._rng.choice(members)
            yield ("MEMBERS", "REPLACE", membership_version, replaced, uid, *_addresses(uid))
        if len(members) > 1:
            for uid in members:
                yield ("MEMBERS", "REMOVE", membership_version, uid)
        sessions_max = SESSIONS_MAX + self._rng.randrange(9)
        yield ("RULES", "SET", membership_version, "sessions_max", str(sessions_max))


@dataclass(eq=False)
class OnCallOperator:
    """
    An operator who wipes and restarts a server that has halted because its state is useless.

    A state is useless if it belongs to an unrelated or replaced chain. It is also useless if the
    disk was rolled back and the server is no longer a member.

    A server halts when it stops itself on purpose. If *is_strict* is true, a permanent halt for any
    other reason raises InvariantViolation. A halt caused by a copy, an independent cluster that was
    cloned from a backup, is always a violation.
    """

    cluster: SimulatedCluster
    is_strict: bool

    def halted(self, reason: str) -> None:
        """Handle the halt of the server whose event is being simulated (``cluster.acting``)."""
        cluster = self.cluster
        server = cluster.servers[cluster.acting]
        # The driver does a running replica's I/O.
        if server.driver is None or not server.driver.halted_permanently:
            return
        chain_id = server.replica.chain_id
        copy_chain_ids = [chain.name for chain in cluster.chains.by_name.values() if chain.is_copy]
        for copy_chain_id in copy_chain_ids:
            if copy_chain_id != chain_id and copy_chain_id in reason:
                explanation = f", because it takes the copy {copy_chain_id} for its successor"
                raise server_violation(HARMLESS_COPY, None, server.uid, "halts", explanation)
        is_on_other_chain = chain_id not in ("", cluster.chains.current.name)
        is_replaced = server.disk.has_undetected_rollback and not server.replica.is_member
        if is_on_other_chain or is_replaced:
            respond = partial(self._wipe_and_restart, server, chain_id)
            cluster.time.call_later(RESPONSE_SECONDS, respond)
        elif self.is_strict:
            raise InvariantViolation(PROGRESS, None, f"{server.uid} halts for good: {reason}")

    def _wipe_and_restart(self, server: SimulatedServer, chain_id: str) -> None:
        disk = server.disk
        is_on_other_chain = chain_id != self.cluster.chains.current.name
        # The disk may have been replaced since the server halted. So check again that there is a
        # reason to wipe it.
        if not disk.state or disk.state.chain_id != chain_id:
            return
        if is_on_other_chain or disk.has_undetected_rollback:
            self.cluster.crash(server.uid)
            self.cluster.wipe(server.uid)
            self.cluster.start(server.uid)


def schedule_hand_overs(cluster: SimulatedCluster, count: int, *, seconds: float) -> None:
    """
    Schedule *count* requests that the master hand over to a random server.

    The requests fall within the first *seconds* seconds of the run. The chosen server may be down.
    """
    rng = Random(f"{cluster.seed}/hand-overs")

    def request_hand_over(successor: PeerID) -> None:
        for server in cluster.live():
            if server.up and server.replica.master == server.uid:
                cluster.hand_over(server.uid, successor)

    for _ in range(count):
        at = rng.uniform(0, seconds)
        successor = rng.choice(cluster.uids)
        cluster.time.call_at(at, partial(request_hand_over, successor))


def _addresses(uid: PeerID) -> tuple[str, str]:
    return f"{uid}.peer:1", f"{uid}.client:1"
