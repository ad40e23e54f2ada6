"""
The driver, which performs the replica's effects in a fixed order.

The tests change ``votes_from``, a durable field, to force a save, and use Sync as an arbitrary
message. In the log, "tell" means that a client gets its answer.
"""

from collections.abc import Callable
from dataclasses import replace
from random import Random
from types import SimpleNamespace

import pytest
from typing_extensions import override

from composable_paxos import Accepted, AcceptorState, Message, Prepare, ProposalID
from multipaxos.chain.effects import Answer, Changes, LocalRead, Outbox, Save, Timer
from multipaxos.chain.events import Event, EventKind
from multipaxos.chain.links import Chosen, DecidedLink, DurableState, RequestID, Update, Updates
from multipaxos.chain.messages import ChainMessage, Envelope, OtherChain, Sync
from multipaxos.chain.settings import Membership, Settings
from multipaxos.instruments.simulation.clock import PauseGate, SimulatedClock, VirtualTime
from multipaxos.machines.pipelines import LargeRequest
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.driver import Driver
from multipaxos.runtime.ports import DriverHost, StorageError
from multipaxos.speed.hooks import SpeedHooks

REQUEST_ID = RequestID("client", 1)
LEASE = Timer.LEASE_LEFT
OTHER_LEASE = Timer.LEASE_RIGHT
READ = LocalRead(
    update=Update(request_id=REQUEST_ID, command=("GET",), since=1),
    origin="A",
    outcome=Chosen(link=4, result="x"),
    lease=LEASE,
)
PREPARE = Envelope(
    cluster="test",
    chain_id="",
    instance=1,
    sender="B",
    receiver="A",
    message=Prepare(proposal_id=ProposalID(2, "B")),
)


class ScriptedReplica(SpeedHooks):
    """
    A replica that records its events, and runs *script* once, at the next event.

    Its base class adds the hooks for optimizations. If *may_overtake* is true, its answers and
    Sync messages may precede the save.
    """

    handled_events: list[str]
    script: Callable[[], None]
    may_overtake = False

    def run_script(self, event: str) -> None:
        self.handled_events.append(event)
        script = self.script
        self.script = lambda: None
        script()

    @override
    def start(self) -> None:
        self.run_script("start")

    @override
    def propose_update(
        self, request_id: RequestID, command: Command, since: int | None = None
    ) -> None:
        self._awaiting_answer.add(request_id)
        self.run_script(f"request {request_id}")

    @override
    def receive(self, envelope: Envelope) -> None:
        self.run_script("message")

    @override
    def timeout(self, timer: Timer) -> None:
        self.run_script(f"timeout {timer}")

    @override
    def may_overtake_save(self, message: Message | ChainMessage) -> bool:
        return self.may_overtake and isinstance(message, Sync)

    @override
    def answers_may_overtake_save(self) -> bool:
        return self.may_overtake

    @override
    def release_read(self, read: LocalRead) -> None:
        super().release_read(read)
        self.run_script("release")

    @override
    def retry_read(self, read: LocalRead) -> None:
        self.run_script("retry")


