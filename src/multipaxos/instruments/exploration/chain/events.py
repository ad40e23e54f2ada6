"""The events that can happen to one server in the model checker, and a driver that runs them."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import TypeAlias

from multipaxos.chain.effects import LocalRead, Outbox, Timer
from multipaxos.chain.ledger import initial_charter
from multipaxos.chain.links import Chosen, DurableState, Founding, RequestID, Snapshot, Update
from multipaxos.chain.messages import READ_MESSAGES, Envelope
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.settings import Membership
from multipaxos.composition import check_sendable, throwaway_server
from multipaxos.instruments.exploration.chain.bounds import ChainBounds
from multipaxos.instruments.exploration.chain.lease_timers import (
    OWN_LEASE_TIMERS,
    TimerAction,
    TimerChange,
    timer_change,
)
from multipaxos.instruments.exploration.chain.process import DeterministicRandom, ProcessState
from multipaxos.instruments.exploration.chain.slow_server import SlowServer
from multipaxos.instruments.exploration.state_keys import clone
from multipaxos.instruments.exploration.step_trace import CLUSTER
from multipaxos.machines.state_machine import Command
from multipaxos.speed.heartbeats import Heartbeats

CHAIN_ID = "explored-chain"

CANCEL_LEASE_TIMERS = tuple(
    TimerChange(timer, TimerAction.CANCELLED) for timer in (*OWN_LEASE_TIMERS, Timer.FOREIGN_LEASE)
)
"""A crash cancels the timers of the server's own lease, and of another server's (foreign) lease."""


@dataclass(frozen=True, slots=True)
class Receive:
    """The server receives *envelope*."""

    envelope: Envelope


@dataclass(frozen=True, slots=True)
class FireTimer:
    """A timer fires."""

    timer: Timer


@dataclass(frozen=True, slots=True)
class ClientRequest:
    """A client's request. *since* is the earliest link that may already contain it."""

    request_id: RequestID
    command: Command
    since: int | None = None


@dataclass(frozen=True, slots=True)
class CheckLease:
    """The driver checks the clock for a pending read, to see if the lease is still valid."""

    is_valid: bool


@dataclass(frozen=True, slots=True)
class Restart:
    """
    The server crashes and restarts from its disk.

    This is one step, because being down equals receiving nothing for a while. If the crash comes
    *during* an event, only the messages that need not wait for the save have been sent.
    """

    during: "Interruptible | None" = None


@dataclass(frozen=True, slots=True)
class LoseDisk:
    """
    The server loses its disk, restarts, and learns link 0 from a peer, all in one step.

    It can learn more of the chain in later steps.
    """


@dataclass(frozen=True, slots=True)
class HandOver:
    """The operator asks the master to pass mastership to any of its peers."""


@dataclass(frozen=True, slots=True)
class FinishApplying:
    """A slow server has applied a link in the background."""


Interruptible: TypeAlias = (
    Receive | FireTimer | ClientRequest | CheckLease | HandOver | FinishApplying
)
Event: TypeAlias = Interruptible | Restart | LoseDisk


@dataclass(slots=True)
class EventResult:
    """The state of a server after an event, and the event's effects."""

    process: ProcessState
    outboxes: list[tuple[DurableState, Outbox]] = field(default_factory=list)
    """The batches of effects in order, each with the disk state that preceded it."""
    timer_changes: list[TimerChange] = field(default_factory=list)
    outboxes_before_crash: int = 0

    @property
    def sent(self) -> Iterator[Envelope]:
        """All messages, in the order in which they were sent."""
        return (
            envelope
            for _, outbox in self.outboxes
            for part in split_at_save(outbox)
            for envelope in part.send
        )


