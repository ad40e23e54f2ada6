"""
Checks the internal state of simulated servers, to catch a wrong state before it does harm.

Most wrong states do no visible harm. For example, a miscounted vote may never complete a quorum.
Without these checks, a random simulation would have to be lucky twice: first to reach the wrong
state, and then to see it do harm. So random simulations use these checks. Hand-written scenarios do
not, because their purpose is to show the harm.

The formal specification is in spec/.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from typing_extensions import override

from composable_paxos import Accepted, PaxosInstance, PeerID, Resolution
from multipaxos.chain.effects import Outbox, Timer
from multipaxos.chain.links import Chosen, DurableState, Outcome
from multipaxos.chain.messages import Answered, Envelope
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.invariants.applied_state import STATE_TRANSFER_MESSAGES
from multipaxos.instruments.invariants.leases import check_lease_respected
from multipaxos.instruments.invariants.names import PROGRESS
from multipaxos.instruments.invariants.non_members import check_receiver_is_member
from multipaxos.instruments.invariants.service_refinement import ServiceRefinementChecker
from multipaxos.instruments.invariants.step_coverage import StepCoverageChecker
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.servers.calls import ClientCall
from multipaxos.instruments.simulation.servers.chains import ChainRegistry
from multipaxos.instruments.simulation.servers.server import SimulatedServer
from multipaxos.speed.heartbeats import Heartbeats

_FOREIGN_LEASE = Timer.FOREIGN_LEASE
"""The timer that runs while a follower must respect the master's lease."""