class DriverHarness:
    """
    A driver in virtual time, for which this object is the storage, messenger and observer.

    *log* records the driver's calls in order. Each save takes *save_seconds*.
    """

    saves = 0

    def __init__(self) -> None:
        self.log: list[str] = []
        self.disk_is_full = False
        self.save_seconds = 0.0
        self.time = VirtualTime()
        self.clock = SimulatedClock(self.time, origin_seconds=100.0, gate=PauseGate())
        self.replica = ScriptedReplica(
            membership=Membership(cluster="test", uid="A", servers=("A", "B", "C")),
            settings=Settings(lease_reads=True),
            machine=Register(),
            state=DurableState(birth="b", instance=1),
            rng=Random(0),
        )
        self.replica.handled_events = []
        self.replica.script = lambda: None
        self.driver = Driver(
            self.replica,
            host=DriverHost(
                on_answer=lambda answer: self.log.append(f"tell {answer.request_id}"),
                on_changes=lambda changes: self.log.append(f"changes {changes.link}"),
                on_halt=lambda reason: self.log.append(f"stop: {reason}"),
            ),
            storage=self,
            messenger=self,
            clock=self.clock,
            observer=self,
        )

    def on_next_event(self, script: Callable[[], None]) -> None:
        self.replica.script = script

    # The storage.

    def load(self) -> DurableState | None:
        return None

    def save(self, save: Save) -> None:
        assert save.state is not None
        self.time.now += self.save_seconds
        if self.disk_is_full:
            raise StorageError("the disk is full")
        self.log.append("save")

    def check(self) -> None:
        """Do nothing, because this storage is never damaged."""

    def history(self, count: int) -> list[DecidedLink]:
        return [][:count]

    def close(self) -> None:
        self.log.append("close")

    # The messenger.

    def send(self, envelope: Envelope) -> None:
        self.log.append(f"send to {envelope.receiver}")

    # The observer.

    def delivered(self, envelope: Envelope) -> None:
        self.log.append(f"delivered from {envelope.sender}")

    def sent(self, envelope: Envelope) -> None:
        self.log.append(f"sent to {envelope.receiver}")

    def saved(self, outbox: Outbox) -> None:
        assert outbox.save is not None
        self.log.append("saved")

    def happened(self, event: Event) -> None:
        self.log.append(f"happened {event.text}")

    def timer_set(self, timer: Timer, seconds: float) -> None:
        self.log.append(f"timer {timer} {seconds}")

    def timer_cancelled(self, timer: Timer) -> None:
        self.log.append(f"cancelled {timer}")

    def timer_fired(self, timer: Timer) -> None:
        self.log.append(f"fired {timer}")

    def answered(self, answer: Answer) -> None:
        self.log.append(f"answered {answer.request_id}")

    def halted(self, reason: str) -> None:
        self.log.append(f"halted: {reason}")


def request_all_effects(harness: DriverHarness) -> None:
    """Request one effect of each kind, deliberately in the wrong order."""
    harness.replica.answer(REQUEST_ID, Chosen(link=1, result=None))
    harness.replica.set_timer(Timer.SYNC, 10.0)
    harness.replica.send("B", Sync(votes_from=0))
    harness.replica.note(EventKind.WAITING, "waits")  # Emits a trace event.
    harness.replica.votes_from = 7


# -------------------------------------------------------------------------------------------- order


def test_effects_happen_in_a_fixed_order() -> None:
    harness = DriverHarness()
    harness.on_next_event(lambda: request_all_effects(harness))

    harness.driver.submit(REQUEST_ID, ("SET", "x"))

    assert harness.log == [
        "save",
        "saved",
        "happened waits",
        "sent to B",
        "send to B",
        "timer sync 10.0",
        "answered client/1",
        "tell client/1",
    ]


def test_watchers_are_notified_before_clients_are_answered() -> None:
    """A lock's next waiter should be woken before the releasing client gets its reply."""
    harness = DriverHarness()

    def decide() -> None:
        harness.replica.answer(REQUEST_ID, Chosen(link=1, result=None))
        harness.replica.outbox.changes += (Changes(link=1, changes=()),)

    harness.on_next_event(decide)
    harness.driver.submit(REQUEST_ID, ("SET", "x"))

    assert harness.log == ["changes 1", "answered client/1", "tell client/1"]


def test_a_batch_of_messages_needs_only_one_save() -> None:
    """With one save per message, a slow disk would fall behind."""
    harness = DriverHarness()
    harness.on_next_event(lambda: request_all_effects(harness))

    harness.driver.receive(PREPARE, replace(PREPARE, sender="C"))

    assert harness.log[:2] == ["delivered from B", "delivered from C"]
    assert harness.log.count("save") == 1
    assert harness.log.index("saved") < harness.log.index("send to B")


def test_when_saving_fails_nothing_is_sent_and_the_server_stops() -> None:
    """The state in memory is ahead of the disk, so it must never become visible."""
    harness = DriverHarness()
    harness.disk_is_full = True
    harness.on_next_event(lambda: request_all_effects(harness))

    harness.driver.submit(REQUEST_ID, ("SET", "x"))

    assert harness.log == ["halted: the disk is full", "stop: the disk is full"]
    assert harness.driver.halted


