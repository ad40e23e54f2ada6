"""
Checks that catch a wrong state when it arises, before it does harm.

Most wrong states pass without consequence: a miscounted vote completes no quorum, a corrupt
transfer is abandoned, a lease is renewed in time. Random runs would need luck twice, so they are
audited. Scripted runs are not, because their purpose is to show the harm.
"""

from collections.abc import Mapping

from typing_extensions import override

from composable_paxos import Accepted, PaxosInstance, PeerID, Resolution
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import DurableState
from multipaxos.chain.messages import Envelope
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.invariants.leases import check_given_up, check_respected
from multipaxos.instruments.invariants.names import PROGRESS
from multipaxos.instruments.invariants.transfers import TRANSFERS, check_transfer
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.servers.chains import Chains
from multipaxos.instruments.simulation.servers.server import SimulatedServer


class Audit:
    """Compares the learners, transfers, lives and lease timers of *servers* with what is true."""

    def __init__(self, chains: Chains, servers: Mapping[PeerID, SimulatedServer]) -> None:
        """Take the truth from the checkers of *chains*."""
        self._chains = chains
        self._servers = servers
        self._audited_roles: dict[type[PaxosInstance], type[PaxosInstance]] = {}

    def watch_learner(self, replica: BaseReplicatedValue) -> None:
        """I2: check each acceptance that *replica* counts, in this instance and all later ones."""
        # One class for all servers: Python runs code faster that always meets the same class.
        if replica.roles not in self._audited_roles:
            self._audited_roles[replica.roles] = self._audited(replica.roles)
        replica.roles = replica.paxos.__class__ = self._audited_roles[replica.roles]

    def _audited(self, roles: type[PaxosInstance]) -> type[PaxosInstance]:
        chain_of, servers = self._chains.of, self._servers

        class Checked(PaxosInstance):
            @override
            def receive_accepted(self, message: Accepted) -> Resolution | None:
                replica = servers[self.uid].replica
                votes = chain_of(self.uid, replica.chain_id).invariants.votes
                votes.counted(replica.instance, message, self.uid)
                return super().receive_accepted(message)

        return type("Audited", (Checked, roles), {})

    def sent(self, envelope: Envelope) -> None:
        """I7, I9: check the links or the state that *envelope* carries."""
        if type(envelope.message) in TRANSFERS:
            chain = self._chains.of(envelope.sender, envelope.chain_id)
            check_transfer(envelope, chain.invariants.applied)

    def began_life(self, server: SimulatedServer, before: DurableState) -> None:
        """I12: check that *server* gives up the life in *before* only for a reason."""
        rollback = server.disk.rollback
        if (
            rollback and rollback.birth == before.birth
        ) or before.chain_id != self._chains.current.name:
            return
        charter = before.snapshot.charter
        if charter is not None and charter.names(server.uid, before.birth):
            raise InvariantViolation(
                PROGRESS,
                before.instance,
                f"{server.uid} gives up its vote although its disk is intact: a majority that "
                "includes it could decide nothing",
            )

    def after_event(self, server: SimulatedServer) -> None:
        """I10: check that *server* will respect the lease it knows of until that lease ends."""
        # An event that saves in the background ends, and sets its timers, when the save does.
        if server.driver is None or server.driver.is_saving or server.driver.is_starting:
            return
        bid = server.driver.replica.snapshot.master
        if bid is None:
            return
        self._check_former_masters(server, bid.uid)
        if bid.uid == server.uid:
            return
        master = self._servers[bid.uid]
        # A stalled server is in the middle of an event, and has not set its timers yet.
        if master.driver is None or master.stalled:
            return
        replica = master.driver.replica
        if replica.lease is not None and replica.snapshot.master == bid:
            check_respected(
                master=master.uid,
                trusted_seconds=master.true_seconds_left(replica.lease),
                follower=server.uid,
                respected_seconds=server.true_seconds_left(Timer.FOREIGN_LEASE),
            )

    def _check_former_masters(self, server: SimulatedServer, master: PeerID) -> None:
        """I10: check that no earlier master trusts a lease once *server* knows of *master*."""
        for other in self._servers.values():
            if other.uid == master or other.driver is None or other.stalled:
                continue
            former, replica = other.driver.replica, server.replica
            is_earlier = former.chain_id == replica.chain_id and former.instance < replica.instance
            if former.lease is not None and is_earlier:
                check_given_up(
                    former=other.uid,
                    trusted_seconds=other.true_seconds_left(former.lease),
                    witness=server.uid,
                    master=master,
                )
