"""
The driver passes events to the Paxos protocol, and performs the resulting effects in a safe order.

An event is a message, a timer or a client's request. A *slow* link is large, or takes long to
apply.

The same driver runs on a real server and, with a simulated clock, disk and network, in the
simulator.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from functools import partial
from math import inf
from operator import call
from typing import Protocol, TypeVar, TypeVarTuple

from multipaxos.chain.effects import Answer, LocalRead, Outbox, Save, Timer
from multipaxos.chain.events import Event
from multipaxos.chain.links import Chosen, RequestID, has_large_request
from multipaxos.chain.messages import READ_MESSAGES, Envelope
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.request_queue import Request
from multipaxos.machines.state_machine import Command, Result
from multipaxos.runtime.ports import Clock, DriverHost, Messenger, SaveWorker, Storage, StorageError
from multipaxos.runtime.rollback_detection import RollbackDetector

R = TypeVar("R")
T = TypeVar("T")
Ts = TypeVarTuple("Ts")

SLOW_SAVE_SECONDS = 0.01
"""
A save to disk counts as slow if it takes at least this many seconds.

After a slow save, the next save runs in the background. After a fast one, the next save runs in the
event loop, which costs less processor time.
"""
SLOW_SAVE_WITH_READS_SECONDS = 0.0015
"""
The threshold that replaces SLOW_SAVE_SECONDS if the server has handled reads since its last save.

It is lower because a save that runs in the event loop delays reads.
"""
BACKGROUND_SAVE_SECONDS_MAX = 1.0
"""
The number of seconds for which a background save may run before the server blocks to wait for it.

Blocking limits the number of events that queue up. It also keeps a server with a hung disk from
looking healthy.
"""
LARGE_SAVE_SECONDS_MAX = 10.0
"""
The limit that replaces BACKGROUND_SAVE_SECONDS_MAX for a large save, which may write about 1 GB.

A large save writes a big log entry, a checkpoint of the whole state, or a copy of the whole state
that a peer has sent.
"""

ROLLBACK_PROBES_MAX = 4
"""
The maximum number of times that a starting server asks a peer how many saves the server had made.

If the peer knows of more saves than the server's disk shows, the disk has been rolled back.
If the last attempt goes unanswered, the protocol starts anyway.
"""

FAILURE_DETECTION_TIMERS = frozenset(
    {
        Timer.RETRANSMIT,
        Timer.FORWARD,
        Timer.CATCH_UP,
        Timer.SYNC,  # Reports this server's log position to a peer.
        Timer.COMPARE,  # Sends the peers a digest of the state.
        Timer.TAKEOVER,  # Finishes a link whose proposer has stalled.
        Timer.FOREIGN_LEASE,  # Waits out another server's lease.
        Timer.ELECTION,
    }
)
"""
The timers whose expiry makes the protocol assume that a message was lost or a peer has crashed.

It is always safe to delay them, and the driver does so while peers are busy with a large message.
"""
TIMER_DELAY_SECONDS_MAX = 60.0
"""The maximum delay of a failure detection timer while servers are busy."""
RECHECK_SECONDS = 0.1
"""How often, in seconds, a timer that is delayed by a slow log entry checks whether it may fire."""

_START_TIMER = object()
_SAVE_TIMER = object()
"""
The keys under which the driver registers its own two timers with the clock.

They are unique objects, so they cannot clash with the protocol's timers.
"""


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
        """Report that a client's request has been answered."""

    def halted(self, reason: str) -> None:
        """Report that the server has halted, and why."""