def test_messages_and_answers_may_overtake_the_save() -> None:
    harness = DriverHarness()
    harness.replica.may_overtake = True

    def script() -> None:
        request_all_effects(harness)
        harness.replica.send("C", OtherChain())  # Any message that must wait for the save.

    harness.on_next_event(script)
    harness.driver.submit(REQUEST_ID, ("SET", "x"))

    assert harness.log == [
        "sent to B",
        "send to B",
        "answered client/1",
        "tell client/1",
        "save",
        "saved",
        "happened waits",
        "sent to C",
        "send to C",
        "timer sync 10.0",
    ]


def test_a_failed_save_halts_the_server_after_the_effects_that_overtook_it() -> None:
    harness = DriverHarness()
    harness.replica.may_overtake = True
    harness.disk_is_full = True
    harness.on_next_event(lambda: request_all_effects(harness))

    harness.driver.submit(REQUEST_ID, ("SET", "x"))

    assert harness.log[:4] == ["sent to B", "send to B", "answered client/1", "tell client/1"]
    assert harness.log[4:] == ["halted: the disk is full", "stop: the disk is full"]
    assert harness.driver.halted


def test_stopping_during_an_answer_before_the_save_skips_the_save() -> None:
    """The storage may be closed by then. This equals a crash at that instant."""
    harness = DriverHarness()
    harness.replica.may_overtake = True
    harness.driver.host = replace(harness.driver.host, on_answer=lambda _: harness.driver.stop())
    harness.on_next_event(lambda: request_all_effects(harness))

    harness.driver.submit(REQUEST_ID, ("SET", "x"))

    assert harness.log == ["sent to B", "send to B", "answered client/1"]


def test_no_event_may_begin_while_another_awaits_its_save() -> None:
    """The second event's state would be saved first, and then overwritten by the older state."""
    harness = DriverHarness()
    harness.replica.may_overtake = True
    harness.driver.host = replace(
        harness.driver.host, on_answer=lambda _: harness.driver.submit(REQUEST_ID, ("GET",))
    )
    harness.on_next_event(lambda: request_all_effects(harness))

    with pytest.raises(AssertionError, match="SavedBeforeSent: an event began during another"):
        harness.driver.submit(REQUEST_ID, ("SET", "x"))

    assert "save" not in harness.log
    assert harness.driver.halted


def test_every_event_reaches_the_protocol() -> None:
    harness = DriverHarness()
    harness.driver.start()
    harness.driver.submit(REQUEST_ID, ("GET",))

    harness.on_next_event(lambda: harness.replica.note(EventKind.WAITING, "waits"))
    harness.driver.receive(PREPARE)

    assert harness.replica.handled_events == ["start", "request client/1", "message"]
    assert harness.log == ["delivered from B", "happened waits"]


# ------------------------------------------------------------------------------------------ halting


def test_a_halt_comes_after_the_other_effects_of_its_event() -> None:
    harness = DriverHarness()

    def script() -> None:
        harness.replica.halt("enough")
        request_all_effects(harness)

    harness.on_next_event(script)

    harness.driver.submit(REQUEST_ID, ("GET",))

    assert harness.log[-3:] == ["tell client/1", "halted: enough", "stop: enough"]


@pytest.mark.parametrize("by_itself", [True, False])
def test_a_stopped_server_ignores_all_events(by_itself: bool) -> None:
    harness = DriverHarness()
    harness.on_next_event(lambda: harness.replica.set_timer(Timer.SYNC, 10.0))
    harness.driver.start()
    if by_itself:
        harness.on_next_event(lambda: harness.replica.halt("enough"))
        harness.driver.receive(PREPARE)
    else:
        harness.driver.stop()
    events = list(harness.replica.handled_events)
    log = list(harness.log)

    harness.time.run_until(100.0)
    harness.driver.start()
    harness.driver.submit(REQUEST_ID, ("GET",))
    harness.driver.receive(PREPARE)

    assert (harness.replica.handled_events, harness.log) == (events, log)
    assert harness.driver.seconds_left(Timer.SYNC) == 0
    assert "close" not in harness.log


