"""
The driver: it hands events to the protocol and performs their effects in a safe order.

The same driver runs on a real server and, with simulated ports, in the simulator.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from operator import call
from typing import Protocol, TypeVar, TypeVarTuple

from multipaxos.chain.effects import (
    Answer,
    Applied,
    Changes,
    LocalRead,
    Outbox,
    Save,
    Timer,
)
from multipaxos.chain.events import Event
from multipaxos.chain.links import Chosen, Link, RequestID
from multipaxos.chain.messages import Envelope
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.machines.charter import Charter
from multipaxos.machines.state_machine import Command, Result
from multipaxos.runtime.old_copies import OldCopyAlarm
from multipaxos.runtime.ports import Clock, Messenger, Storage, StorageError, Worker
from multipaxos.speed.express import Express

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

SLOW_SECONDS = 0.01
"""After a save that took longer, the next one runs in the background, which costs CPU time ..."""
SLOW_FOR_READERS_SECONDS = 0.0015
"""... and after a shorter one too, if reads were answered since the save before."""
PATIENCE_SECONDS = 1.0
"""
If a background save takes longer, the whole server waits for it.

That bounds the backlog, and a server whose disk hangs does not look healthy.
"""

ASKS = 4
"""How often a silent peer is asked about the disk before the protocol starts without its answer."""

SUSPECTING = frozenset(
    {
        *(Timer.RETRANSMIT, Timer.FORWARD, Timer.CATCH_UP),
        *(Timer.TAKEOVER, Timer.FOREIGN_LEASE, Timer.ELECTION),
    }
)
"""These timers take silence for a loss or a crash. It is always safe to delay them ..."""
DELAY_SECONDS_MAX = 60.0
"""... and they wait for busy peers, but not for longer than this."""


class Observer(Protocol):
    """Observes a driver without changing anything: a trace writer or a checker."""

    def delivered(self, envelope: Envelope) -> None:
        """Report that *envelope* arrived, before the protocol sees it."""

    def sent(self, envelope: Envelope) -> None:
        """Report that *envelope* is being sent."""

    def saved(self, outbox: Outbox) -> None:
        """Report that *outbox.save* is durable."""

    def happened(self, event: Event) -> None:
        """Report a protocol event."""

    def timer_set(self, timer: Timer, seconds: float) -> None:
        """Report that *timer* will fire in *seconds*."""

    def timer_cancelled(self, timer: Timer) -> None:
        """Report that the running *timer* was cancelled."""

    def timer_fired(self, timer: Timer) -> None:
        """Report that *timer* fired."""

    def answered(self, answer: Answer) -> None:
        """Report an answer to a client."""

    def halted(self, reason: str) -> None:
        """Report that the server has halted, and why."""


class Driver:
    """
    Runs one server's protocol object on its ports.

    State: the running timers and their deadlines; *is_saving*, true during a save and its early
    effects; *halted*, true once it neither handles nor causes events; and *halted_for_good*, true
    if the protocol asked for the halt, so that a restart would not help. Invariant
    (SavedBeforeSent): nothing leaves an outbox before its save returns, except what the protocol
    marks as early.

    While the disk is slow, a *worker* saves in the background. The protocol still sees one event
    after the other, each with all its effects, because new events wait in a backlog. Only the rest
    of the server goes on. It may read the decided state meanwhile, so a save goes to the background
    only if no decision depends on it. Only the express lane can tell that.

    Events also wait there before the protocol starts, while the *alarm* asks if the disk is old.
    """

    def __init__(  # noqa: PLR0913 - the ports and callbacks
        self,
        replica: BaseReplicatedValue,
        *,
        storage: Storage,
        messenger: Messenger,
        clock: Clock,
        observer: Observer | None,
        on_answer: Callable[[Answer], None],
        on_halt: Callable[[str], None],
        on_changes: Callable[[Changes | Applied], None] = lambda _: None,
        on_learned: Callable[[Link], None] = lambda _: None,
        on_fault: Callable[[], None] = lambda: None,
        on_charter: Callable[[Charter], None] = lambda _: None,
        on_warning: Callable[[str], None] = lambda _: None,
        stopwatch: Callable[[], float] = lambda: 0.0,
        on_saved: Callable[[float], None] = lambda _: None,
        worker: Worker | None = None,
        on_idle: Callable[[], None] = lambda: None,
        peers_busy_seconds: Callable[[], float] = lambda: 0.0,
        alarm: OldCopyAlarm | None = None,
    ) -> None:
        """
        Store the ports and the optional *observer*; nothing happens before :meth:`start`.

        *on_answer* receives answers to clients, *on_halt* the reason for a halt, *on_changes* the
        state changes of decided links, and *on_warning* warnings for the operator. *on_charter*
        receives the chain's members before anything is sent to them. *on_learned* sees each link
        that is applied, before it is saved. *on_fault* is called when an exception stops the
        driver; the exception still propagates.
        *on_saved* gets the seconds that each save took, by the *stopwatch*. *on_idle* is called
        when the driver takes events again after a save by the *worker*. *peers_busy_seconds* tells
        for how much longer a long message may keep the peers from answering.
        """
        self.replica = replica
        self.storage = storage
        self.messenger = messenger
        self.clock = clock
        self.observer = observer
        self.on_answer = on_answer
        self.on_halt = on_halt
        self.on_changes = on_changes
        self.on_learned = on_learned
        self.on_fault = on_fault
        self.on_charter = on_charter
        self.on_warning = on_warning
        self.stopwatch = stopwatch
        self.on_saved = on_saved
        self.worker = worker
        self.on_idle = on_idle
        self.peers_busy_seconds = peers_busy_seconds
        self.alarm = alarm
        self.save_seconds = 0.0
        self.halted = False
        self.halted_for_good = False
        self.is_saving = False
        self.event_began = 0.0
        """When the current event began; its timers count from then."""
        self._deadlines: dict[Timer, float] = {}
        self._cancel: dict[Timer, Callable[[], None]] = {}
        self._express = replica if isinstance(replica, Express) else None
        self._slow_seconds = SLOW_SECONDS
        self._background: tuple[Outbox, Callable[[], None]] | None = None
        self._backlog: deque[Callable[[], None]] = deque()
        self._arrived: list[Envelope] = []
        self._cancel_late_start: Callable[[], None] | None = None

    @property
    def is_busy(self) -> bool:
        """Whether a new request would have to wait for a save, or for the link in flight."""
        return self.is_saving or bool(self.replica.paxos.asked_to_accept)

    @property
    def is_starting(self) -> bool:
        """Whether the protocol still waits for the alarm."""
        return self._cancel_late_start is not None

    def start(self) -> None:
        """Start the protocol; first give the peers a moment to expose an old copy of the disk."""
        alarm, charter = self.alarm, self.replica.snapshot.charter
        if alarm is None or not alarm.awaits_answers:
            self._begin()
            return
        if charter is not None:
            self.on_charter(charter)
        self._ask(alarm, ASKS)

    def submit(self, request_id: RequestID, command: Command, since: int | None = None) -> None:
        """
        Submit a local client's request; the answer arrives through *on_answer*.

        *since* indicates when the client first sent the request; see :class:`Update`.
        """
        found = self.read_at_once({request_id: command}) if self.is_busy else {}
        if found:
            outcome = Chosen(link=self.replica.instance - 1, result=found[request_id])
            self._answer(Answer(request_id=request_id, outcome=outcome))
        else:
            self.run(self.replica.propose_update, request_id, command, since)

    def receive(self, *envelopes: Envelope) -> None:
        """
        Handle a batch of incoming messages as one event, with one save.

        To the peers, this looks as if the network had delayed the first message until the last
        arrived. It lets a server with a slow disk keep up.
        """
        if self._background is not None:
            if not self._arrived:
                self._backlog.append(self._receive_arrived)
            self._arrived += envelopes
        elif not self.halted:
            if self.observer is not None:
                for envelope in envelopes:
                    self.observer.delivered(envelope)
            if self.alarm is not None:
                self._listen(self.alarm, envelopes)
            self.run(_each, self.replica.receive, envelopes)

    def stop(self, reason: str | None = None) -> None:
        """
        Cancel all timers and ignore further events; report *reason*, if any, to the observer.

        A background save is completed. Storage stays open: its owner closes it.
        """
        self.halted = True
        self._end_wait()
        for cancel in self._cancel.values():
            cancel()
        self._cancel.clear()
        self._deadlines.clear()
        self.wait_for_save()
        if self.worker is not None:
            self.worker.close()
        if reason is not None and self.observer is not None:
            self.observer.halted(reason)

    def seconds_left(self, timer: Timer) -> float:
        """Return the seconds until *timer* expires; zero or less if it is not running."""
        deadline = self._deadlines.get(timer)
        return 0.0 if deadline is None else deadline - self.clock.seconds()

    def run(self, event: Callable[[*Ts], None], *arguments: *Ts) -> None:
        """Call *event*, a method of the protocol object, and perform its effects."""
        if self.halted:
            return
        if self._background is not None or self._cancel_late_start is not None:
            self._backlog.append(lambda: self.run(event, *arguments))
            return
        assert not self.is_saving, "SavedBeforeSent: an event began during another's save"
        # Timers count from here, before the event's save and sends: a master's lease must start no
        # later than the moment its renewal is sent.
        started_at = self.event_began = self.replica.now = self.clock.seconds()
        try:
            event(*arguments)
            outbox = self.replica.take_outbox()
            self._perform(outbox, started_at)
            if outbox.save is not None:
                self._work_ahead()
        except Exception:
            self._stop_for_fault()
            raise

    def read_at_once(self, commands: Mapping[T, Command]) -> dict[T, Result]:
        """Return the results of those *commands* that are reads and need no event."""
        lease = self.replica.lease
        if lease is None or self._express is None:
            return {}
        self.replica.now = self.clock.seconds()
        found = self._express.read_at_once(commands)
        if found:
            self._slow_seconds = SLOW_FOR_READERS_SECONDS
        # The values first, the clock afterwards: the process may have been paused in between.
        return found if self.seconds_left(lease) > 0 else {}

    def probe_disk(self) -> None:
        """Save the unchanged state again, unless a save is running; halt if that fails."""
        state = self.replica.saved
        if state is not None and not (self.halted or self.is_saving or self.is_starting):
            outbox = Outbox(save=Save(state=state))
            self._write(outbox, partial(self._timed_save, outbox))

    def wait_for_save(self) -> None:
        """Return when no save runs in the background."""
        while self._background is not None:
            self._finish_save(self._background[0])

    def _work_ahead(self) -> None:
        # Not during a save in the background, whose thread would have to wait for it.
        if self._express is not None and not (self.halted or self.is_saving):
            self._express.work_ahead()

    def _stop_for_fault(self) -> None:
        # A bug has left an event half done. Nothing may be built on that state.
        if not self.halted:
            self.stop()
            self.on_fault()

    def _perform(self, outbox: Outbox, started_at: float) -> None:  # noqa: C901 - a flat sequence
        if outbox.charter is not None:
            self.on_charter(outbox.charter)
        for link in outbox.learned:
            self.on_learned(link)
        if outbox.save is not None and not self._save(outbox, started_at):
            return
        if outbox.events:
            self._report_events(outbox)
        if outbox.send:
            self._send(outbox.send)
        for timer, seconds in outbox.timers.items():
            if seconds is not None or timer in self._cancel:
                self._change_timer(timer, seconds, started_at)
        # Watchers first: one may have been handed a lock, for which many others wait.
        for changes in outbox.changes:
            self.on_changes(changes)
        for answer in outbox.answers:
            self._answer(answer)
        if outbox.reads:
            self._check_reads(outbox.reads)
        if outbox.warning is not None:
            self.on_warning(outbox.warning)
        if outbox.halt is not None:
            self.halted_for_good = True
            self._halt(outbox.halt)

    def _send(self, envelopes: Iterable[Envelope]) -> None:
        for envelope in envelopes if self.alarm is None else map(self.alarm.with_count, envelopes):
            if self.observer is not None:
                self.observer.sent(envelope)
            self.messenger.send(envelope)

    def _report_events(self, outbox: Outbox) -> None:
        if self.observer is not None:
            for happening in outbox.events:
                self.observer.happened(happening)

    def _answer(self, answer: Answer) -> None:
        if self.observer is not None:
            self.observer.answered(answer)
        self.on_answer(answer)

    def _save(self, outbox: Outbox, started_at: float) -> bool:
        """Perform the early effects, then save; return whether both completed."""
        self.is_saving = True
        if outbox.early is not None:
            self._perform(outbox.early, started_at)
        if self.halted:
            return False  # An answer's callback stopped the server.
        is_slow, self._slow_seconds = self.save_seconds >= self._slow_seconds, SLOW_SECONDS
        if is_slow and self.worker and self._express and not self._express.save_decides:
            self._save_in_background(outbox, self.worker)
            return False
        return self._write_and_report(outbox, partial(self._timed_save, outbox))

    def _write_and_report(self, outbox: Outbox, save: Callable[[], float]) -> bool:
        is_saved = self._write(outbox, save)
        if is_saved and self.observer is not None:
            self.observer.saved(outbox)
        return is_saved

    def _write(self, outbox: Outbox, save: Callable[[], float]) -> bool:
        try:
            self.save_seconds = save()
        except StorageError as error:
            # Memory may now be ahead of the disk, and must never be exposed.
            if not self.halted:
                self._halt(str(error))
            return False
        self.is_saving = False
        if self.alarm is not None and outbox.save is not None:
            self.alarm.saved(outbox.save.state)
        self.on_saved(self.save_seconds)
        return True

    def _timed_save(self, outbox: Outbox) -> float:
        assert outbox.save is not None
        began = self.stopwatch()
        self.storage.save(outbox.save)
        return self.stopwatch() - began

    def _halt(self, reason: str) -> None:
        self.stop(reason)
        self.on_halt(reason)

    def _change_timer(self, timer: Timer, seconds: float | None, started_at: float) -> None:
        cancel = self._cancel.pop(timer, None)
        if cancel is not None:
            cancel()
            del self._deadlines[timer]
        if seconds is not None:
            deadline = started_at + seconds
            self._deadlines[timer] = deadline
            delay_seconds = max(0.0, deadline - self.clock.seconds())
            self._cancel[timer] = self.clock.call_later(delay_seconds, partial(self._fire, timer))
            if self.observer is not None:
                self.observer.timer_set(timer, seconds)
        elif self.observer is not None:
            self.observer.timer_cancelled(timer)

    def _fire(self, timer: Timer) -> None:
        if self._background is not None:
            self._backlog.append(partial(self._fire_if_unchanged, timer, self._cancel[timer]))
            return
        if timer in SUSPECTING and (seconds := self.peers_busy_seconds()) > 0:
            seconds = min(seconds, DELAY_SECONDS_MAX + self.seconds_left(timer))
            if seconds > 0:
                self._cancel[timer] = self.clock.call_later(seconds, partial(self._fire, timer))
                return
        self._cancel.pop(timer)
        del self._deadlines[timer]
        if self.observer is not None:
            self.observer.timer_fired(timer)
        self.run(self.replica.timeout, timer)

    def _check_reads(self, reads: Sequence[LocalRead]) -> None:
        lease = reads[0].lease
        assert all(read.lease is lease for read in reads), "an event reads under one lease"
        if self.seconds_left(lease) > 0:
            self.run(_each, self.replica.release_read, reads)
            return
        cancel = self._cancel.get(lease)
        if cancel is not None:
            cancel()
            self._fire(lease)
        self.run(_each, self.replica.retry_read, reads)

    # -- an old copy of the disk -------------------------------------------------------------------

    def _ask(self, alarm: OldCopyAlarm, asks_left: int) -> None:
        now = self.clock.seconds()
        self._send([alarm.question(uid, now) for uid in self.replica.peers if alarm.awaits(uid)])
        if alarm.wait_seconds:
            go_on = partial(self._ask, alarm, asks_left - 1) if asks_left > 1 else self._begin
            self._cancel_late_start = self.clock.call_later(alarm.wait_seconds / ASKS, go_on)
        else:
            self._begin()

    def _listen(self, alarm: OldCopyAlarm, envelopes: Sequence[Envelope]) -> None:
        for envelope in envelopes:
            alarm.hear(envelope)
            uid = envelope.sender
            if (
                alarm.suspect
                and alarm.awaits(uid)
                and alarm.is_due(uid, now := self.clock.seconds())
            ):
                self._send([alarm.question(uid, now)])
        if self._cancel_late_start is not None:
            if not alarm.awaits_answers:
                self._begin()
        elif alarm.witness is not None:
            self.run(_each, call, (alarm.report, self.replica.become_stranger))

    def _begin(self) -> None:
        """Start the protocol, in a new life if the disk is old, and work off the backlog."""
        self._end_wait()
        if self.alarm is not None and self.alarm.witness is not None:
            self.run(
                _each, call, (self.alarm.report, self.replica.forget_votes, self.replica.start)
            )
        else:
            self.run(self.replica.start)
        self._work_off_backlog()

    def _end_wait(self) -> None:
        cancel, self._cancel_late_start = self._cancel_late_start, None
        if cancel is not None:
            cancel()

    # -- saving in the background ------------------------------------------------------------------

    def _save_in_background(self, outbox: Outbox, worker: Worker) -> None:
        finish = partial(self._finish_save, outbox)
        self._background = outbox, self.clock.call_later(PATIENCE_SECONDS, finish)
        worker.begin(partial(self._timed_save, outbox), finish)
        # Anything that sees the new state must also have seen the changes that led to it.
        for changes in outbox.changes:
            self.on_changes(changes)

    def _finish_save(self, outbox: Outbox) -> None:
        """Wait for the save of *outbox*, perform the other effects, and work off the backlog."""
        if self._background is None or self._background[0] is not outbox:
            return
        (_, cancel), self._background = self._background, None
        cancel()
        assert self.worker is not None, "only a worker saves in the background"
        try:
            if not self._write_and_report(outbox, self.worker.wait):
                return
            if self.halted:
                self._report_events(outbox)
                return
            rest = replace(outbox, save=None, charter=None, learned=(), changes=())
            self._perform(rest, self.event_began)
        except Exception:
            self._stop_for_fault()
            raise
        if self.replica.paxos.asked_to_accept:
            # Requests go first, to be in the link that follows the votes in the backlog.
            self.on_idle()
        self._work_off_backlog()
        self.on_idle()

    def _work_off_backlog(self) -> None:
        while self._backlog and not (self.is_saving or self.halted):
            self._backlog.popleft()()

    def _receive_arrived(self) -> None:
        arrived, self._arrived = self._arrived, []
        self.receive(*arrived)

    def _fire_if_unchanged(self, timer: Timer, cancel: Callable[[], None]) -> None:
        # An event before this one may have restarted the timer, or stopped it.
        if self._cancel.get(timer) is cancel:
            self._fire(timer)


def _each(action: Callable[[T], None], things: Iterable[T]) -> None:
    for thing in things:
        action(thing)
