"""
One server of the cluster: connects the consensus protocol to the disk, the peers and the clients.

:class:`Node` is all of a server except the sockets for its clients, which a subclass adds. It wires
together the replica and the driver.

A server is reported as "cut off" if it cannot reach a majority, or stays behind its peers; see
:mod:`.health.connectivity`.
"""

import os
import sys
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from composable_paxos import PeerID
from multipaxos.chain.downtime import is_estimate
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Chosen, DecidedLink, Link, NewMaster, Update, Updates
from multipaxos.chain.messages import ChainMessage, Envelope, Forward, IAmAt, WhereAreYou
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.composition import NON_TEXTBOOK_GROUP, custom_messages
from multipaxos.configuration.advice import (
    add_options_to_commands,
    lost_quorum_advice,
)
from multipaxos.configuration.cluster_key import fingerprints_of
from multipaxos.configuration.config import Address
from multipaxos.front_end.role import Role
from multipaxos.loop.garbage_collection import free_gradually
from multipaxos.loop.reactor import Timeout
from multipaxos.loop.save_thread import SaveThread
from multipaxos.loop.time_slices import TimeSlicer
from multipaxos.loop.timers import BootTimeClock
from multipaxos.machines.charter import Charter
from multipaxos.machines.keyspace.entries import SECOND
from multipaxos.machines.keyspace.incremental_scan import Steps
from multipaxos.machines.pipelines import SCRIPT, TRANSACTION, LargeRequest, measure_if_large
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.runtime.driver import Driver, Observer
from multipaxos.runtime.node.change_log import ChangeLog
from multipaxos.runtime.node.copy_reporter import CopyReporter
from multipaxos.runtime.node.health import status
from multipaxos.runtime.node.health.alarms import UNDECIDED_SECONDS, active_alarms
from multipaxos.runtime.node.health.connectivity import ConnectivityMonitor
from multipaxos.runtime.node.health.measurements import SLOW_SAVE_SECONDS, Health
from multipaxos.runtime.node.health.quorum_loss import (
    QuorumLossCheck,
    RecoveryRefusedError,
    StillProbingError,
)
from multipaxos.runtime.node.health.status import ServerAddresses
from multipaxos.runtime.node.internal_errors import InternalErrors
from multipaxos.runtime.node.logins import Logins
from multipaxos.runtime.node.operator_log import OperatorLog
from multipaxos.runtime.node.reloading.cluster_key_reloader import ClusterKeyReloader
from multipaxos.runtime.node.reloading.users_reloader import UsersReloader
from multipaxos.runtime.node.removal_notifier import RemovalNotifier
from multipaxos.runtime.node.removal_record import RemovalRecordFile
from multipaxos.runtime.node.requests.old_versions import why_version_unserved
from multipaxos.runtime.node.requests.peer_commands import PeerCommands
from multipaxos.runtime.node.requests.submission import ServerRequests
from multipaxos.runtime.node.slow_link_thread import SlowLinkThread
from multipaxos.runtime.options import ServerOptions
from multipaxos.runtime.peers.address_book import PeerPosition
from multipaxos.runtime.peers.faults import FaultyMessenger, parse_faults
from multipaxos.runtime.peers.messenger import PeerMessenger
from multipaxos.runtime.peers.old_peers import describe_old_peer, new_run_id
from multipaxos.runtime.peers.repeater import Repeater
from multipaxos.runtime.peers.stream_sender import RETRY_SECONDS_MAX
from multipaxos.runtime.ports import DriverHost, Storage, StorageError
from multipaxos.runtime.rollback_detection import RollbackDetector
from multipaxos.runtime.storage import LogStorage
from multipaxos.runtime.storage.base import FileStorage
from multipaxos.server_status import Outsider, ServerStatus
from multipaxos.speed.express import Express
from multipaxos.speed.local_copies import LocalCopies
from multipaxos.strategies.hand_over import HandingOver
from multipaxos.system.clock import clock_name
from multipaxos.system.memory import OUT_OF_MEMORY, is_out_of_memory
from multipaxos.trace import TraceObserver
from multipaxos.trace.quorums import quorums_for_header