# ------------------------------------------------------------------------------------------- timers


def test_a_timer_fires_at_its_time() -> None:
    harness = DriverHarness()
    harness.on_next_event(lambda: harness.replica.set_timer(Timer.SYNC, 10.0))
    harness.driver.start()

    harness.time.run_until(9.9)
    assert harness.driver.seconds_left(Timer.SYNC) == pytest.approx(0.1)
    assert harness.replica.handled_events == ["start"]
    harness.time.run_until(30.0)

    assert harness.replica.handled_events == ["start", "timeout sync"]
    assert harness.driver.seconds_left(Timer.SYNC) == 0
    assert "fired sync" in harness.log


def test_a_timer_that_is_set_again_fires_once_at_its_new_time() -> None:
    harness = DriverHarness()
    harness.on_next_event(lambda: harness.replica.set_timer(Timer.SYNC, 10.0))
    harness.driver.start()
    harness.time.run_until(5.0)
    harness.on_next_event(lambda: harness.replica.set_timer(Timer.SYNC, 10.0))
    harness.driver.receive(PREPARE)

    harness.time.run_until(14.9)
    events_before = list(harness.replica.handled_events)
    harness.time.run_until(50.0)

    assert events_before == ["start", "message"]
    assert harness.replica.handled_events == ["start", "message", "timeout sync"]


def test_a_cancelled_timer_does_not_fire() -> None:
    harness = DriverHarness()
    harness.on_next_event(lambda: harness.replica.set_timer(Timer.SYNC, 10.0))
    harness.driver.start()
    for _ in range(2):
        harness.on_next_event(lambda: harness.replica.cancel_timer(Timer.SYNC))
        harness.driver.receive(PREPARE)

    harness.time.run_until(50.0)

    assert harness.replica.handled_events == ["start", "message", "message"]
    assert harness.driver.seconds_left(Timer.SYNC) == 0
    assert harness.log.count("cancelled sync") == 1


def test_timers_count_from_the_beginning_of_the_event() -> None:
    """A slow save must not make a lease start later than the proposal that won it was sent."""
    harness = DriverHarness()
    harness.save_seconds = 4.0
    harness.on_next_event(lambda: request_all_effects(harness))
    harness.driver.submit(REQUEST_ID, ("GET",))

    harness.time.run_until(9.9)
    events_before = list(harness.replica.handled_events)
    harness.time.run_until(10.1)

    assert events_before == ["request client/1"]
    assert harness.replica.handled_events == ["request client/1", "timeout sync"]


def test_a_timer_that_expired_during_a_slow_save_fires_at_once() -> None:
    harness = DriverHarness()
    harness.save_seconds = 40.0
    harness.on_next_event(lambda: request_all_effects(harness))
    harness.driver.submit(REQUEST_ID, ("GET",))
    assert harness.driver.seconds_left(Timer.SYNC) == pytest.approx(-30.0)

    harness.time.run_until(40.0)

    assert harness.replica.handled_events == ["request client/1", "timeout sync"]


# -------------------------------------------------------------------------------------- local reads


def test_a_read_is_released_while_its_lease_is_valid() -> None:
    harness = DriverHarness()
    harness.on_next_event(lambda: harness.replica.set_timer(LEASE, 2.0))
    harness.driver.start()
    harness.on_next_event(lambda: harness.replica.read_locally(READ))

    harness.driver.submit(REQUEST_ID, ("GET",))

    assert harness.replica.handled_events == ["start", "request client/1", "release"]
    assert harness.log[-1] == "tell client/1"