@dataclass(eq=False, repr=False)
class Driver:
    """
    Runs one server's Paxos protocol, with a real or simulated disk, network and clock.

    *replica* is the protocol object. For each event, it returns an *outbox*: a record of the
    event's effects. One of these effects may be a save to disk. The driver performs them in this
    order:

    1. The few effects that need not wait for the disk (the outbox's *before_save*).
    2. The save.
    3. All other effects. They never begin until the save has finished (invariant SavedBeforeSent).

    If the disk is slow or a save is large, *worker* runs the save in the background. New events
    wait in a backlog meanwhile, so each event is finished before the next one begins.
    An embedded server has no *worker*, so all its saves block.

    During a background save, the rest of the server keeps running, and may read the results of
    decided log entries. That would be unsafe if an entry was decided by a vote that is not on disk
    yet. The protocol's attribute ``save_decides`` tells whether this risk exists. If it does, only
    two kinds of save run in the background:

    - A large save that records no newly decided entry.
    - The save of a large or slow entry that was known to be decided before the current event.

    Reads and their messages need no save. So the protocol handles most of them *at once*, between
    events, and they do not wait in the backlog.

    Events also wait in the backlog before the protocol starts. Meanwhile *rollback_detector* checks
    with the peers whether this server's disk was rolled back to an earlier state.
    """

    replica: BaseReplicatedValue
    _: KW_ONLY
    host: DriverHost
    """The callbacks of the server that owns this driver."""
    storage: Storage
    messenger: Messenger
    clock: Clock
    observer: Observer | None = None
    worker: SaveWorker | None = None
    rollback_detector: RollbackDetector | None = None

    def __post_init__(self) -> None:
        self.halted = False
        """Whether the driver has stopped, so that it neither handles nor causes events."""
        self.halted_permanently = False
        """Whether the protocol itself asked for the halt, so that a restart would not help."""
        self.is_starting = False
        """Whether the protocol's start is delayed by the check for a disk rollback."""
        self.is_saving = False
        """Whether a save is in progress. This includes performing the *before_save* effects."""
        self.event_started_at = 0.0
        """When the current event began; its timers count from then."""
        self._deadlines: dict[Timer, float] = {}
        """When each running timer is due."""
        self._last_save_seconds = 0.0
        """How long the last save took; infinite if the next one is expected to be long."""
        self._slow_save_seconds = SLOW_SAVE_SECONDS
        self._saving_outbox: Outbox | None = None
        """The effects of the event whose save is running in the background, if there is one."""
        self._slow_link_already_chosen: int | None = None
        """The number of a large or slow log entry if it was decided before this event, or None."""
        self._backlog: deque[Callable[[], None]] = deque()
        """The events that wait for a background save to end, or for the protocol to start."""
        self._queued_messages: list[Envelope] = []
        """The messages that came during a background save. They are handled as one event."""

    @property
    def is_busy(self) -> bool:
        """Whether a save or a Paxos proposal is in progress, so a new request would wait."""
        return self.is_saving or bool(self.replica.paxos.asked_to_accept)

    @property
    def expects_slow_save(self) -> bool:
        """Whether :meth:`expect_slow_save` was called since the last save."""
        return self._last_save_seconds == inf

    def start(self) -> None:
        """
        Start the protocol.

        If necessary, first check with the peers whether this server's disk was rolled back.
        """
        detector = self.rollback_detector
        charter = self.replica.snapshot.charter  # The cluster's members and shared settings.
        if detector is None or not detector.awaits_replies:
            self._start_protocol()
            return
        if charter is not None:
            self.host.on_cluster_config(charter)
        self._probe_for_rollback(detector, ROLLBACK_PROBES_MAX)

    def submit(self, request_id: RequestID, command: Command, since: int | None = None) -> None:
        """
        Submit a local client's request; the answer arrives through the host's *on_answer*.

        *since* is the number of the log entry that was in progress when the client first sent the
        request. The protocol remembers only recent requests, and uses this number to tell whether
        it may have forgotten an earlier attempt; see :class:`Update`.
        """
        request = request_id, command, since
        results = self.read_under_lease({request_id: command}) if self.is_busy else {}
        if results:
            outcome = Chosen(link=self.replica.instance - 1, result=results[request_id])
            self._answer(Answer(request_id=request_id, outcome=outcome))
        elif not self.replica.machine.is_read(command) or self.submit_reads([request]):
            self.run(self.replica.propose_update, request_id, command, since)

    def submit_reads(self, requests: Sequence[Request]) -> Sequence[Request]:
        """Begin those reads of local clients that need no event, and return the others."""
        if self.halted or self.is_starting:
            return requests
        return self._run_at_once(self.replica.take_reads_at_once, requests)

    def receive(self, *envelopes: Envelope) -> None:
        """
        Handle a batch of incoming messages as one event, with one save.

        To the peers, this looks as if the network had delayed the first message until the last
        arrived. It lets a server with a slow disk keep up. Messages about reads go first.
        """
        others = []
        unfinished = []
        for envelope in envelopes:
            if type(envelope.message) not in READ_MESSAGES or not self._is_listening_to(envelope):
                others.append(envelope)
            elif rest := self._receive_at_once(envelope):
                unfinished.append(rest)
        if others:
            self._receive_in_event(others)
        if unfinished:
            # A separate event keeps these reads from closing the fast path for the other messages.
            self.run(_for_each, self.replica.receive, unfinished)

    def _is_listening_to(self, envelope: Envelope) -> bool:
        is_running = not (self.halted or self.is_starting)
        return is_running and envelope.chain_id == self.replica.chain_id != ""

    def _receive_at_once(self, envelope: Envelope) -> Envelope | None:
        if self.observer is not None:
            self.observer.delivered(envelope)
        return self._run_at_once(self.replica.receive_at_once, envelope)

    def _receive_in_event(self, envelopes: Sequence[Envelope]) -> None:
        if self._saving_outbox is not None:
            if not self._queued_messages:
                self._backlog.append(self._receive_queued_messages)
            self._queued_messages += envelopes
        elif not self.halted:
            if self.observer is not None:
                for envelope in envelopes:
                    self.observer.delivered(envelope)
            if detector := self.rollback_detector:
                detector.record_peer_counts(envelopes)
                if detector.unverified_count or detector.detected_by:
                    self._check_for_rollback(detector, envelopes)
            if len(envelopes) == 1:
                self.run(self.replica.receive, envelopes[0])
            else:
                self.run(_for_each, self.replica.receive, envelopes)

    def stop(self, reason: str | None = None) -> None:
        """
        Cancel all timers and ignore further events; report *reason*, if any, to the observer.

        If a save is running in the background, wait for it. The storage is left open for its owner
        to close.
        """
        self.halted = True
        self._end_startup_wait()
        _for_each(self.clock.cancel, self._deadlines)
        self._deadlines.clear()
        self.wait_for_save()
        if self.worker is not None:
            self.worker.close()
        if reason is not None and self.observer is not None:
            self.observer.halted(reason)

    def halt(self, reason: str) -> None:
        """Stop, and report the *reason* to the host."""
        self.stop(reason)
        self.host.on_halt(reason)

    def seconds_left(self, timer: Timer) -> float:
        """Return the seconds until *timer* expires; zero or less if it is not running."""
        deadline = self._deadlines.get(timer)
        return 0.0 if deadline is None else deadline - self.clock.seconds()

    def run(self, event: Callable[[*Ts], None], *arguments: *Ts) -> None:
        """Call *event*, a method of the protocol object, and perform its effects."""
        if self.halted:
            return
        if self._saving_outbox or self.is_starting:
            self._backlog.append(partial(self.run, event, *arguments))
            return
        assert not self.is_saving, "SavedBeforeSent: an event began during another's save"
        # Timers count from here, before the event's save and sends: a master's lease must start no
        # later than the moment its renewal is sent.
        started_at = self.event_started_at = self.replica.now = self.clock.seconds()
        try:
            event(*arguments)
            self._perform_effects(self.replica.take_outbox(), started_at)
        except Exception:
            self.stop_after_exception()
            raise

    def _run_at_once(self, step: Callable[[T], R], argument: T) -> R:
        """Call *step*, a method of the protocol object that needs no save, even during a save."""
        self._slow_save_seconds = SLOW_SAVE_WITH_READS_SECONDS
        started_at = self.replica.now = self.clock.seconds()
        try:
            result = step(argument)
            self._perform_after_save(self.replica.take_outbox_at_once(), started_at)
        except Exception:
            self.stop_after_exception()
            raise
        return result

    def read_under_lease(self, commands: Mapping[T, Command]) -> dict[T, Result]:
        """
        Return the results of the reads among *commands*, if this master may read by its lease.

        Commands that cannot be answered at once are left out. This method causes no protocol event,
        so it also works during a background save.
        """
        lease = self.replica.lease
        if lease is None or not self.replica.settings.lease_reads:
            return {}
        self.replica.now = self.clock.seconds()
        results = self.replica.read_at_once(commands)
        if not results:
            return {}
        self._slow_save_seconds = SLOW_SAVE_WITH_READS_SECONDS
        # Check the lease only now, after reading the values. If it were checked first, the process
        # could be paused after the check, and then read the values when the lease has expired.
        return results if self.seconds_left(lease) > 0 else {}

    def probe_disk(self) -> None:
        """Test the disk by saving the state again, unless the driver is busy; halt on failure."""
        state = self.replica.saved
        if state is not None and not (self.halted or self.is_saving or self.is_starting):
            self._write(Save(state=state), self._timed_save)

    def expect_slow_save(self) -> None:
        """Mark the next save as slow. It will then run in the background if that is safe."""
        self._last_save_seconds = inf

    def finish_slow_link(self, event: Callable[[T], None], effect: T) -> None:
        """
        Tell the protocol that a thread has finished applying a large or slow log entry.

        *event* is the protocol method to call. Its argument is *effect*, the thread's result.
        """

        def learn() -> None:
            # Note whether the log entry was decided before this event. If so, the decision does not
            # depend on the next save, which may therefore run in the background.
            is_decided = bool(self.replica.paxos.resolution)
            self._slow_link_already_chosen = self.replica.instance if is_decided else None
            event(effect)

        self.run(learn)

    def wait_for_save(self) -> None:
        """Block until no save is running in the background."""
        while self._saving_outbox is not None:
            self._finish_save(self._saving_outbox)

    def stop_after_exception(self) -> None:
        """Stop, because an exception has left an event half done and the state unreliable."""
        if not self.halted:
            self.stop()
            self.host.on_exception()

    def _perform_effects(self, outbox: Outbox, started_at: float) -> None:
        if outbox.charter is not None:
            self.host.on_cluster_config(outbox.charter)
        for link in outbox.learned:
            self.host.on_learned(link)
        if outbox.save is None or self._save(outbox, outbox.save):
            self._perform_after_save(outbox, started_at)

    def _save(self, outbox: Outbox, save: Save) -> bool:
        """
        Perform the effects that need not wait for the disk, and then write *save*.

        Returns True if the save has finished. Returns False if it has failed, if it continues in
        the background, or if the server has stopped.
        """
        self.is_saving = True
        if outbox.before_save is not None:
            self._send(outbox.before_save.send)
            for answer in outbox.before_save.answers:
                self._answer(answer)
        if self.halted:
            return False  # An answer's callback stopped the server.
        is_disk_slow = self._last_save_seconds >= self._slow_save_seconds
        self._slow_save_seconds = SLOW_SAVE_SECONDS
        if self.worker:
            # The class's docstring explains which saves are safe in the background.
            is_slow = self._is_for_slow_link(save) if self.replica.save_decides else is_disk_slow
            if is_slow or (outbox.is_save_large and not save.decided):
                self._save_in_background(outbox, self.worker)
                return False
        return self._write(save, self._timed_save)

    def _is_for_slow_link(self, save: Save) -> bool:
        """
        Return whether *save* is for a slow link, and is safe to run in the background.

        It is not safe if the decision of an entry relies on a vote that this save has yet to write.
        """
        already_chosen = self._slow_link_already_chosen
        self._slow_link_already_chosen = None
        if save.decided:
            is_slow = save.decided[-1].number == already_chosen
        else:
            is_slow = self.expects_slow_save and self.replica.is_applying
            is_slow = is_slow or has_large_request(save.state.acceptor.accepted_value)
        if is_slow:
            self.expect_slow_save()
        return is_slow

    def _write(self, save: Save, write: Callable[[Save], float]) -> bool:
        try:
            self._last_save_seconds = write(save)
        except StorageError as error:
            # The state in memory may now have changes that are not on disk. Halt, so that no client
            # or peer ever sees them.
            if not self.halted:
                self.halt(str(error))
            return False
        self.is_saving = False
        if self.rollback_detector is not None:
            self.rollback_detector.record_save(save.state)
        self.host.on_saved(self._last_save_seconds)
        return True

    def _timed_save(self, save: Save) -> float:
        started_at = self.host.stopwatch()
        self.storage.save(save)
        return self.host.stopwatch() - started_at

    def _perform_after_save(self, outbox: Outbox, started_at: float) -> None:
        """Perform the effects that had to wait for the save."""
        if self.observer is not None:
            _notify_observer(outbox, self.observer)
        if outbox.copy_report is not None:
            self.host.on_copy_report(outbox.copy_report)
        if outbox.send:
            self._send(outbox.send)
        if outbox.timers:
            self._change_timers(outbox.timers, started_at)
        if outbox.changes or outbox.answers or outbox.delayed_answers:
            self._notify_clients(outbox)
        if outbox.reads:
            self._confirm_reads(outbox.reads)
        if outbox.warning is not None:
            self.host.on_warning(outbox.warning)
        if outbox.halt is not None:
            self.halted_permanently = True
            self.halt(outbox.halt)
        if outbox.save and not (self.halted or self.is_saving):
            self.replica.work_ahead()  # Let the protocol use the idle time to precompute.

    def _notify_clients(self, outbox: Outbox) -> None:
        # Notify the clients that watch keys before answering the clients that wrote them. A change
        # may grant a lock to a watching client, and any delay holds up all who queue for that lock.
        for changes in outbox.changes:
            self.host.on_changes(changes)
        for answer in outbox.answers:
            self._answer(answer)
        for request_id in outbox.delayed_answers:
            self.host.on_answer_delayed(request_id)

    def _send(self, envelopes: Iterable[Envelope]) -> None:
        if self.rollback_detector is not None:
            envelopes = map(self.rollback_detector.attach_save_count, envelopes)
        for envelope in envelopes:
            if self.observer is not None:
                self.observer.sent(envelope)
            self.messenger.send(envelope)

    def _answer(self, answer: Answer) -> None:
        if self.observer is not None:
            self.observer.answered(answer)
        self.host.on_answer(answer)

    def _change_timers(self, timers: Mapping[Timer, float | None], started_at: float) -> None:
        for timer, seconds in timers.items():
            if seconds is not None:
                deadline = self._deadlines[timer] = started_at + seconds
                self.clock.call_at(deadline, self._fire, timer)
                if self.observer is not None:
                    self.observer.timer_set(timer, seconds)
            elif timer in self._deadlines:
                del self._deadlines[timer]
                self.clock.cancel(timer)
                if self.observer is not None:
                    self.observer.timer_cancelled(timer)

    def _fire(self, timer: Timer) -> None:
        # The clock may still have this timer scheduled, because _finish_lease_reads calls this
        # method directly when it finds that a lease has expired. Cancel it so that it does not fire
        # twice.
        self.clock.cancel(timer)
        if self._saving_outbox is not None:
            self._backlog.append(partial(self._fire_if_unchanged, timer, self._deadlines[timer]))
            return
        if timer in FAILURE_DETECTION_TIMERS and (seconds := self._busy_seconds()) > 0:
            now = self.clock.seconds()
            latest = self._deadlines[timer] + TIMER_DELAY_SECONDS_MAX
            if now < latest:
                self.clock.call_at(min(now + seconds, latest), self._fire, timer)
                return
        del self._deadlines[timer]
        if self.observer is not None:
            self.observer.timer_fired(timer)
        self.run(self.replica.timeout, timer)

    def _busy_seconds(self) -> float:
        """
        Return how many seconds to delay a timer because a server is busy; zero or less if none is.

        A server is busy while it applies a slow log entry or processes a very large message.
        """
        if self.replica.is_patient_at(self.clock.seconds()):  # A slow link is being applied.
            return RECHECK_SECONDS
        return self.host.peers_busy_seconds()

    def _confirm_reads(self, reads: Sequence[LocalRead]) -> None:
        if self.replica.settings.lease_reads:
            self._finish_lease_reads(reads)
        else:
            self.run(self.replica.confirm_reads, reads)

    def _finish_lease_reads(self, reads: Sequence[LocalRead]) -> None:
        lease = reads[0].lease
        assert all(read.lease is lease for read in reads), "an event reads under one lease"
        if self.seconds_left(lease) > 0:
            self.run(_for_each, self.replica.release_read, reads)
            return
        if lease in self._deadlines:
            self._fire(lease)
        self.run(_for_each, self.replica.retry_read, reads)

    # -- detecting a disk rollback -----------------------------------------------------------------

    def _probe_for_rollback(self, detector: RollbackDetector, probes_left: int) -> None:
        now = self.clock.seconds()
        awaited_peers = filter(detector.awaits_reply_from, self.replica.peers)
        self._send([detector.make_probe(uid, now) for uid in awaited_peers])
        if not detector.wait_seconds:
            self._start_protocol()
            return
        next_step: Callable[[], None]
        if probes_left > 1:
            next_step = partial(self._probe_for_rollback, detector, probes_left - 1)
        else:
            next_step = self._start_protocol
        self.is_starting = True
        deadline = now + detector.wait_seconds / ROLLBACK_PROBES_MAX
        self.clock.call_at(deadline, lambda _: next_step(), _START_TIMER)

    def _check_for_rollback(
        self, detector: RollbackDetector, envelopes: Sequence[Envelope]
    ) -> None:
        """
        Use the incoming *envelopes* to check whether this server's disk was rolled back.

        A sender that has not replied to our probe is probed again when that is due. If the protocol
        has not started yet, it starts as soon as no more replies are needed. If it is running
        already and a rollback is detected, the server drops its votes and becomes a non-member
        (a "stranger").
        """
        detector.check_replies(envelopes)
        for envelope in envelopes:
            uid = envelope.sender
            if detector.awaits_reply_from(uid):
                now = self.clock.seconds()
                if detector.is_probe_due(uid, now):
                    self._send([detector.make_probe(uid, now)])
        if self.is_starting:
            if not detector.awaits_replies:
                self._start_protocol()
        elif detector.detected_by is not None:
            self.run(_for_each, call, (detector.report, self.replica.become_stranger))

    def _start_protocol(self) -> None:
        """
        Start the protocol, and handle the events that have been waiting for it.

        If the disk was rolled back, the server first drops its Paxos promises and acceptances, and
        takes a new incarnation id.
        """
        self._end_startup_wait()
        detector = self.rollback_detector
        if detector is not None and detector.detected_by is not None:
            # The three steps form a single event, so they share one save.
            steps = (detector.report, self.replica.forget_votes, self.replica.start)
            self.run(_for_each, call, steps)
        else:
            self.run(self.replica.start)
        self._drain_backlog()

    def _end_startup_wait(self) -> None:
        self.is_starting = False
        self.clock.cancel(_START_TIMER)

    # -- saving in the background ------------------------------------------------------------------

    def _save_in_background(self, outbox: Outbox, worker: SaveWorker) -> None:
        assert outbox.save is not None
        finish = partial(self._finish_save, outbox)
        is_large = outbox.is_save_large or self.expects_slow_save
        timeout_seconds = LARGE_SAVE_SECONDS_MAX if is_large else BACKGROUND_SAVE_SECONDS_MAX
        self._saving_outbox = outbox
        self.clock.call_at(self.clock.seconds() + timeout_seconds, lambda _: finish(), _SAVE_TIMER)
        worker.begin(partial(self._timed_save, outbox.save), finish)
        # Report the changed keys now, not after the save. Clients can read the new state during the
        # save, so those that watch keys must already know what has changed.
        changes = outbox.changes
        outbox.changes = ()
        _for_each(self.host.on_changes, changes)

    def _finish_save(self, outbox: Outbox) -> None:
        """Wait for the background save, perform its event's effects, and handle queued events."""
        if self._saving_outbox is not outbox:
            return
        worker = self.worker
        self._saving_outbox = None
        self.clock.cancel(_SAVE_TIMER)
        assert worker is not None, "only a worker saves in the background"
        assert outbox.save is not None
        try:
            if not self._write(outbox.save, lambda _: worker.wait()):
                return
            if self.halted:
                if self.observer is not None:
                    _notify_observer(outbox, self.observer)
                return
            self._perform_after_save(outbox, self.event_started_at)
        except Exception:
            self.stop_after_exception()
            raise
        if self.replica.paxos.asked_to_accept:
            # Submit the waiting client requests before handling the backlog. A message in the
            # backlog may decide the current log entry. The next entry is then proposed at once, and
            # can include these requests only if they have been submitted.
            self.host.on_idle()
        self._drain_backlog()
        self.host.on_idle()

    def _drain_backlog(self) -> None:
        while self._backlog and not (self.is_saving or self.halted):
            self._backlog.popleft()()

    def _receive_queued_messages(self) -> None:
        envelopes = self._queued_messages
        self._queued_messages = []
        self._receive_in_event(envelopes)

    def _fire_if_unchanged(self, timer: Timer, deadline: float) -> None:
        # While this call waited in the backlog, another event may have restarted or stopped the
        # timer. So fire it only if its deadline is still the same.
        if self._deadlines.get(timer) == deadline:
            self._fire(timer)


def _notify_observer(outbox: Outbox, observer: Observer) -> None:
    if outbox.save is not None:
        observer.saved(outbox)
    for event in outbox.events:
        observer.happened(event)


def _for_each(action: Callable[[T], None], items: Iterable[T]) -> None:
    for item in items:
        action(item)