@dataclass(eq=False)
class StateAudit:
    """
    Compares the servers' internal state and messages with what has really happened.

    *chains* holds the invariant checkers of each replicated log, which record what has happened.
    *now* is a function that returns the simulator's exact time. *rate_error* is the largest
    fraction by which a server's clock may run fast or slow.
    """

    chains: ChainRegistry
    servers: Mapping[PeerID, SimulatedServer]
    now: Callable[[], float]
    rate_error: float
    _last_saved: dict[PeerID, tuple[int, DurableState | None]] = field(default_factory=dict)
    _last_decision_hint: object = None
    _audited_roles: dict[type[PaxosInstance], type[PaxosInstance]] = field(default_factory=dict)

    def spec_checker(self, uid: PeerID, chain_id: str) -> StepCoverageChecker:
        """Return the checker that compares the chain of *uid* with the specification."""
        chain = self.chains.lookup(uid, chain_id)
        if chain.spec_checker is None:
            chain.spec_checker = StepCoverageChecker(
                chain.invariants.applied, self.now, self.rate_error
            )
        return chain.spec_checker

    def check_start(self, server: SimulatedServer) -> None:
        """Check the disk of a starting process against the specification."""
        disk = server.disk
        chain_id = disk.state.chain_id if disk.state else ""
        spec_checker = self.spec_checker(server.uid, chain_id)
        # ``disk.life`` is the server's incarnation number.
        incarnation, state = self._last_saved.get(server.uid, (disk.life, disk.state))
        if disk.state is not None and incarnation != disk.life and state != disk.state:
            spec_checker.rolled_back_servers.add(server.uid)
        spec_checker.run_check(spec_checker.on_start, server.uid, disk.state)

    def check_save(self, server: SimulatedServer, outbox: Outbox) -> None:
        """Check a save's Paxos votes and decisions against the specification."""
        assert outbox.save is not None
        state = outbox.save.state
        self._last_saved[server.uid] = server.disk.life, state
        spec_checker = self.spec_checker(server.uid, state.chain_id)
        if not spec_checker.abandoned_reason:
            spec_checker.on_save(server.uid, outbox)

    def check_answer(self, server: SimulatedServer, call: ClientCall, outcome: Outcome) -> None:
        """Check the answer to a client against the specification."""
        if isinstance(outcome, Chosen):
            spec_checker = self._spec_checker_for_reads(server)
            spec_checker.run_check(
                spec_checker.on_answer, server.uid, outcome.link, call.command, call.called_at
            )

    def _spec_checker_for_reads(self, server: SimulatedServer) -> StepCoverageChecker:
        replica = server.replica
        spec_checker = self.spec_checker(server.uid, replica.chain_id)
        spec_checker.needs_vouches[server.uid] = not replica.settings.lease_reads
        return spec_checker

    def check_master_lease(self, server: SimulatedServer) -> None:
        """Check that the specification allows *server* to rely on its lease as master."""
        replica = server.replica
        assert replica.lease is not None
        until = self.now() + server.true_seconds_left(replica.lease)
        spec_checker = self.spec_checker(server.uid, replica.chain_id)
        spec_checker.run_check(spec_checker.on_lease_trusted, server.uid, replica.instance, until)

    def watch_learner(self, replica: BaseReplicatedValue) -> None:
        """
        Make *replica* report each Paxos Accepted message that it counts as a vote.

        The invariant checkers then verify that the vote counts for the value that was really
        proposed.
        """
        # ``roles`` is the class that combines proposer, acceptor and learner. Subclass it only
        # once, and share the subclass among the servers: Python runs code faster if the objects
        # that it handles all have the same class.
        if replica.roles not in self._audited_roles:
            self._audited_roles[replica.roles] = self._make_audited_class(replica.roles)
        replica.roles = replica.paxos.__class__ = self._audited_roles[replica.roles]

    def _make_audited_class(self, roles: type[PaxosInstance]) -> type[PaxosInstance]:
        chain_of = self.chains.lookup
        servers = self.servers

        class Checked(PaxosInstance):
            @override
            def receive_accepted(self, message: Accepted) -> Resolution | None:
                replica = servers[self.uid].replica
                votes = chain_of(self.uid, replica.chain_id).invariants.votes
                votes.check_counted_vote(replica.instance, message, self.uid)
                return super().receive_accepted(message)

        return type("Audited", (Checked, roles), {})

    def check_message(self, envelope: Envelope) -> None:
        """Check that the message's claims are true, and that its receiver is allowed to get it."""
        if envelope.decided_by is not None:
            # The sender announces which proposal decided the previous link.
            hint = envelope.chain_id, envelope.instance, envelope.decided_by
            if hint != self._last_decision_hint:
                self._last_decision_hint = hint
                votes = self.chains.lookup(envelope.sender, envelope.chain_id).invariants.votes
                votes.check_announced_decision(
                    envelope.instance - 1, envelope.decided_by, envelope.sender
                )
        if type(envelope.message) in ServiceRefinementChecker.CHECKED_ON_SEND:
            spec_checker = self._spec_checker_for_reads(self.servers[envelope.sender])
            if not spec_checker.abandoned_reason:
                spec_checker.on_send(envelope)
        elif type(envelope.message) in STATE_TRANSFER_MESSAGES:
            chain = self.chains.lookup(envelope.sender, envelope.chain_id)
            chain.invariants.applied.check_transfer(envelope)
        # These messages carry data: Answered holds the result of a forwarded read.
        if type(envelope.message) in STATE_TRANSFER_MESSAGES or type(envelope.message) is Answered:
            chain = self.chains.lookup(envelope.sender, envelope.chain_id)
            membership_at_link = chain.invariants.applied.model.charter_before
            check_receiver_is_member(envelope, membership_at_link)

    def check_new_incarnation(self, server: SimulatedServer, before: DurableState) -> None:
        """
        Check that *server* had a valid reason to take a new birth.

        A new incarnation has no vote in the cluster. The valid reasons are that the server's disk
        was rolled back, that its chain was replaced, or that it is not a member.
        """
        rollback = server.disk.rollback
        was_rolled_back = rollback and rollback.incarnation_id == before.birth
        if was_rolled_back or before.chain_id != self.chains.current.name:
            return
        membership = before.snapshot.charter
        if membership is not None and membership.has_voter(server.uid, before.birth):
            raise InvariantViolation(
                PROGRESS,
                before.instance,
                f"{server.uid} gives up its vote although its disk is intact: a majority that "
                "includes it could decide nothing",
            )

    def check_follower_lease(self, server: SimulatedServer) -> None:
        """
        Check that the follower *server* respects the master's lease for long enough.

        As long as the master relies on that lease, the follower must not support another master.
        """
        # Skip the check while the server is saving to disk in the background. The server sets its
        # timers only when the save ends, so it is too early to check them.
        driver = server.driver  # It performs the replica's I/O; None while the server is down.
        if driver is None or driver.is_saving or driver.is_starting:
            return
        elected = driver.replica.snapshot.master
        lease_state = (
            elected,
            server.timers.get(_FOREIGN_LEASE),
            getattr(driver.replica, "respects_lease", None),
        )
        if lease_state == server.lease_seen or elected is None or elected.uid == server.uid:
            return
        master = self.servers[elected.uid]
        # Skip the check if the master is down or stalled. A stalled server is paused in the middle
        # of an event, and has not set its timers yet.
        if master.driver is None or master.stalled or master.has_clock_stopped:
            return
        replica = master.driver.replica
        if isinstance(replica, Heartbeats) and not replica.must_respect_lease(server.uid):
            return
        if replica.lease is not None and replica.snapshot.master == elected:
            server.lease_seen = lease_state
            check_lease_respected(
                master=master.uid,
                trusted_seconds=master.true_seconds_left(replica.lease),
                follower=server.uid,
                respected_seconds=server.true_seconds_left(_FOREIGN_LEASE),
            )