def test_a_read_past_the_end_of_its_lease_expires_the_lease_and_is_retried() -> None:
    """The process slept too long: the lease timer fires once, then the read is retried."""
    harness = DriverHarness()
    harness.on_next_event(lambda: harness.replica.set_timer(LEASE, 2.0))
    harness.driver.start()
    harness.time.now = 2.0
    harness.on_next_event(lambda: harness.replica.read_locally(READ))

    harness.driver.submit(REQUEST_ID, ("GET",))
    harness.time.run_until(50.0)

    assert harness.replica.handled_events == [
        "start",
        "request client/1",
        "timeout left hourglass",
        "retry",
    ]
    assert "tell client/1" not in harness.log


def test_a_read_whose_lease_ended_before_is_retried() -> None:
    harness = DriverHarness()
    harness.on_next_event(lambda: harness.replica.read_locally(READ))

    harness.driver.submit(REQUEST_ID, ("GET",))

    assert harness.replica.handled_events == ["request client/1", "retry"]


def test_another_lease_timer_does_not_validate_a_read() -> None:
    harness = DriverHarness()
    harness.on_next_event(lambda: harness.replica.set_timer(OTHER_LEASE, 2.0))
    harness.driver.start()
    harness.on_next_event(lambda: harness.replica.read_locally(READ))

    harness.driver.submit(REQUEST_ID, ("GET",))

    assert harness.replica.handled_events[-1] == "retry"
    assert harness.driver.seconds_left(OTHER_LEASE) == pytest.approx(2.0)


def test_a_read_is_retried_if_the_lease_ends_during_the_save() -> None:
    harness = DriverHarness()
    harness.on_next_event(lambda: harness.replica.set_timer(LEASE, 2.0))
    harness.driver.start()
    harness.save_seconds = 3.0

    def script() -> None:
        harness.replica.read_locally(READ)
        harness.replica.votes_from = 9

    harness.on_next_event(script)

    harness.driver.submit(REQUEST_ID, ("GET",))

    assert harness.replica.handled_events[-2:] == ["timeout left hourglass", "retry"]


def test_an_exception_in_an_event_halts_the_server() -> None:
    harness = DriverHarness()
    harness.on_next_event(lambda: harness.replica.set_timer(Timer.SYNC, 1.0))
    harness.driver.start()

    def script() -> None:
        harness.replica.votes_from = 9
        harness.replica.send("B", Sync(votes_from=9))
        raise RuntimeError("a bug")

    harness.on_next_event(script)

    with pytest.raises(RuntimeError, match="a bug"):
        harness.driver.submit(REQUEST_ID, ("GET",))
    harness.time.run_until(50.0)
    harness.driver.receive(PREPARE)

    assert harness.driver.halted
    assert harness.replica.handled_events == ["start", "request client/1"]
    assert not any(line.startswith(("save", "send")) for line in harness.log)


@pytest.mark.parametrize(
    "was_chosen, learned, is_in_background",
    [(False, (), True), (True, (1,), True), (False, (1,), False), (True, (1, 2), False)],
)
def test_a_large_link_is_saved_in_the_background_unless_a_decision_needs_the_save(
    was_chosen: bool, learned: tuple[int, ...], is_in_background: bool
) -> None:
    """Otherwise clients could read a link that a crash would erase, along with our vote for it."""
    harness = DriverHarness()
    number = ProposalID(1, "B")
    background_jobs = []
    harness.driver.worker = SimpleNamespace(begin=lambda *work: background_jobs.append(work))
    command = LargeRequest(("PIPELINE", "1", "GET"))
    link = Updates(updates=(Update(request_id=REQUEST_ID, command=command, since=1),))
    for uid in "BC" * was_chosen:
        harness.replica.paxos.receive_accepted(
            Accepted(acceptor=uid, proposal_id=number, value=link)
        )
    vote = AcceptorState(promised_id=number, accepted_id=number, accepted_value=link)
    decided = tuple(DecidedLink(at, link) for at in learned)
    save = Save(state=DurableState(birth="b", acceptor=vote), decided=decided)
    harness.replica.take_outbox = lambda: Outbox(save=save)

    # Report that a thread has finished applying a link, so that the driver takes the outbox.
    harness.driver.finish_slow_link(lambda _: None, None)

    assert bool(background_jobs) == is_in_background
    assert ("save" in harness.log) == (not is_in_background)