if TYPE_CHECKING:
    from multipaxos.runtime.tls.certificate import ServerCertificate


DISK_PROBE_SECONDS = 60.0
"""A server that has saved nothing for this long saves its state again, to test its disk."""
LONG_STOP_SECONDS = 10
"""A stop is logged if the chain counts this much time for it, as much as a lock's usual lease."""
POLLS_PER_ALARM_CHECK = 10
"""
The number of periodic health checks (polls) between two checks of the alarms.

The alarms are checked less often because checking them needs calls to the file system.
"""

BUG_HALT_REASON = "there is a bug in the program, shown in the log; please report it"
"""The reason that a server gives when an exception stops it."""


class Node:
    """
    Connects the consensus protocol to the disk, clock and peers, and reports the server's status.

    A node also checks its own health about once a second. A node that was stopped cannot be started
    again.
    """

    def __init__(  # noqa: PLR0913 - its parts and callbacks
        self,
        options: ServerOptions,
        *,
        replica: BaseReplicatedValue,
        storage: Storage,
        observer: TraceObserver,
        driver_observer: Observer | None,
        certificate: "ServerCertificate | None",
        clock: BootTimeClock,
        reactor: Any,
        on_halt: Callable[[str], None],
        warn: Callable[[str], None],
    ) -> None:
        """
        Put the parts together; nothing happens before :meth:`start`.

        *observer* writes the trace, a record of the protocol's events. The argument
        *driver_observer* is None unless the server has metrics. In that case it is a second
        observer, which passes each event to both the trace and the metrics.

        *on_halt* receives the reason if the server stops by itself. *warn* receives warnings for
        the operator.
        """
        self.options = options
        self.config = options.config
        self.uid = options.uid
        self.cluster = options.config.cluster
        self.value_bytes_max = options.config.value_bytes_max
        self.machine = replica.newest_machine
        self.storage = storage
        self.observer = observer
        self.clock = clock
        self.reactor = reactor
        # For each peer, the id of its chain and the link number in its first message.
        self.first_peer_positions: dict[str, PeerPosition] = {}
        self.warn = warn
        self.is_unoptimized = NON_TEXTBOOK_GROUP in options.without  # As with --plain.
        self.replica = replica
        self.log = OperatorLog(replica, clock.seconds)
        self.internal_errors = InternalErrors(self.uid, clock.seconds)
        self._removal_record = RemovalRecordFile(replica, options.directory, warn)
        self.certificate = certificate
        self._poll_timer = Timeout()
        self._polls = 0
        self._is_started = False

        # Each part uses only those above it.
        self._build_messenger()
        self._build_monitors()
        self._build_requests()
        self._build_credentials()
        self._build_driver(driver_observer, on_halt)
        self._connect_messenger_to_driver()

    def _build_messenger(self) -> None:
        """Make what sends to the peers. It can hand on messages only once there is a driver."""
        self.messenger = PeerMessenger(
            self.config,
            self.options.uid,
            lambda *_: None,  # A placeholder for the real message handler.
            self.observer.datagram_refused,
            position=lambda: (self.replica.chain_id, self.replica.instance),
            send_probe=self._send_probe,
            tcp_only=self.options.transport == "tcp",
            custom_messages=custom_messages(self.replica),
            rng=self.replica.rng,
            on_peer_status=self._on_peer_status,
            now=self.clock.seconds,
        )
        self.messenger.blocked_tcp.on_change = self.log.report_tcp_status
        self.messenger.old_peers.on_found = partial(self.log.warning_event, "old peer")
        self._repeater = Repeater(self.replica, self.clock, self.messenger.repeat)
        self.messenger.on_repeatable = self._repeater.add
        self.last_heard = self.messenger.last_heard  # The time of each peer's last message.
        self.fault_injector: FaultyMessenger | None = None
        if self.options.takes_faults:
            self.fault_injector = FaultyMessenger(
                self.messenger, self.reactor.callLater, self.replica.rng, self.observer.dropped
            )

    def _build_monitors(self) -> None:
        """Make what judges the peers and the disk, from what the messenger and storage see."""
        self.connectivity = ConnectivityMonitor(
            self.replica,
            self.clock.seconds,
            send_probe=self._send_probe,
            request_catch_up=self._request_catch_up,
            log=self.log,
            advice_for=self.connection_advice,
        )
        self.health = Health(self.replica, self.messenger, self.clock.seconds)
        self._save_counts = self.health.saves.counts
        self._quorum_loss = QuorumLossCheck(self.replica, self.last_heard, self.clock.seconds)
        self._saves_seen = self.storage.saves
        self._saved_at = self.clock.seconds()

    def _build_requests(self) -> None:
        """Make what admits clients' requests, and records the changes for their watches."""
        self.change_log = ChangeLog(self.replica.instance, partial(free_gradually, self.reactor))
        self.time_slicer = TimeSlicer(self.reactor)
        request_trace = self.observer if self.observer.sinks else None
        self.requests = ServerRequests(
            self.replica,
            self.reactor,
            self.time_slicer,
            self.change_log,
            trace=request_trace,
            stopwatch=self.clock.seconds,
        )
        # If protected, a small database 0 accepts writes even when the storage quota is used up.
        self.requests.admission.protects_database_0 = self.options.protects_database_0
        if not self.machine.is_built_in:
            # A command of a user-defined state machine is refused until all members support it.
            commands = PeerCommands(
                self.replica, self._send_notice, self.connectivity.unresponsive_peers
            )
            self.requests.admission.peer_commands = commands
        self._copy_reporter = None
        if isinstance(self.replica, LocalCopies):
            self._copy_reporter = CopyReporter(
                self.replica,
                self.options.directory,
                self.reactor,
                lambda event: self.driver.run(event),  # noqa: PLW0108 - there is no driver yet
            )

    def _build_credentials(self) -> None:
        """Make what checks logins, and rereads the cluster's key and users."""
        self.key_reloader = ClusterKeyReloader(
            self.config, self.messenger.encryption, self.reactor, self.warn
        )
        self.logins = Logins(self.config, self.reactor, self.log)
        self.users_reloader = UsersReloader(
            self.config,
            self.logins,
            self.reactor,
            self.warn,
            replica=self.replica,
            requests=self.requests,
        )

    def _build_driver(
        self, driver_observer: Observer | None, on_halt: Callable[[str], None]
    ) -> None:
        """Make what runs the replica, and answers the requests."""
        # Creating event objects takes time, so the protocol does it only if they are observed.
        if driver_observer is None and self.observer.sinks:
            driver_observer = self.observer
        self.replica.is_watched = driver_observer is not None
        if isinstance(self.replica, Express):  # The protocol's optimized fast path.
            self.replica.events_are_only_counted = (
                self.replica.is_watched and not self.observer.sinks
            )
        self.driver = self.requests.driver = self._make_driver(
            DriverHost(
                on_answer=self.requests.answer,
                stopwatch=self.clock.seconds,
                on_saved=self.record_save,
                on_halt=partial(self._on_halted, on_halt),
                on_changes=self.change_log.record,
                on_copy_report=self._copy_reporter.write if self._copy_reporter else lambda _: None,
                on_answer_delayed=self.requests.answer_delayed,
                on_learned=self.link_learned,
                on_exception=lambda: self.halt_after_error(sys.exception()),
                on_cluster_config=self._membership_changed,
                on_warning=self.warn,
                on_idle=self.requests.resume,
                peers_busy_seconds=self.messenger.large_messages.busy_seconds,
            ),
            driver_observer,
        )
        self._link_thread = self.replica.background = SlowLinkThread(
            self.driver, self.change_log, self.reactor, self.clock.seconds
        )
        self.observer.began = lambda: self.driver.event_started_at

    def _connect_messenger_to_driver(self) -> None:
        """Let the peers' messages reach the driver, and notify servers of their removal."""
        self.messenger.on_large_message = self.driver.expect_slow_save
        self.messenger.accepts_large_request = self._accepts_large_request
        self.messenger.preprocess = self._preprocess_large_message
        self.messenger.on_envelopes = self._receive
        self._removal_notifier = RemovalNotifier(
            self.replica, self.messenger, self.connectivity, self.config, self.warn
        )
        self.messenger.on_datagram_refused = self._removal_notifier.on_message_refused
        self.messenger.on_removal_notice = lambda notice, source: self.driver.run(
            notice.apply_to, self.replica, source
        )

    def _make_driver(self, host: DriverHost, driver_observer: Observer | None) -> Driver:
        """
        Return the driver that runs the protocol on the real disk, network and clock.

        The simulator overrides this method.
        """
        options = self.options
        wait_seconds = self.config.settings.rejoin_seconds
        if options.transport == "tcp":
            # Wait longer for the peers' replies: a peer that failed to connect while this server
            # was down backs off before it tries again.
            wait_seconds += RETRY_SECONDS_MAX
        save_thread = SaveThread(self.reactor.callFromThread) if options.owns_process else None
        return Driver(
            self.replica,
            host=host,
            storage=self.storage,
            messenger=self.fault_injector or self.messenger,
            clock=self.clock,
            observer=driver_observer,
            worker=save_thread,
            rollback_detector=RollbackDetector(
                self.replica,
                run_id=new_run_id(),
                saves=self.storage.saves,
                wait_seconds=wait_seconds,
                is_restored=options.is_restored,
            ),
        )

    def start(self) -> None:
        """Start serving."""
        self._is_started = True
        self.observer.header(
            "server",
            cluster=self.cluster,
            servers=self.replica.membership.servers,
            clock=clock_name(),
            about={
                "process": os.getpid(),
                "strategies": self.options.strategies,
                "state": self.machine.kind,
                "sessions_max": self.config.settings.sessions_max,
                "lease_reads": self.config.settings.lease_reads,
                **quorums_for_header(self.replica.usual_quorums),  # Those of all links but link 0.
            },
        )
        has_saved_state = self.replica.saved is not None
        self.observer.started(memory=has_saved_state)
        has_crashed = self._set_running_flag(is_running=True)
        self.log.report_start(has_crashed=has_crashed)
        self.internal_errors.start()
        self.driver.start()
        self.key_reloader.start()
        self.users_reloader.start()
        self._schedule_poll()
        if self.certificate is not None:
            self.certificate.start(self.reactor)

    def stop(self) -> None:
        """Stop receiving and sending, and close the storage; the reactor closes the sockets."""
        is_running = self._is_started and not self.driver.halted
        self.driver.stop()
        self.internal_errors.stop()
        self._link_thread.cancel()
        self.clock.stop()
        self.key_reloader.stop()
        self.users_reloader.stop()
        self.logins.close()
        self._poll_timer.cancel()
        if self._copy_reporter is not None:
            self._copy_reporter.stop()
        if self.certificate is not None:
            self.certificate.stop()
        self.close_ports()
        self.requests.admission.close()
        self.messenger.close()
        if self._is_started:
            self._set_running_flag(is_running=False)
        self.storage.close()
        if is_running:
            self.observer.stopped()
            self.log.info_event("stop", f"stops after link {self.instance - 1}")
        elif self._is_started:
            self.log.warning_event("halt", f"has halted by itself, after link {self.instance - 1}")
        self._is_started = False
        self.observer.close()

    def halt_after_error(self, error: BaseException | None) -> None:
        """Halt the server, because the unexpected *error* may have left its state half updated."""
        reason = OUT_OF_MEMORY if is_out_of_memory(error) else BUG_HALT_REASON
        self.driver.halt(reason)

    def record_save(self, seconds: float) -> None:
        """Count a save that took *seconds*, and log it if it was slow."""
        is_slow = seconds > SLOW_SAVE_SECONDS and not (
            # Do not blame the disk while a thread is busy with a large link or message.
            self.replica.is_applying or self.messenger.large_messages.busy_seconds() > 0
        )
        self._save_counts[is_slow] += 1
        self.requests.throttle.record_save(seconds)
        if is_slow:
            self.log.report_slow_save(seconds)
        if getattr(self.driver.storage, "is_writing_checkpoint", False):
            self.driver.expect_slow_save()

    def _receive(self, *envelopes: Envelope) -> None:
        self.driver.receive(*envelopes)
        self._repeater.forget_settled()  # A forwarded read is settled without a link.

    def link_learned(self, link: Link) -> None:
        """React to the newly decided *link*."""
        self._repeater.forget_settled()
        if type(link) is Updates:
            if link.passed >= LONG_STOP_SECONDS * SECOND and is_estimate(link):
                self.log.report_counted_stop(link.passed // SECOND)
            for update in link.updates:
                if update.command[0] == TRANSACTION:
                    self.transaction_learned(update)
        elif type(link) is NewMaster:
            # Log the master, and pass on how much of the previous master's lease was left. The
            # lease timer still shows that time, because it has not been restarted yet.
            self.log.report_chain(lease_seconds=self.driver.seconds_left(Timer.FOREIGN_LEASE))

    def transaction_learned(self, update: Update) -> None:
        """React to a decided transaction, such as a script's writes. Does nothing by default."""

    def on_cut_off(self, reason: str) -> None:
        """
        React to a health check that has found this server cut off from the cluster.

        This is called after every such check. It does nothing by default.
        """

    def close_ports(self) -> None:
        """Disconnect all clients: the server is stopping. Does nothing by default."""

    # -- the interface for the client port and for monitoring --------------------------------------

    @property
    def instance(self) -> int:
        """The number of the link that is being decided."""
        return self.replica.instance

    @property
    def phase(self) -> str:
        """The server's state in words, such as "joining", "serving" or "cut off"."""
        phase = status.phase(self.replica)
        if phase == "serving" and self.connectivity.why_cut_off:
            return "cut off"
        return phase

    def read_stale(self, command: Command) -> Chosen | None:
        """Read from this server's own state; return None while it has no state yet."""
        if self.replica.memoryless:
            return None
        if reason := why_version_unserved(self.replica):
            return Chosen(link=self.instance - 1, result=Failure(f"REFUSED {reason}"))
        return self.requests.costly_reads.read_now(command)

    def incremental_stale_read(self, command: Command) -> Steps[Chosen] | None:
        """
        Return a generator that runs the read *command* on this server's own state, in short steps.

        Return None if *command* is quick, or if the server has no state that it can serve. The
        caller then uses :meth:`read_stale`.
        """
        costly_reads = self.requests.costly_reads
        admission = self.requests.admission
        is_costly = costly_reads.must_run_locally(command) or not admission.is_cheap(command)
        if is_costly and not (self.replica.memoryless or why_version_unserved(self.replica)):
            return costly_reads.read_in_steps(command)
        return None

    def status(self) -> ServerStatus:
        """Return the server's report on itself."""
        refused = self.messenger.refused
        faults = "off" if self.fault_injector is None else self.fault_injector.faults.to_dict()
        return replace(
            status.replica_status(self.replica, self.driver.seconds_left, self.addresses()),
            phase=self.phase,
            peers=self.silence_seconds(),
            peers_gone=sorted(self.connectivity.unresponsive_peers()),
            lost_votes=self.connectivity.voters_without_state(),
            outsiders=[
                Outsider(uid=peer.uid, host=peer.host) for peer in self.health.non_members()
            ],
            refused_datagrams=refused.total(),
            refused_by_reason={str(reason): count for reason, count in refused.items()},
            cluster_keys=fingerprints_of(self.messenger.encryption.keys),
            users=self.logins.digest,
            users_file=self.users_reloader.local_digest,
            memory_for_state_bytes=self.requests.admission.headroom.state_bytes_max,
            local_copies=self._copy_reporter.status() if self._copy_reporter else None,
            fault_layer=faults,
            alarms=self.alarms(),
        )

    def alarms(self) -> dict[str, str]:
        """Return the description of each active alarm, by name."""
        expires_at = None if self.certificate is None else self.certificate.expires_at
        return dict(
            active_alarms(
                self.replica,
                self.health,
                why_not_ready=self.why_not_ready(),
                reload_errors=self.reload_errors(),
                has_internal_error=self.internal_errors.are_recent,
                certificate_expires_at=expires_at,
                state_bytes_max=self.requests.admission.headroom.state_bytes_max,
                state_path=self.options.state_path,
            )
        )

    def members(self, *, probes_peers: bool) -> str:
        """
        Return the members as JSON.

        With *probes_peers*, also probe the members. Their answers show only in later calls.
        """
        if probes_peers:
            self._probe_all_peers()
        return status.members(
            self.replica,
            silence_seconds=self._ages(self.connectivity.last_reply_times()),
            addresses=self.addresses(),
        )

    def force_new_cluster(self, chain_id: str) -> str:
        """
        Recover from quorum loss: start a new chain with only this server, and return its id.

        *chain_id* must be the id of this server's current chain, and a majority of the current
        members must be unreachable. Otherwise this raises RecoveryRefusedError.
        """
        replica = self.replica
        if not replica.chain_id or chain_id != replica.chain_id:
            current = f"chain {replica.chain_id}" if replica.chain_id else "no chain"
            raise RecoveryRefusedError(f"server {self.uid} keeps {current}, not {chain_id}")
        if self.driver.is_starting:
            raise StillProbingError("it has just started")
        self._probe_all_peers()
        self._quorum_loss.require_quorum_lost()
        self.driver.run(replica.go_on_alone)
        self.driver.wait_for_save()
        if replica.chain_id == chain_id:
            raise RecoveryRefusedError(
                f"server {self.uid} was started with --plain or without its strategy 'recovery': "
                "start it without these options, and ask again"
            )
        return replica.chain_id

    def hand_over(self, uid: PeerID) -> str | None:
        """Begin to make *uid* the master; return the reason if that is refused, else None."""
        replica = self.replica
        if replica.master != self.uid:
            return f"server {self.uid} is not the master; {replica.master or 'nobody'} is"
        if uid not in replica.voters:
            return f"{uid} is not a voting member; the voters are: {', '.join(replica.voters)}"
        if not isinstance(replica, HandingOver):
            return f"server {self.uid} was started with --plain or without its strategy 'hand-over'"
        self.driver.run(replica.hand_over, uid)
        return None

    def history(self, count: int) -> str:
        """Return the newest *count* stored links as JSON, or as many as fit in a reply."""
        self.driver.wait_for_save()
        return status.history(self._newest_links, count)

    def role(self) -> Role:
        """Return this server's current role, as Redis clients see it."""
        master = self.replica.master
        # This timer runs for as long as another server's lease must be respected.
        has_valid_lease = self.driver.seconds_left(Timer.FOREIGN_LEASE) > 0
        master_address = None
        if master not in (None, self.uid):
            # The master's address may be unknown, because the configuration may have changed since
            # its election.
            master_address = self.client_addresses().get(master)
        return Role(
            link=self.instance - 1,
            master=master_address,
            master_has_lease=has_valid_lease or self.connectivity.has_master_behind_partition(),
            lacks_quorum=self.connectivity.why_cut_off is not None,
        )

    def client_addresses(self) -> dict[PeerID, Address]:
        """Return each server's client address, where known."""
        return {
            uid: addresses.client
            for uid, addresses in self.addresses().items()
            if addresses.client is not None
        }

    def addresses(self) -> dict[PeerID, ServerAddresses]:
        """Return each server's addresses, where known."""
        charter = self.replica.snapshot.charter
        address_book = self.messenger.address_book
        return status.addresses(charter, self.config, address_book.address_of)

    def reload_errors(self) -> tuple[str, ...]:
        """Return an error for each file that failed to reload: cluster keys, users or TLS."""
        reloaders = (self.key_reloader, self.users_reloader, self.certificate)
        return tuple(
            reloader.reload_error
            for reloader in reloaders
            if reloader is not None and reloader.reload_error
        )

    def silence_seconds(self) -> dict[str, float | None]:
        """Return the seconds since each peer was last heard from, or None if it never was."""
        return self._ages(self.last_heard)

    def why_not_ready(self) -> str | None:
        """Describe what the server is waiting for; return None if it is ready."""
        if lost := self.connectivity.voters_without_state():
            return add_options_to_commands(lost_quorum_advice(lost), {"--config": self.config.path})
        why_unhealthy = self.connectivity.why_unhealthy()
        reason = status.why_not_ready(self.replica, why_unhealthy, self.first_peer_positions)
        if reason is None and (unserved := why_version_unserved(self.replica)):
            return add_options_to_commands(unserved, {"--config": self.config.path})
        return reason

    def connection_advice(self, *unresponsive: PeerID) -> str:
        """Return a clause that says how to reach the *unresponsive* peers, if there are any."""
        if not unresponsive:
            return ""
        if old_peers := self.messenger.old_peers.uids.intersection(unresponsive):
            return f"; {describe_old_peer(min(old_peers))}"
        local_address = self.config.server(self.uid).peer
        addresses = [local_address, *map(self.messenger.address_book.address_of, unresponsive)]
        ports = sorted({address.port for address in addresses if address is not None})
        noun = "port" if len(ports) == 1 else "ports"
        protocols = "TCP" if self.options.transport == "tcp" else "UDP and TCP"
        port_list = ", ".join(map(str, ports))
        return f"; between the servers, {noun} {port_list} must be open for {protocols}"

    def set_faults(self, line: bytes) -> None:
        """
        Inject the network faults that *line* describes, or raise FaultLineError.

        The server must have been started with the option *takes_faults*.
        """
        assert self.fault_injector is not None, "fault injection must be enabled"
        self.fault_injector.faults = parse_faults(line, self.replica.membership.servers)

    # -- internals ---------------------------------------------------------------------------------

    def _set_running_flag(self, *, is_running: bool) -> bool:
        """Record on disk whether the server is running; return the flag's previous value."""
        return isinstance(self.storage, FileStorage) and self.storage.mark(is_running=is_running)

    def _ages(self, times: dict[str, float]) -> dict[str, float | None]:
        now = self.clock.seconds()
        return {
            uid: round(now - times[uid], 3) if uid in times else None for uid in self.replica.peers
        }

    def _schedule_poll(self) -> None:
        busy_seconds = self.messenger.large_messages.busy_seconds()
        seconds = max(self.config.settings.retransmit_seconds, busy_seconds)
        self._poll_timer.set(self.reactor, seconds, self._poll)

    def _check_disk(self) -> None:
        """
        Check that the state files still exist and that the disk still works.

        To test the disk, an idle server saves its state again from time to time. It also saves
        while a checkpoint is unfinished, because each save writes another part of the checkpoint.
        """
        if self.driver.is_saving or self.driver.halted:
            return
        try:
            self.storage.check()
        except StorageError as error:
            self.driver.halt(str(error))
        is_checkpointing = (
            isinstance(self.storage, LogStorage) and self.storage.is_writing_checkpoint
        )
        if self._saves_seen != self.storage.saves:
            self._saves_seen = self.storage.saves
            self._saved_at = self.clock.seconds()
        if is_checkpointing or self.clock.seconds() - self._saved_at >= DISK_PROBE_SECONDS:
            self.driver.probe_disk()

    def _poll(self) -> None:
        """Do the periodic checks, and schedule the next ones."""
        self._schedule_poll()
        self._check_disk()
        self.health.poll()
        self.connectivity.poll()
        reaches_majority = self.replica.quorums.can_decide(self.connectivity.responsive_voters())
        self.health.check_progress(
            reaches_majority=reaches_majority and not self.replica.founding_refusal
        )
        self._removal_notifier.poll()
        if self._copy_reporter is not None:
            self._copy_reporter.poll()
        if self.connectivity.why_cut_off:
            self.on_cut_off(self.connectivity.why_cut_off)
        self._log_changes()

    def _log_changes(self) -> None:
        self.log.report_chain()
        needs_operator = bool(
            self.connectivity.voters_without_state() or self.replica.founding_refusal
        )
        why_not_ready = self.why_not_ready()
        # Once the server has a chain, each unresponsive peer gets a warning of its own instead.
        if why_not_ready and not self.replica.chain_id:
            why_not_ready += self.connection_advice(*self.connectivity.unresponsive_peers())
        self.log.report_readiness(why_not_ready, needs_operator=needs_operator)
        is_stuck = self.health.undecided_seconds >= UNDECIDED_SECONDS
        if is_stuck or self._polls % POLLS_PER_ALARM_CHECK == 0:
            self.log.report_alarms(self.alarms())
        self._polls += 1

    def _accepts_large_request(self, size: int) -> bool:
        """
        Return whether to accept a large forwarded request of *size* bytes.

        While memory is short, only one large request is queued at a time. The peers forward the
        others again later.
        """
        queued = [*self.replica.queue.values()]  # Copy it: this runs in another thread.
        has_large_request = any(type(update.command) is LargeRequest for update in queued)
        return not has_large_request or self.requests.admission.headroom.can_hold(size)

    def _preprocess_large_message(self, envelope: Envelope) -> None:
        """
        Parse and measure the requests in a large message, to spare the event loop that work.

        This runs in the thread that has decoded the message.
        """
        if not isinstance(envelope.message, Forward):
            return
        for update in envelope.message.updates:
            if update.command[0] == SCRIPT and self.replica.evaluator is not None:
                self.replica.evaluator.prepare(update.command)  # The evaluator runs Lua scripts.
            else:
                measure_if_large(update.command, self.replica.machine)

    def _on_halted(self, on_halt: Callable[[str], None], reason: str) -> None:
        self._removal_record.save()
        self._removal_record.log_if_superseded(self.log, self.messenger.address_book.address_of)
        on_halt(reason)

    def _membership_changed(self, charter: Charter) -> None:
        self._removal_record.save()
        self.messenger.update_members(charter)
        self.connectivity.membership_changed()
        self.users_reloader.cluster_config_changed()
        self.requests.drop_unserved()
        self.log.report_chain()

    def _on_peer_status(self, envelope: Envelope) -> None:
        """
        Record what *envelope* reveals about its sender.

        That is the sender's position in the chain. Some messages also reveal the sender's clock
        reading or software release.

        This method is called for a peer's first message, for each probe (``WhereAreYou``), and for
        each answer to a probe (``IAmAt``).
        """
        sender = envelope.sender
        message = envelope.message
        self.first_peer_positions.setdefault(sender, (envelope.chain_id, envelope.instance))
        if sender in self.replica.peers:
            self.messenger.tcp_checks.peer_heard(sender)
        if isinstance(message, IAmAt):
            self.connectivity.record_reply(envelope)
            self.health.record_position(envelope, message.clock)
        elif isinstance(message, WhereAreYou):
            # Take the peer's software release from its probes, and not from its answers. A peer
            # that uses ``hold_version`` to delay an upgrade claims an older release in its answers.
            self.log.report_peer_release(sender, message.release)
        if commands := self.requests.admission.peer_commands:
            commands.receive(envelope)

    def _send_notice(self, uid: PeerID, notice: ChainMessage) -> None:
        """Send *uid* a message that is not part of the consensus protocol."""
        envelope = Envelope(
            cluster=self.cluster,
            chain_id=self.replica.chain_id,
            instance=self.replica.instance,
            sender=self.uid,
            receiver=uid,
            message=notice,
        )
        self.driver.messenger.send(envelope)

    def _send_probe(self, uid: PeerID) -> None:
        self.driver.run(self.replica.ask_where, uid)

    def _request_catch_up(self, uid: PeerID) -> None:
        self.driver.run(self.replica.ask_for_help, uid)

    def _probe_all_peers(self) -> None:
        self.driver.run(self.replica.ask_around)

    def _newest_links(self, count: int) -> list[DecidedLink]:
        # Include the links that are decided but not saved yet, because a client may already know of
        # them. This server saves them only with its next Paxos vote.
        links = [*self.storage.history(count), *self.replica.unsaved_links]
        count = min(count, self.config.history_max)
        return links[max(0, len(links) - count) :]