class EventRunner:
    """Runs the events of the server with index *server*, on copies of a real *replica_class*."""

    def __init__(
        self, server: int, bounds: ChainBounds, replica_class: type[BaseReplicatedValue]
    ) -> None:
        self.server = server
        self.bounds = bounds
        self.replica_class = replica_class
        if server < bounds.slow:  # The first `bounds.slow` servers apply links in the background.
            self.replica_class = type("SlowReplicatedValue", (SlowServer, replica_class), {})
        self.membership = Membership(cluster=CLUSTER, uid=bounds.uids[server], servers=bounds.uids)
        self.settings = bounds.settings
        self.rng = DeterministicRandom(server)
        # A temporary replica supplies the founding's rules.
        replica = throwaway_server(replica_class, bounds.founders, bounds.settings, bounds.machine)
        self.founding = Founding(
            chain_id=CHAIN_ID,
            machine_kind=bounds.machine.kind,
            founders=tuple((uid, f"birth-of-{uid}") for uid in bounds.founders),
            rules=replica.first_rules(),
        )

    def start(
        self, disk: DurableState | None = None, *, restarts: int = 0, disk_losses: int = 0
    ) -> EventResult:
        """Start the server's process on *disk*, or on one that holds only link 0."""
        disk = disk or self._new_disk(disk_losses)
        rng = self.rng
        rng.restarts = restarts
        rng.id_counter = (0, 0)
        rng.owner = None
        replica = self.replica_class(
            membership=self.membership,
            settings=self.settings,
            machine=self.bounds.machine,
            state=disk,
            rng=rng,
        )
        rng.owner = replica
        result = EventResult(
            ProcessState(replica=replica, disk=disk, restarts=restarts, disk_losses=disk_losses)
        )
        self._perform(result, replica.start)
        self._forget_unused_state(replica)
        return result

    def run_event(self, process: ProcessState, event: Event) -> EventResult:
        """Run *event* on a copy of *process*."""
        if isinstance(event, Restart):
            return self._restart(process, event)
        if isinstance(event, LoseDisk):
            return self._lose_disk(process)
        replica = clone(process.replica)
        rng = replica.rng = self.rng
        rng.restarts = process.restarts
        rng.id_counter = process.id_counter
        rng.owner = replica
        result = EventResult(process._replace(replica=replica))
        match event:
            case Receive(envelope):
                self._perform(result, lambda: _receive(replica, envelope))
            case FireTimer(timer):
                self._fire(result, timer)
            case ClientRequest():
                self._perform(result, lambda: _submit(replica, event))
            case CheckLease(is_valid):
                self._check_lease(result, is_valid=is_valid)
            case HandOver():
                self._perform(result, lambda: replica.hand_over(*replica.peers))
            case FinishApplying():
                assert isinstance(replica, SlowServer)
                self._perform(result, replica.finish_applying)
        self._forget_unused_state(replica)
        result.process = result.process._replace(id_counter=rng.id_counter)
        return result

    def _forget_unused_state(self, replica: BaseReplicatedValue) -> None:
        """Keep past promises from telling states apart, unless a vouch or grant reports them."""
        may_vouch = self.bounds.reads and self.bounds.master and not self.bounds.lease_reads
        if not (may_vouch or isinstance(replica, Heartbeats)):
            replica._no_promise_since = 0  # noqa: SLF001

    def _new_disk(self, disk_losses: int) -> DurableState:
        """Return a disk that holds only link 0, for the incarnation after *disk_losses* losses."""
        uid = self.membership.uid
        founding = self.founding
        incarnation_id = f"birth-{disk_losses + 1}-of-{uid}" if disk_losses else f"birth-of-{uid}"
        is_initial_member = uid in self.bounds.founders and not disk_losses
        initial_members = founding.founders if is_initial_member else ()
        return DurableState(
            birth=incarnation_id,
            founders=initial_members,
            founding=founding,
            instance=1,
            snapshot=Snapshot(
                value=self.bounds.machine.initial(), charter=initial_charter(founding)
            ),
        )

    def _restart(self, process: ProcessState, restart: Restart) -> EventResult:
        sent_before_crash = None
        if restart.during is not None:
            interrupted = self.run_event(process, restart.during)
            sent_before_crash = effects_before_save(interrupted.outboxes)
        result = self.start(
            process.disk, restarts=process.restarts + 1, disk_losses=process.disk_losses
        )
        if sent_before_crash is not None:
            result.outboxes.insert(0, sent_before_crash)
            result.outboxes_before_crash = 1
        result.timer_changes[:0] = CANCEL_LEASE_TIMERS
        return result

    def _lose_disk(self, process: ProcessState) -> EventResult:
        result = self.start(restarts=process.restarts + 1, disk_losses=process.disk_losses + 1)
        result.timer_changes[:0] = CANCEL_LEASE_TIMERS
        return result

    def _check_lease(self, result: EventResult, *, is_valid: bool) -> None:
        # As in a real server: answer the read if the lease is still valid, and otherwise retry it.
        read, *others = result.process.pending_reads
        result.process = result.process._replace(pending_reads=tuple(others))
        replica = result.process.replica
        if is_valid:
            self._perform(result, lambda: replica.release_read(read))
            return
        if read.lease in result.process.timers:
            self._fire(result, read.lease)
        self._perform(result, lambda: replica.retry_read(read))

    def _fire(self, result: EventResult, timer: Timer) -> None:
        result.process = result.process._replace(timers=result.process.timers - {timer})
        result.timer_changes.append(TimerChange(timer, TimerAction.FIRED))
        self._perform(result, lambda: result.process.replica.timeout(timer))

    def _perform(self, result: EventResult, event: Callable[[], None]) -> None:
        event()
        outbox = result.process.replica.take_outbox()
        for part in split_at_save(outbox):
            for envelope in part.send:
                check_sendable(result.process.replica, envelope.message)
        result.outboxes.append((result.process.disk, outbox))
        result.process = result.process.after_outbox(outbox)
        result.timer_changes.extend(timer_change(*change) for change in outbox.timers.items())
        if outbox.save and self.server < self.bounds.slow:
            result.process.replica.work_ahead()  # Precomputes the effect of the accepted link.
        if outbox.reads and not self.settings.lease_reads:
            result.process = result.process._replace(pending_reads=())  # No clock is checked.
            self._perform(result, lambda: result.process.replica.confirm_reads(outbox.reads))


