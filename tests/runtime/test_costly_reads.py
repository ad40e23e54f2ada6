"""
Costly reads, such as KEYS and SCAN, run in time slices on the receiving server's own state.

To stay linearizable, the server first submits a cheap read (the read barrier), and waits until it
has learned the link at which that read was answered.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import Any

from tests.chain.support import (
    CLUSTER_CONFIG,
    REPLICATED_SETTINGS,
    ManualReplica,
    make_request_id,
    stored_state,
)
from twisted.internet.task import Clock

from multipaxos.chain.effects import AppliedCommands, Changes
from multipaxos.chain.links import Chosen, Outcome, Refused, RequestID, Snapshot, Update, Updates
from multipaxos.loop.time_slices import TimeSlicer
from multipaxos.machines import find_machine
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.node.change_log import ChangeLog
from multipaxos.runtime.node.requests.costly_reads import (
    READ_BARRIER,
    SCAN_ORDER_CACHE_SECONDS,
    CostlyReads,
)
from multipaxos.runtime.node.requests.key_orders import KeyOrders
from multipaxos.runtime.node.requests.submission import BARRIER_POLL_SECONDS, InternalClient

READ = make_request_id()


class ReadHarness:
    """A server at link 1 whose state has the key "a". The test answers its read barriers."""

    def __init__(self) -> None:
        charter = replace(CLUSTER_CONFIG, rules=replace(REPLICATED_SETTINGS, machine_version=2))
        state = stored_state(snapshot=Snapshot(value=Map({"a": "1"}), charter=charter))
        self.clock = Clock()
        self.replica = ManualReplica(machine=find_machine("dictionary"), state=state)
        self.log = ChangeLog(1)
        self.driver: Any = SimpleNamespace(halted=False, replica=self.replica.replica)
        requests: Any = self
        # "look" is only the prefix of the internal client's id.
        barrier = partial(InternalClient("look", requests, self.clock).submit, READ_BARRIER)
        key_orders = KeyOrders(self.replica.replica, TimeSlicer(self.clock), self.log)
        self.reads = CostlyReads(
            self.replica.replica, barrier, TimeSlicer(self.clock), self.clock, self.log, key_orders
        )
        self.pending_barriers: dict[RequestID, Callable[[Outcome], None]] = {}
        self.withdrawn: list[RequestID] = []
        self.outcomes: list[Outcome] = []

    def submit(
        self, request_id: RequestID, command: Command, on_outcome: Callable[[Outcome], None]
    ) -> None:
        assert command == READ_BARRIER
        self.pending_barriers[request_id] = on_outcome

    def remove_callback(self, request_id: RequestID, on_outcome: Callable[[Outcome], None]) -> None:
        assert self.pending_barriers.pop(request_id) is on_outcome

    def withdraw(self, request_id: RequestID) -> None:
        self.withdrawn.append(request_id)

    def begin_read(self, *command: str) -> None:
        assert self.reads.must_run_locally(command)
        # With `is_quick`, the read would run in one step instead of in time slices.
        self.cancel = self.reads.begin(command, self.outcomes.append, is_quick=False)

    def answer_barrier(self, outcome: Outcome) -> None:
        _, on_outcome = self.pending_barriers.popitem()
        on_outcome(outcome)

    def learn(self, *command: str) -> None:
        # `since` is the earliest link that could hold the request.
        update = Update(
            request_id=make_request_id(self.replica.replica.instance, "w"), command=command, since=1
        )
        outbox = self.replica.decide(Updates(updates=(update,)))
        for changes in outbox.changes:
            self.log.record(changes)

    def run_loop(self, seconds: float = 0.0) -> None:
        self.clock.pump([seconds, 0, 0, 0])


def test_a_read_waits_for_its_read_barrier() -> None:
    """Another server may know newer links."""
    harness = ReadHarness()
    harness.begin_read("KEYS", "*")
    harness.run_loop()
    assert harness.outcomes == []

    harness.answer_barrier(Chosen(link=0, result=1))
    assert harness.outcomes == [], "the driver is in the midst of an event"
    harness.run_loop()

    assert harness.outcomes == [Chosen(link=0, result=("a",))]


def test_a_server_that_is_behind_reads_when_it_has_learned_the_barriers_link() -> None:
    """The read must see every write that has been acknowledged to another client."""
    harness = ReadHarness()
    harness.begin_read("KEYS", "*")
    harness.answer_barrier(Chosen(link=2, result=3))
    harness.learn("SET", "b", "2")
    harness.run_loop(BARRIER_POLL_SECONDS)
    assert harness.outcomes == []

    harness.learn("SET", "c", "3")
    harness.run_loop(BARRIER_POLL_SECONDS)

    assert harness.outcomes == [Chosen(link=2, result=("a", "b", "c"))]


def test_a_read_fails_if_its_barrier_is_refused() -> None:
    harness = ReadHarness()
    harness.begin_read("KEYS", "*")

    harness.answer_barrier(Refused(reason="busy"))
    harness.run_loop()

    assert harness.outcomes == [Refused(reason="busy")]


def test_a_read_can_be_cancelled_at_any_stage() -> None:
    for barrier_link in (None, 0, 1):
        harness = ReadHarness()
        harness.begin_read("KEYS", "*")
        if barrier_link is not None:
            harness.answer_barrier(Chosen(link=barrier_link, result=1))

        harness.cancel()
        harness.run_loop(BARRIER_POLL_SECONDS)

        assert harness.outcomes == []
        assert harness.clock.getDelayedCalls() == []
        assert len(harness.withdrawn) == (barrier_link is None)


def test_a_scan_finds_what_links_add_in_between() -> None:
    harness = ReadHarness()

    def scan() -> object:
        harness.begin_read("SCAN", "0")
        harness.answer_barrier(Chosen(link=0, result=1))
        harness.run_loop()
        outcome = harness.outcomes.pop()
        assert isinstance(outcome, Chosen)
        return outcome.result

    assert scan() == ("0", ("a",))
    harness.learn("MSET", "b", "2", "c", "3")
    harness.learn("DEL", "a")
    assert scan() == ("0", ("b", "c"))
    harness.learn("FLUSHALL")
    harness.learn("SET", "d", "4")
    assert scan() == ("0", ("d",))
    # Simulate a catch-up from a snapshot, whose individual changes are unknown.
    harness.log.record(Changes(link=9, changes=None))
    harness.replica.replica.snapshot = replace(
        harness.replica.replica.snapshot, value=Map({"e": "5"})
    )
    assert scan() == ("0", ("e",))

    harness.run_loop(SCAN_ORDER_CACHE_SECONDS)

    assert harness.clock.getDelayedCalls() == []
    assert harness.log.key_listeners == ()


def test_a_scan_order_cache_with_too_many_keys_is_rebuilt() -> None:
    """The cache holds every key that has existed since it was built."""
    harness = ReadHarness()
    harness.begin_read("SCAN", "0")
    harness.answer_barrier(Chosen(link=0, result=1))
    harness.run_loop()
    commands = [("SET", f"key {number}", "") for number in range(2000)]
    machine = harness.replica.replica.machine

    harness.log.record(
        AppliedCommands(link=1, commands=tuple(commands), before=Map(), machine=machine, time=0)
    )
    harness.learn("SET", "b", "2")
    harness.begin_read("SCAN", "0")
    harness.answer_barrier(Chosen(link=0, result=1))
    harness.run_loop()

    assert harness.outcomes[-1] == Chosen(link=1, result=("0", ("a", "b")))
