"""One server: the protocol object and its ports, from start to stop."""

import os
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from twisted.internet.error import CannotListenError

from composable_paxos import PeerID
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Chosen, DecidedLink
from multipaxos.chain.messages import Envelope, IAmAt
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.composition import SHORTCUTS
from multipaxos.configuration.cluster_key import names_of
from multipaxos.configuration.config import Address
from multipaxos.machines.state_machine import Command, StateMachine, apply_safely
from multipaxos.machines.walks import Steps
from multipaxos.runtime.driver import Driver
from multipaxos.runtime.loop.save_thread import SaveThread
from multipaxos.runtime.loop.timers import BootTimeClock
from multipaxos.runtime.monitoring.choice import Unmonitored
from multipaxos.runtime.node import status as report
from multipaxos.runtime.node.alarms import alarms_of
from multipaxos.runtime.node.change_log import ChangeLog
from multipaxos.runtime.node.clock_rates import ASK_SECONDS
from multipaxos.runtime.node.health import SLOW_SAVE_SECONDS, Health
from multipaxos.runtime.node.majority import CannotGoOnError, Majority
from multipaxos.runtime.node.memory import OUT_OF_MEMORY
from multipaxos.runtime.node.requests import Requests
from multipaxos.runtime.options import NotStartedError, ServerOptions
from multipaxos.runtime.peers.faults import FaultyMessenger, parse_faults
from multipaxos.runtime.peers.key_watch import KeyWatch
from multipaxos.runtime.peers.messenger import (
    ListenError,
    PeerMessenger,
    why_not_listening,
)
from multipaxos.runtime.peers.readiness import Position, why_not_ready
from multipaxos.runtime.peers.resolver import look_up_own
from multipaxos.runtime.ports import Storage, StorageError
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.commands.actions import Role
from multipaxos.runtime.redis.io_workers.hand_offs import HandOffs, why_no_fronts
from multipaxos.runtime.redis.port.file_limit import make_room_for
from multipaxos.runtime.redis.port.port import CONNECTIONS_MAX, ClientPort
from multipaxos.runtime.redis.port.replies import Info, info_of, role_of
from multipaxos.runtime.redis.scripting.scripts import Scripts
from multipaxos.speed.express import Express
from multipaxos.system.clock import clock_name, wall_milliseconds
from multipaxos.trace import TraceObserver
from multipaxos.trace.quorums import told_quorums

if TYPE_CHECKING:
    from multipaxos.runtime.tls.certificate import ServerCertificate

BACKLOG = 4096
"""The listen backlog: thousands of clients may connect at once."""

SILENT_SECONDS = 5.0
"""A monitored server probes at this interval once a member has been silent for this long."""

OPENING_POLL_SECONDS = 0.01
"""How often a lone server looks whether it has founded its chain."""

FINISHING_SECONDS_MAX = 1.0
"""The grace period in which a stopping server finishes its clients' pending requests."""
FINISHING_LOOKS = 100
"""Polls per grace period."""

FAULT = "there is a bug in the program, shown in the log; please report it"
"""The reason that a server gives when an exception stops it."""