def _receive(replica: BaseReplicatedValue, envelope: Envelope) -> None:
    """Mirror ``Driver.receive``."""
    is_about_reads = type(envelope.message) in READ_MESSAGES
    if rest := replica.receive_at_once(envelope) if is_about_reads else envelope:
        replica.receive(rest)


def _submit(replica: BaseReplicatedValue, call: ClientRequest) -> None:
    """Mirror ``Driver.submit``, except that checking the clock is a separate event, CheckLease."""
    request_id = call.request_id
    lease = replica.lease
    may_read = replica.paxos.asked_to_accept and replica.settings.lease_reads
    read_results = replica.read_at_once({request_id: call.command}) if may_read else {}
    if lease is None or not read_results:
        request = request_id, call.command, call.since
        if not replica.machine.is_read(call.command) or replica.take_reads_at_once([request]):
            replica.propose_update(*request)
        return
    # Register the request, so that it is answered like any local read.
    replica._awaiting_answer.add(request_id)  # noqa: SLF001
    update = Update(request_id=request_id, command=call.command, since=replica.instance)
    outcome = Chosen(link=replica.instance - 1, result=read_results[request_id])
    replica.read_locally(LocalRead(update=update, origin=replica.uid, outcome=outcome, lease=lease))


def effects_before_save(
    outboxes: Iterable[tuple[DurableState, Outbox]],
) -> tuple[DurableState, Outbox] | None:
    """Return the disk and the effects that precede the first save, or None if there are none."""
    for disk, outbox in outboxes:
        if outbox.save is not None:
            return None if outbox.before_save is None else (disk, outbox.before_save)
    return None


def split_at_save(outbox: Outbox) -> tuple[Outbox, ...]:
    """Return the effects that precede the save, if any, and the effects that follow it."""
    return (outbox,) if outbox.before_save is None else (outbox.before_save, outbox)
