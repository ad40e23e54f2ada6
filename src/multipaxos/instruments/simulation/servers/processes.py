"""The servers of a simulated cluster, as processes: they start, handle events, stall, and end."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import Any

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.effects import Answer, CopyReport, Outbox
from multipaxos.chain.links import Outcome, RequestID
from multipaxos.chain.messages import CORE_MESSAGES, Envelope, WhereAreYou
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.settings import Membership
from multipaxos.composition import check_sendable
from multipaxos.instruments.invariants.leases import STOPPED_CLOCK_RATE
from multipaxos.instruments.invariants.service_refinement import ServiceRefinementChecker
from multipaxos.instruments.invariants.violation import InvariantViolation, violation_from_assertion
from multipaxos.instruments.simulation.clock import Action
from multipaxos.instruments.simulation.disks.disk import SimulatedCrash
from multipaxos.instruments.simulation.network import LostBecause
from multipaxos.instruments.simulation.servers.assembly import CLUSTER, ClusterAssembly
from multipaxos.instruments.simulation.servers.audit import StateAudit
from multipaxos.instruments.simulation.servers.calls import ClientCall, SimulatedRequests
from multipaxos.instruments.simulation.servers.chains import CheckedChain
from multipaxos.instruments.simulation.servers.observers import FirstSeenRecorder
from multipaxos.instruments.simulation.servers.server import ReplicaSpec, SimulatedServer
from multipaxos.instruments.simulation.servers.slots import with_slots
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.driver import Driver
from multipaxos.runtime.monitoring.observers import Observers, fan_out, find_listeners
from multipaxos.runtime.ports import DriverHost, Storage, StorageError
from multipaxos.runtime.rollback_detection import RUN_ID_PREFIX, RollbackDetector
from multipaxos.speed.pipelining import Pipelining


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessParts:
    """The parts from which a new process of *server* builds its driver and its request handling."""

    server: SimulatedServer
    replica: BaseReplicatedValue
    storage: Storage
    make_driver: Callable[[DriverHost], Driver]
    """
    A function that builds a driver with the simulated disk, network and clock.

    Its argument holds the callbacks through which the driver reports to the server.
    """
    on_call: Callable[[RequestID, Command], None]
    """Reports a request to the checkers."""
    on_return: Callable[[RequestID, Outcome], None]
    """Reports a request's outcome to the checkers."""


