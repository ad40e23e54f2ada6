"""
Simulated operators, who change a cluster's members and settings during a run.

A *charter* is the list of the cluster's members with their shared settings (the *rules*). A
recovery or a restore replaces it with a new chain. A *stray* chain is a second one, which servers
that had lost their disks have started by mistake.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from random import Random

from composable_paxos import PeerID
from multipaxos.instruments.invariants.names import HARMLESS_COPY, PROGRESS
from multipaxos.instruments.invariants.violation import InvariantViolation, blame
from multipaxos.instruments.simulation.cluster import SimulatedCluster, SimulatedServer
from multipaxos.machines.charter import MULTIPAXOS, Charter
from multipaxos.machines.state_machine import Command

PAUSE_SECONDS = 3.0
"""The average number of seconds between two of the operator's attempts to change the cluster."""

RESPONSE_SECONDS = 1.0
"""The time from a server's halt until the operator (:class:`OnCall`) wipes and restarts it."""

SESSIONS_MAX = 10_000
"""
The lowest value to which the operator sets ``sessions_max``.

That setting limits how many clients' last results the cluster remembers. This value is so high that
a run never reaches the limit.
"""


class Operator:
    """
    Adds, replaces and removes members and changes a setting, at random, until told to stop.

    The operator reads the list of members from a server that may be behind. If that list is out of
    date, the cluster refuses the change.
    """

    def __init__(
        self, cluster: SimulatedCluster, *, seed: int, permits: Callable[[Command], bool]
    ) -> None:
        """Create an operator who requests a change only if *permits* returns true for it."""
        self._permits = permits
        self.stopped = False
        self.asked = 0
        """The number of changes that the operator has requested."""
        self._cluster = cluster
        self._rng = Random(f"{seed}/operator")

    def start(self) -> None:
        """Plan the next change."""
        self._cluster.time.call_later(self._rng.expovariate(1 / PAUSE_SECONDS), self._act)

    def stop(self) -> None:
        """Ask for no further change."""
        self.stopped = True

    def _act(self) -> None:
        if self.stopped:
            return
        self.start()
        cluster = self._cluster
        there = [
            each for each in cluster.live() if cluster.chain_of(each) is cluster.chains.current
        ]
        if not there:
            return
        server = self._rng.choice(there)
        charter = server.replica.snapshot.charter
        if charter is None:
            return
        change = (MULTIPAXOS, *self._rng.choice(tuple(self._changes(charter))))
        if self._permits(change):
            self.asked += 1
            # Do not wait for the answer: it may not come until after the operator has stopped.
            cluster.submit(server.uid, change, client=f"operator-{self.asked}")

    def _changes(self, charter: Charter) -> Iterator[Command]:
        """Yield the possible changes to *charter*, as command arguments."""
        since = str(charter.since)
        members = [member.uid for member in charter.members]
        others = [uid for uid in self._cluster.uids if uid not in members]
        for uid in others:
            yield ("MEMBERS", "ADD", since, uid, *_addresses(uid))
            replaced = self._rng.choice(members)
            yield ("MEMBERS", "REPLACE", since, replaced, uid, *_addresses(uid))
        for uid in members if len(members) > 1 else ():
            yield ("MEMBERS", "REMOVE", since, uid)
        yield ("RULES", "SET", since, "sessions_max", str(SESSIONS_MAX + self._rng.randrange(9)))


@dataclass(eq=False)
class OnCall:
    """
    An operator who wipes and restarts a server that has halted because its state is useless.

    A state is useless if it belongs to a stray or replaced chain. It is also useless if the disk
    was rolled back to an old copy and the server is no longer a member.

    If *is_strict* is true, a permanent halt for any other reason raises InvariantViolation. A halt
    because of a copy always does.
    """

    cluster: SimulatedCluster
    is_strict: bool

    def halted(self, reason: str) -> None:
        """
        Handle the halt of the server that the simulation is running at this moment.

        Plan to wipe and restart the server if it holds a replicated log other than the current one,
        or if it is no longer a member and its disk was rolled back to an old copy.
        """
        cluster = self.cluster
        server = cluster.servers[cluster.acting]
        if server.driver is None or not server.driver.halted_for_good:
            return
        chain_id = server.replica.chain_id
        for copy in [chain.name for chain in cluster.chains.known.values() if chain.is_copy]:
            if copy != chain_id and copy in reason:
                why = f", because it takes the copy {copy} for its successor"
                raise blame(HARMLESS_COPY, None, server.uid, "halts", why)
        is_astray = chain_id not in ("", cluster.chains.current.name)
        is_replaced = server.disk.is_old_copy and not server.replica.is_member
        if is_astray or is_replaced:
            respond = partial(self._start_without_state, server, chain_id)
            cluster.time.call_later(RESPONSE_SECONDS, respond)
        elif self.is_strict:
            raise InvariantViolation(PROGRESS, None, f"{server.uid} halts for good: {reason}")

    def _start_without_state(self, server: SimulatedServer, chain_id: str) -> None:
        disk, is_astray = server.disk, chain_id != self.cluster.chains.current.name
        # The disk may have been replaced since the server halted. So check again that there is a
        # reason to wipe it.
        if disk.state and disk.state.chain_id == chain_id and (is_astray or disk.is_old_copy):
            self.cluster.crash(server.uid)
            self.cluster.wipe(server.uid)
            self.cluster.start(server.uid)


def keep_handing_over(cluster: SimulatedCluster, count: int, *, seconds: float) -> None:
    """
    Schedule *count* requests that the leader pass its leadership to a random server.

    The requests fall within the first *seconds* seconds of the run. The chosen server may be down.
    """
    rng = Random(f"{cluster.seed}/hand-overs")

    def ask(successor: PeerID) -> None:
        for server in cluster.live():
            if server.up and server.replica.master == server.uid:
                cluster.hand_over(server.uid, successor)

    for _ in range(count):
        cluster.time.call_at(rng.uniform(0, seconds), partial(ask, rng.choice(cluster.uids)))


def _addresses(uid: PeerID) -> tuple[str, str]:
    return f"{uid}.peer:1", f"{uid}.client:1"