class Server:
    """
    Wires one server's parts together, and is their interface to the client port.

    State: when each peer was *last heard*, and where it was when it was *first heard*. A server
    that was stopped cannot be started again.
    """

    def __init__(  # noqa: PLR0913 - its parts and callbacks
        self,
        options: ServerOptions,
        *,
        replica: BaseReplicatedValue,
        storage: Storage,
        observer: TraceObserver,
        monitor: Unmonitored,
        certificate: "ServerCertificate | None",
        clock: BootTimeClock,
        reactor: Any,
        on_halt: Callable[[str], None],
        tell: Callable[[str], None],
    ) -> None:
        """
        Put the parts together; nothing happens before :meth:`listen`.

        *on_halt* receives the reason if the server stops by itself; *tell* receives warnings for
        the operator.
        """
        self.options = options
        self.config = options.config
        self.storage = storage
        self.observer = observer
        self.clock = clock
        self.reactor = reactor
        self.last_heard: dict[str, float] = {}
        self.first_heard_at: dict[str, Position] = {}
        self.tell = tell
        self._is_plain = SHORTCUTS in options.without
        self._saves: Counter[bool] = Counter()
        self.replica = replica
        self.messenger = PeerMessenger(
            self.config,
            options.uid,
            self._receive,
            self.observer.datagram_refused,
            position=lambda: (replica.chain_id, replica.instance),
            ask=lambda uid: self.driver.run(replica.ask_where, uid),
            tcp_only=options.transport == "tcp",
            uses_templates=isinstance(replica, Express),
            rng=replica.rng,
        )
        self.health = Health(replica, self._saves, self.messenger.refused, clock.seconds)
        self.key_watch = KeyWatch(self.config, self.messenger.seals, reactor, tell)
        self.faulty = self._make_faulty() if options.takes_faults else None
        self.monitor = monitor
        self.certificate = certificate
        watching = monitor.watching(observer)
        # Protocol events take time to create, and most servers have no observer.
        replica.is_watched = watching is not None
        self.change_log = ChangeLog(self.replica.instance)
        self.port = ClientPort(
            self,
            clock=reactor,
            observer=monitor.call_observer,
            connections_max=make_room_for(CONNECTIONS_MAX),
        )
        self.requests = Requests(
            replica,
            reactor,
            self.port.slices,
            self.change_log,
            is_plain=self._is_plain,
            trace=observer if observer.sinks else None,
        )
        self.scripts = Scripts(self)
        self.submit = self.requests.submit
        self.forget = self.requests.forget
        self.withdraw = self.requests.withdraw
        self.driver = self.requests.driver = Driver(
            self.replica,
            storage=storage,
            messenger=self.faulty or self.messenger,
            clock=clock,
            observer=watching,
            on_answer=self.requests.answer,
            stopwatch=clock.seconds,
            on_saved=self.note_save,
            on_halt=on_halt,
            on_changes=self.change_log.take,
            on_learned=self.scripts.learn,
            on_fault=self._stop_for_fault,
            on_charter=self.messenger.follow,
            on_warning=tell,
            worker=SaveThread(reactor.callFromThread) if options.owns_process else None,
            on_idle=self.requests.hand_over,
        )
        is_watched = self.monitor.is_watching or options.is_managed
        self._majority = Majority(
            self.replica,
            self.last_heard,
            clock.seconds,
            ask_around=self._ask_around if is_watched else None,
        )
        self._look: Any = None
        self._tcp: Any = None
        self._started_at: float | None = None

    def listen(self) -> None:
        """Open the sockets; NotStartedError if an address cannot be listened on."""
        try:
            self.messenger.listen(self.reactor, self.options.peer_address)
        except ListenError as error:
            raise NotStartedError(str(error)) from error
        port = self.port
        if self.certificate is not None:
            port = self.encrypted(port, resp.error("ERR this server takes clients with TLS only"))
        self._tcp = self.listen_tcp(self.options.client_address, port)
        self.monitor.listen(self)
        self._start_fronts()

    def encrypted(self, port: Any, to_others: bytes, *, is_for_anybody: bool = False) -> Any:
        """Wrap *port* in TLS; a client that connects without TLS is sent *to_others*."""
        from multipaxos.runtime.tls.connections import TlsConnections  # noqa: PLC0415 - slow import

        assert self.certificate is not None, "encryption needs a certificate"
        return TlsConnections(
            port,
            self.certificate,
            clock=self.reactor,
            to_others=to_others,
            is_for_anybody=is_for_anybody,
        )

    def listen_tcp(self, address: Address, factory: Any) -> Any:
        """Serve *factory* at *address*; return the listening port, or raise NotStartedError."""
        try:
            _, (host, port) = look_up_own(address)
            return self.reactor.listenTCP(port, factory, backlog=BACKLOG, interface=host)
        except (OSError, CannotListenError) as error:
            raise NotStartedError(
                f"cannot listen on TCP {address}: {why_not_listening(error)}"
            ) from error

    def start(self) -> None:
        """Start serving."""
        self._started_at = self.clock.seconds()
        self.observer.header(
            "server",
            cluster=self.cluster,
            servers=self.replica.membership.servers,
            clock=clock_name(),
            about={
                "process": os.getpid(),
                "strategies": self.options.strategies,
                "storage": self.options.storage,
                "state": self.machine.kind,
                "sessions_max": self.config.settings.sessions_max,
                **told_quorums(self.replica.usual_quorums),
            },
        )
        self.observer.started(memory=self.replica.saved is not None)
        self.driver.start()
        self.key_watch.start()
        self._plan_look()
        if self.certificate is not None:
            self.certificate.start(self.reactor)
        if self._is_about_to_found():
            self._tcp.stopReading()  # Clients wait in the backlog.
            self.when_open(lambda: self._tcp and self._tcp.startReading())

    def when_open(self, then: Callable[[], object]) -> None:
        """
        Call *then* once the server takes clients.

        That is at once, except at the first start of a lone server: its users count on a chain.
        """
        if self._is_about_to_found():
            self.reactor.callLater(OPENING_POLL_SECONDS, self.when_open, then)
        else:
            then()

    def finish(self, then: Callable[[], None]) -> None:
        """Stop accepting clients; call *then* when all are answered or the grace period ends."""
        if self._tcp is not None:
            self._tcp.stopListening()
            self._tcp = None
        self.port.finish()
        self.driver.wait_for_save()
        self.driver.run(self.replica.prepare_to_stop)
        self._await_clients(FINISHING_LOOKS, then)

    def stop(self) -> None:
        """Stop receiving and sending, and close the storage; the reactor closes the sockets."""
        is_running = self._started_at is not None and not self.driver.halted
        self.driver.stop()
        self.key_watch.stop()
        if self._look is not None:
            self._look.cancel()
            self._look = None
        if self.certificate is not None:
            self.certificate.stop()
        if self._tcp is not None:
            self._tcp.stopListening()
        self.port.close()
        self.requests.long_reads.close()
        self.scripts.close()
        self.monitor.close()
        self.messenger.close()
        self.storage.close()
        if is_running:
            self.observer.stopped()
        self.observer.close()

    def halt(self, reason: str) -> None:
        """Stop receiving and sending, for a *reason* outside the protocol."""
        self.driver.stop(reason)

    def note_save(self, seconds: float) -> None:
        """Count a save that took so many *seconds*."""
        self._saves[seconds > SLOW_SAVE_SECONDS] += 1
        if self.monitor.is_watching:
            self.monitor.note_save(seconds)

    # -- what the client port and the monitor ask --------------------------------------------------

    @property
    def value_bytes_max(self) -> int:
        """The maximum size of a value, as JSON."""
        return self.config.value_bytes_max

    @property
    def cluster(self) -> str:
        """The cluster's name."""
        return self.config.cluster

    @property
    def uid(self) -> str:
        """The server's name."""
        return self.options.uid

    @property
    def machine(self) -> StateMachine:
        """The state machine, which defines the commands."""
        return self.replica.newest_machine

    @property
    def instance(self) -> int:
        """The link in progress."""
        return self.replica.instance

    @property
    def password(self) -> str | None:
        """The clients' password, or None if none is required."""
        return self.config.client_password

    @property
    def lacks_majority(self) -> bool:
        """Whether nothing can be decided now, as far as this server knows."""
        return self._majority.is_missing

    def read_stale(self, command: Command) -> Chosen | None:
        """Read from this server's local state; return None while it has no memory."""
        replica = self.replica
        if replica.memoryless:
            return None
        machine = replica.machine.at(replica.time_to_read_at())
        _, result = apply_safely(machine, replica.snapshot.value, command)
        return Chosen(link=replica.instance - 1, result=result)

    def stale_steps(self, command: Command) -> Steps[Chosen] | None:
        """Return the steps of a stale read if *command* scans all keys, otherwise None."""
        if self.replica.memoryless or not self.requests.long_reads.takes(command):
            return None
        return self.requests.long_reads.steps(command)

    def status(self) -> str:
        """Return the server's status as JSON."""
        return report.status(
            self.replica,
            seconds_left=self.driver.seconds_left,
            silence_seconds=self.silence_seconds(),
            refused=self.messenger.refused,
            faults=None if self.faulty is None else self.faulty.faults,
            addresses=self.addresses(),
            alarms=self.alarms(),
            cluster_keys=names_of(self.messenger.seals.keys),
        )

    def alarms(self) -> dict[str, str]:
        """Return the description of each active alarm, by name."""
        return alarms_of(self)

    def members(self, *, asks_around: bool) -> str:
        """Return the members as JSON; *asks_around* also probes them, for later calls."""
        if asks_around:
            self._ask_around()
        return report.members(
            self.replica,
            silence_seconds=self.silence_seconds(),
            addresses=self.addresses(),
        )

    def go_on_alone(self, chain_id: str) -> str:
        """Continue as the chain's only member; return its new id, or raise CannotGoOnError."""
        replica = self.replica
        if not replica.chain_id or chain_id != replica.chain_id:
            raise CannotGoOnError(
                f"server {self.uid} keeps "
                + (f"chain {replica.chain_id}" if replica.chain_id else "no chain")
                + f", not {chain_id}"
            )
        self._ask_around()
        self._majority.check_gone()
        replica.wall_microseconds = 1000 * wall_milliseconds()
        self.driver.run(replica.go_on_alone)
        self.driver.wait_for_save()
        if replica.chain_id == chain_id:
            raise CannotGoOnError(
                f"server {self.uid} was started with --plain or without its strategy 'recovery': "
                "start it without these options, and ask again"
            )
        return replica.chain_id

    def history(self, count: int) -> str:
        """Return the newest *count* stored links as JSON, or as many as fit in a reply."""
        self.driver.wait_for_save()
        return report.history(self._newest_links, count)

    def role(self) -> Role:
        """Return this server's current role, as Redis clients see it."""
        return role_of(
            self.replica,
            self.client_addresses(),
            is_followed=self.driver.seconds_left(Timer.FOREIGN_LEASE) > 0,
        )

    def client_addresses(self) -> dict[PeerID, Address]:
        """Return each server's client address, where known."""
        return {
            uid: where.client for uid, where in self.addresses().items() if where.client is not None
        }

    def addresses(self) -> dict[PeerID, report.Addresses]:
        """Return each server's addresses, where known."""
        charter, book = self.replica.snapshot.charter, self.messenger.address_book
        return report.addresses(charter, self.config, book.address_of)

    def info(self) -> Info:
        """Return the server's sections of the INFO reply."""
        now = self.clock.seconds()
        return info_of(
            self.replica,
            self.role(),
            port=self.config.server(self.uid).client.port,
            uptime_seconds=now - (now if self._started_at is None else self._started_at),
            cached_scripts=len(self.scripts.cache),
        )

    def refused_files(self) -> tuple[str, ...]:
        """Return an error for each changed key or certificate file that could not be loaded."""
        watches = (self.key_watch, self.certificate)
        return tuple(each.trouble for each in watches if each is not None and each.trouble)

    def silence_seconds(self) -> dict[str, float | None]:
        """Return the seconds since each peer was last heard from, or None if it never was."""
        now = self.clock.seconds()
        return {
            uid: round(now - self.last_heard[uid], 3) if uid in self.last_heard else None
            for uid in self.replica.peers
        }

    def why_not_ready(self) -> str | None:
        """Describe what the server is waiting for; return None if it is ready."""
        return why_not_ready(self.replica, self._majority.waits_for(), self.first_heard_at)

    def take_faults(self, line: bytes) -> None:
        """Inject the network faults in *line*, or raise FaultLineError. Needs *takes_faults*."""
        assert self.faulty is not None, "fault injection must be enabled"
        self.faulty.faults = parse_faults(line, self.replica.membership.servers)

    # -- internals ---------------------------------------------------------------------------------

    def _start_fronts(self) -> None:
        if self._is_plain and not self.options.fronts:
            return
        obstacle = why_no_fronts(self.options)
        if obstacle is None:
            try:
                self.port.loans = HandOffs(self)
            except OSError as error:
                raise NotStartedError(f"cannot start a front: {error.strerror}") from error
        elif self.options.fronts:
            raise NotStartedError(f"--fronts {obstacle}")

    def _make_faulty(self) -> FaultyMessenger:
        return FaultyMessenger(
            self.messenger,
            call_later=self.reactor.callLater,
            rng=self.replica.rng,
            on_lost=self.observer.dropped,
        )

    def _is_about_to_found(self) -> bool:
        replica = self.replica
        is_alone = not (replica.peers or replica.whereabouts)
        return replica.memoryless and is_alone and not self.driver.halted

    def _await_clients(self, looks: int, then: Callable[[], None]) -> None:
        if (self.port.connections or self.replica.queue) and looks and not self.driver.halted:
            seconds = FINISHING_SECONDS_MAX / FINISHING_LOOKS
            self.reactor.callLater(seconds, lambda: self._await_clients(looks - 1, then))
        else:
            then()

    def _stop_for_fault(self) -> None:
        reason = OUT_OF_MEMORY if isinstance(sys.exception(), MemoryError) else FAULT
        self.driver.stop(reason)
        self.driver.on_halt(reason)

    def _plan_look(self) -> None:
        seconds = self.config.settings.retransmit_seconds
        self._look = self.reactor.callLater(seconds, self._look_for_majority)

    def _check_files(self) -> None:
        """Halt if the state's files are gone: an idle server has no save that would notice."""
        if self.driver.is_saving or self.driver.halted:
            return
        try:
            self.storage.check()
        except StorageError as error:
            self.driver.stop(str(error))
            self.driver.on_halt(str(error))

    def _look_for_majority(self) -> None:
        self._plan_look()
        self._check_files()
        self.health.look()
        if self._majority.look():
            self.port.majority_lost()
        elif self.health.clocks.is_time_to_ask(
            every_seconds=SILENT_SECONDS if self._somebody_is_silent() else ASK_SECONDS
        ):
            self._ask_around()

    def _somebody_is_silent(self) -> bool:
        # In an idle cluster, a live peer is as silent as a dead one.
        return self.monitor.is_watching and any(
            seconds is None or seconds > SILENT_SECONDS
            for seconds in self.silence_seconds().values()
        )

    def _receive(self, envelopes: Sequence[Envelope]) -> None:
        now = self.clock.seconds()
        for envelope in envelopes:
            if envelope.sender not in self.last_heard:
                self.first_heard_at[envelope.sender] = (envelope.chain_id, envelope.instance)
            self.last_heard[envelope.sender] = now
            if isinstance(envelope.message, IAmAt):
                self.health.heard(envelope, envelope.message)
        self.driver.receive(*envelopes)

    def _ask_around(self) -> None:
        self.driver.run(self.replica.ask_around)

    def _newest_links(self, count: int) -> list[DecidedLink]:
        # Include unsaved links: a client may know of one that is only saved with the next vote.
        links = [*self.storage.history(count), *self.replica.unsaved_links]
        return links[max(0, len(links) - min(count, self.config.history_max)) :]