class Processes(ClusterAssembly):
    """The servers as processes: they start, handle events, stall, and end."""

    def __init__(self, *arguments: Any, audited: bool = False, **options: Any) -> None:
        """Build the cluster. If *audited* is true, also check the servers' internal state."""
        super().__init__(*arguments, **options)
        self.expects_stray_chains = False
        """Whether servers may bootstrap a second, unrelated chain."""
        self.has_real_requests = False
        """
        Whether clients' requests pass through the code that handles them in a real server.

        Otherwise they go straight to the driver, as hand-written scenarios expect.
        """
        self.gathers_requests = False
        """Whether a server handles requests from the same instant in one batch."""
        self.build_service: Callable[[ProcessParts], Action] = self._build_default_service
        """
        The function that builds the driver and the request handling for each new process.

        It returns another function, which starts what was built.
        """
        self.on_copy_report: Callable[[SimulatedServer, CopyReport], None] = lambda *_: None
        """Receives what each server tells its processes about their local copies."""
        rate_error = self.settings.clock_rate_error
        audit = StateAudit(self.chains, self.servers, lambda: self.time.now, rate_error)
        self.audit = audit if audited else None
        """The checks of the servers' internal state; None unless *audited* was true."""

    def start(self, *uids: PeerID) -> None:
        """Start those of *uids* (by default, all) that are down and not disabled by an operator."""
        for uid in uids or self.uids:
            if self.servers[uid].is_enabled and not self.servers[uid].up:
                self._start(self.servers[uid])

    def restart(self, uid: PeerID) -> None:
        """Start *uid* again, from its disk."""
        self.start(uid)

    def prepare_to_stop(self, uid: PeerID) -> None:
        """Notify the process of *uid*, which must be up, that it is about to be stopped."""
        server = self.servers[uid]
        assert server.driver is not None, f"{uid} is down"
        # The gate runs an event at once, or queues it while the process is paused.
        server.gate.run(partial(server.driver.run, server.replica.prepare_to_stop))

    def hand_over(self, uid: PeerID, successor: PeerID) -> None:
        """Ask the process of *uid*, which must be up, to make *successor* the master."""
        server = self.servers[uid]
        assert server.driver is not None, f"{uid} is down"
        server.gate.run(partial(server.driver.run, server.replica.hand_over, successor))

    def stop(self, uid: PeerID) -> None:
        """
        End the process of *uid* cleanly, between two events.

        If the process is saving in the background, that save is completed first.
        """
        server = self.servers[uid]
        driver = server.driver

        def end() -> None:
            assert driver is not None
            driver.stop()
            self._end_process(server, "stopped")

        if driver is not None:
            server.gate.run(end)

    def crash(self, uid: PeerID) -> None:
        """End the process of *uid* at once, as ``kill -9`` does: memory is lost, the disk stays."""
        server = self.servers[uid]
        if server.up:
            self._end_process(server, "crashed")

    def fail_power(self, uid: PeerID, *, amount: float = 0.0) -> None:
        """
        Cut the power of *uid*: its host reboots, and its disk loses what was not synced.

        *amount* is the fraction of the unsynced data that reaches the disk anyway.
        """
        self.crash(uid)
        server = self.servers[uid]
        server.reboots += 1
        damage = server.disk.lose_power(amount)
        if damage:
            server.trace.record("disk", {"fault": damage})

    def set_clock_rate(self, uid: PeerID, rate: float) -> None:
        """Let the clock of *uid* run at *rate* from now on."""
        server = self.servers[uid]
        server.clock.set_rate(rate)
        self.fastest_rate = max(self.fastest_rate, rate)
        server.trace.record("clock rate", {"rate": rate})

    def pause(self, uid: PeerID, *, stops_clock: bool = False) -> None:
        """
        Pause the process of *uid*: its gate queues all events.

        Its clock keeps running, unless *stops_clock* is true, as in some paused virtual machines.
        """
        server = self.servers[uid]
        server.gate.is_paused = True
        server.trace.record("paused", {})
        if stops_clock:
            server.rate_before_stop = server.clock.rate
            server.has_clock_stopped = True
            self.set_clock_rate(uid, STOPPED_CLOCK_RATE)

    def _restart_clock(self, server: SimulatedServer) -> None:
        if server.rate_before_stop is not None:
            self.set_clock_rate(server.uid, server.rate_before_stop)
            server.rate_before_stop = None

    def resume(self, uid: PeerID) -> None:
        """Resume the process of *uid*, starting with its queued events."""
        server = self.servers[uid]
        self._restart_clock(server)
        server.trace.record("resumed", {})
        server.stalled = False
        server.gate.resume()

    def live(self) -> list[SimulatedServer]:
        """Return the servers that are up."""
        return [server for server in self.servers.values() if server.up]

    def enabled(self) -> list[PeerID]:
        """Return the servers that have not been disabled by an operator."""
        return [uid for uid, server in self.servers.items() if server.is_enabled]

    def chain_of(self, server: SimulatedServer) -> CheckedChain:
        """Return the replicated log that the running *server* has, or is about to create."""
        return self.chains.lookup(server.uid, server.replica.chain_id)

    def trusting(self) -> list[PeerID]:
        """Return the servers that believe they hold the master's lease, and so may read locally."""
        return [server.uid for server in self.servers.values() if server.trusts_lease]

    def send(self, envelope: Envelope) -> None:
        """
        Send *envelope* over the simulated network. All servers send their messages this way.

        If :attr:`is_manual` is true, the message is held until it is delivered explicitly.
        """
        rollback = self.servers[envelope.sender].disk.rollback
        # WhereAreYou only asks for a peer's position, so it is harmless after a disk rollback.
        if rollback and not rollback.is_detected and type(envelope.message) is not WhereAreYou:
            rollback.has_run_undetected = True
        if type(envelope.message) not in CORE_MESSAGES:  # An optional feature's own message.
            check_sendable(self.servers[envelope.sender].replica, envelope.message)
        if self.audit is not None:
            self.audit.check_message(envelope)
        if self.is_manual:
            self.manual.held.append(envelope)
        elif self.addresses.are_enabled and not self.addresses.encode(envelope):
            # This run also simulates network addresses and the real wire format.
            self.dropped(envelope, LostBecause.ADDRESS)
        else:
            self.network.send(envelope)

    # -- internals ---------------------------------------------------------------------------------

    def _start(self, server: SimulatedServer) -> None:
        disk = server.disk
        observer = self._make_observer(server)
        try:
            storage = disk.open()
            state = storage.load()
        except StorageError as error:
            disk.release()
            server.halted = str(error)
            server.trace.halted(server.halted)
            return
        self._expect_unrelated_chain(server.uid)
        server.starts += 1
        server.halted = None
        has_saved_state = state is not None
        server.trace.started(memory=has_saved_state)
        recovered_outbox = disk.recovered_outbox
        disk.recovered_outbox = None
        if recovered_outbox is not None:
            # The previous process died during a save that still reached the disk. Report that save
            # now, because the observers have not seen it yet.
            observer.saved(recovered_outbox)
        custom_spec = self.equipment.get(server.uid)
        spec = custom_spec or ReplicaSpec(self.replica_class, self.settings)
        replica_class: Any = spec.replica_class
        # Add __slots__ to the replica's class for speed, but only with the standard driver. A
        # custom driver class may read vars() of the replica, which slots would leave empty.
        if self.has_real_requests and self.driver_class is Driver:
            replica_class = with_slots(replica_class)
        replica = replica_class(
            membership=Membership(
                cluster=CLUSTER, uid=server.uid, servers=self.listed_by(server.uid)
            ),
            settings=spec.settings,
            machine=self.machine,
            state=state,
            rng=Random(f"{self.seed}/{server.uid}/{server.starts}"),
        )
        replica.wall_microseconds = server.clock.wall_microseconds
        replica.boot_id = str(server.reboots)
        if replica.founding is not None:
            server.backup = None
        replica.backup = replica.backup or server.backup
        if self.audit is not None:
            self.audit.check_start(server)
            self.audit.watch_learner(replica)
        self.invariants.quorums.set_policy(server.uid, replica.choose_quorums)
        start = self.build_service(
            ProcessParts(
                server=server,
                replica=replica,
                storage=storage,
                make_driver=partial(self._make_driver, server, replica, storage, observer),
                on_call=partial(self._on_call, server),
                on_return=partial(self._on_answer, server),
            )
        )
        if disk.crash_point or disk.fails_next_save:
            server.note_outboxes()  # So that an interrupted save leaves a recovered_outbox.
        fan_out(find_listeners("process_began", self.observers))(server)
        server.gate.run(start)

    def _build_default_service(self, process: ProcessParts) -> Action:
        """
        Build the driver for *process*, and return the function that starts the driver.

        If :attr:`has_real_requests` is true, also build the object with which a real server takes
        clients' requests and passes them to the driver.
        """
        server = process.server
        host = DriverHost(
            on_answer=lambda answer: process.on_return(answer.request_id, answer.outcome),
            on_halt=lambda _reason: None,
        )
        if not self.has_real_requests:
            return process.make_driver(host).start
        requests = server.requests = SimulatedRequests(
            f"{server.uid}{server.starts}",
            process.replica,
            server.clock,
            batches_requests=self.gathers_requests,
            on_call=process.on_call,
            on_return=process.on_return,
        )
        requests.driver = process.make_driver(
            replace(
                host,
                on_answer=requests.answer,
                on_answer_delayed=requests.answer_delayed,
                on_idle=requests.resume,
                on_changes=requests.change_log.record,
            )
        )
        return requests.driver.start

    def _make_driver(
        self,
        server: SimulatedServer,
        replica: BaseReplicatedValue,
        storage: Storage,
        observer: Observers,
        host: DriverHost,
    ) -> Driver:
        update_addresses = self.addresses.connect(replica, server.ask_where)
        server.driver = self.driver_class(
            replica,
            host=replace(
                host,
                on_halt=partial(self._on_halted, server),
                on_copy_report=lambda report: self.on_copy_report(server, report),
                on_cluster_config=fan_out([update_addresses, host.on_cluster_config]),
                stopwatch=lambda: server.disk.busy_seconds,
            ),
            storage=storage,
            messenger=self,
            clock=server.clock,
            observer=observer,
            worker=server.worker,
            rollback_detector=self._make_rollback_detector(server, replica),
        )
        return server.driver

    def _make_rollback_detector(
        self, server: SimulatedServer, replica: BaseReplicatedValue
    ) -> RollbackDetector:
        detector = RollbackDetector(
            replica,
            run_id=f"{RUN_ID_PREFIX}{server.starts}",
            saves=server.disk.file_saves,
            # A starting server normally waits for its peers to confirm that its disk was not
            # rolled back. Skip that wait in a hand-written scenario, where time stands still and
            # the scenario decides the order of events.
            wait_seconds=0.0 if self.is_manual else replica.settings.rejoin_seconds,
        )
        is_first_incarnation = not server.disk.life
        is_first_start = self.is_founded and server.starts == 1 and is_first_incarnation
        if is_first_start and not self.addresses.are_enabled:
            # The simulation pretends that the cluster was already running. So this first start is
            # not a real one, and the server need not check whether its disk was rolled back.
            detector.unverified_count = None
        return detector

    def _make_observer(self, server: SimulatedServer) -> Observers:
        """Return an observer that reports a new process's actions to the trace and the checkers."""
        uid = server.uid
        on_disk = self.chains.on_disk
        check = on_disk(uid, server.disk.state).invariants.observer(uid)

        def check_saved(outbox: Outbox) -> None:
            assert outbox.save is not None
            state = outbox.save.state
            before = check.before
            if before is not None and state.founding and state.founding is before.founding:
                if state.birth != before.birth and self.audit is not None:
                    self.audit.check_new_incarnation(server, before)
                check.saved(outbox)
            else:
                check.cluster = on_disk(uid, state).invariants
                check.saved(outbox)
                # Look up the chain again, because a vote in this save may have just created it.
                on_disk(uid, state)
            if self.audit is not None:
                self.audit.check_save(server, outbox)
            # Let a planned crash happen here, after the checkers have seen the save and before any
            # message is sent.
            server.disk.crash_if_due()

        def check_delivered(envelope: Envelope) -> None:
            if type(envelope.message) in ServiceRefinementChecker.CHECKED_ON_DELIVERY:
                check.delivered(envelope)
                if self.audit is not None:
                    self.audit.spec_checker(uid, envelope.chain_id).on_delivery(envelope)

        others = list(self.observers)
        if issubclass(self.class_of(uid), Pipelining):
            # Pipelined links refer to each other by tags, which are short ids.
            others.append(
                FirstSeenRecorder(self.tags_first_seen, partial(self._event_start_time, server))
            )
        # Put the trace before the checks, so that it also records an event that fails a check.
        earlier = (server.trace, *others) if server.trace.sinks else others
        on_saved: Callable[[Outbox], None] = check_saved
        if self.traced:
            on_saved = partial(_check_and_trace_failure, earlier, check_saved)
        checks = SimpleNamespace(
            sent=check.sent,
            saved=on_saved,
            timer_set=server.note_timer,
            delivered=check_delivered,
        )
        return Observers(*earlier, checks)

    def _expect_unrelated_chain(self, uid: PeerID) -> None:
        """
        Prepare the checkers for a second, unrelated chain, if the server *uid* could create one.

        It could if none of the servers in its configuration has any saved state. This does nothing
        unless :attr:`expects_stray_chains` is true.
        """
        if not self.expects_stray_chains:
            return
        states = {peer: server.disk.state for peer, server in self.servers.items()}
        blank = [peer for peer, state in states.items() if state is None or state.is_blank]
        if {*self.listed_by(uid)} <= {*blank}:
            members = [peer for peer, state in states.items() if state and state.founding]
            self.chains.expect_bootstrap([*blank, *members])

    @override
    def _handle_event(self, server: SimulatedServer, event: Action | Envelope) -> None:
        driver = server.driver
        server.clock.is_handling_event = True
        self.acting = server.uid
        try:
            if not isinstance(event, Envelope):
                event()
            elif driver is not None:
                driver.receive(event)
        except AssertionError as error:
            if not self.tolerant:
                raise
            self._halt_on_assertion(server, error)
        except SimulatedCrash:
            if driver is not None and server.driver is driver:
                loses_power = server.loses_power
                server.loses_power = False
                if loses_power:
                    self.fail_power(server.uid, amount=server.disk.written_fraction)
                else:
                    self.crash(server.uid)
        server.clock.is_handling_event = False
        if driver is not None and server.driver is driver:
            self._check_after_event(server, driver)
        if server.stalled:
            self.resume(server.uid)

    def _check_after_event(self, server: SimulatedServer, driver: Driver) -> None:
        if driver.replica.lease or driver.replica.snapshot.master:
            self._check_leases(server)
        if driver.is_saving:
            self._check_readable(server)

    def _check_readable(self, server: SimulatedServer) -> None:
        """
        Check that every link that *server* has applied was chosen by Paxos.

        This is called during a background save, because clients can read the server's state then.
        """
        saved = server.disk.state
        replica = server.replica
        if saved is not None and saved.founding and saved.chain_id == replica.chain_id:
            checks = self.chains.on_disk(server.uid, saved).invariants
            checks.run_check(checks.applied.check_position, server.uid, replica.instance)

    def _check_leases(self, server: SimulatedServer) -> None:
        """
        Check how *server* treats the master's lease, as the master or as a follower.

        The check is skipped if nothing relevant has changed since the last check.
        """
        replica = server.replica
        if replica.lease is None:
            if self.audit is not None:
                self.audit.check_follower_lease(server)
            return
        lease_state = (
            replica.instance,
            server.timers.get(replica.lease),
            replica.paxos.proposal_id,
        )
        if lease_state == server.lease_seen or server.has_clock_stopped:
            return
        server.lease_seen = lease_state
        invariants = self.chain_of(server).invariants
        invariants.run_check(
            invariants.leases.check_server,
            server.uid,
            lambda: server.trusts_lease and not server.has_clock_stopped,
        )
        if self.audit is not None and server.trusts_lease:
            self.audit.check_master_lease(server)

    def _end_process(self, server: SimulatedServer, kind: str) -> None:
        assert server.driver is not None
        server.trace.record(kind, {})
        server.worker.close()
        server.driver.stop()
        server.stalled = False
        self._on_halted(server, server.halted)

    def _on_halted(self, server: SimulatedServer, reason: str | None) -> None:
        server.halted = reason
        server.driver = server.requests = None
        server.clock.cancel_all()
        self._restart_clock(server)
        server.has_clock_stopped = False
        server.gate.reset()
        # The messages that are still queued for the server (its mail) do not count as delivered.
        self.network.delivered -= len(server.mail)
        server.mail.clear()
        server.disk.release()
        fan_out(find_listeners("process_ended", self.observers))(server)

    def _halt_on_assertion(self, server: SimulatedServer, error: AssertionError) -> None:
        """Halt *server* because one of its own assertions failed."""
        self._record_violation(violation_from_assertion(error))
        server.trace.halted(str(error))
        self._on_halted(server, str(error))

    def _stall(self, server: SimulatedServer, seconds: float) -> None:
        driver = server.driver
        if driver is None:
            # There is no process left to stall. The save that triggered the stall comes from the
            # simulator itself, which is rolling the disk back.
            return
        self.pause(server.uid)
        server.stalled = True
        server.clock.is_handling_event = False
        self.time.run_until(self.time.now + seconds)
        if server.driver is not driver:
            # Killed while stalled: the rest of the event never happens.
            raise SimulatedCrash
        server.clock.is_handling_event = True
        self.acting = server.uid

    @override
    def _deliver(self, envelope: Envelope) -> bool:
        server = self.servers[envelope.receiver]
        if server.driver is None:
            return False
        if server.gate.is_paused:
            if not server.mail:
                server.gate.run(partial(self._deliver_queued, server))
            server.mail.append(envelope)
        elif self.addresses.are_enabled:
            server.mail.append(envelope)
            self._handle_event(server, partial(self._deliver_queued, server))
        else:
            self._handle_event(server, envelope)
        return True

    def _deliver_queued(self, server: SimulatedServer) -> None:
        """Deliver all messages that are queued for *server* in one batch."""
        queued = server.mail
        server.mail = []
        assert server.driver is not None, "a process that has ended has no pending messages"
        if self.addresses.are_enabled:
            queued = [decoded for decoded in map(self._decode, queued) if decoded]
        if queued:
            server.driver.receive(*queued)

    def _decode(self, envelope: Envelope) -> Envelope | None:
        decoded = self.addresses.decode(envelope)
        if decoded is None:
            self.dropped(envelope, LostBecause.ADDRESS)
        elif self.traced:
            self.transmissions.share_number(envelope, decoded)
        return decoded

    def _on_call(self, server: SimulatedServer, request_id: RequestID, command: Command) -> None:
        if request_id not in self.calls:
            # A server or our Redis proxy has created this request. Keep the time of the first
            # attempt: a proxy may retry at another server while the first can still answer.
            first_try = self.own_calls.get(request_id)
            called_at = self.time.now if first_try is None else first_try.called_at
            self.own_calls[request_id] = ClientCall(
                request_id=request_id,
                command=command,
                called_at=called_at,
                on_return=lambda: None,
            )
            server.trace.called(request_id, command)

    def _on_answer(self, server: SimulatedServer, request_id: RequestID, outcome: Outcome) -> None:
        call = self.calls.get(request_id) or self.own_calls[request_id]
        chain = self.chain_of(server)
        earlier = call.outcome if call.chain is chain else None
        answer = Answer(request_id, outcome)
        if call.outcome is None and self.traced:
            server.trace.returned(request_id, call.command, outcome)
        chain.invariants.check_return(server.uid, call.command, answer, earlier=earlier)
        if self.audit is not None:
            self.audit.check_answer(server, call, outcome)
        if call.outcome is None:
            call.chain = chain
            call.outcome = outcome
            call.answered_by = server.uid
            call.returned_at = self.time.now
            call.on_return()


def _check_and_trace_failure(
    observers: Iterable[object], check: Callable[[Outbox], None], outbox: Outbox
) -> None:
    """Run *check* on a save. If it fails, first report the outbox's events to the *observers*."""
    try:
        check(outbox)
    except InvariantViolation:
        for event in outbox.events:
            Observers(*observers).happened(event)
        raise
