"""Sessions, elections, queues and the like, under faults of servers and of their users."""

import asyncio
import doctest
from collections import Counter as Tally
from collections.abc import Generator, Iterator
from contextlib import suppress
from random import Random
from threading import Event
from types import ModuleType
from typing import Any

import pytest
from immutables import Map
from tests.client.cluster import SocketCluster
from tests.recipes.actor import Actor
from tests.recipes.test_lock import trouble
from typing_extensions import override

from multipaxos import connect, recipes
from multipaxos.chain.links import Chosen, Outcome
from multipaxos.client.async_methods import AsyncMethods
from multipaxos.client.value import Value
from multipaxos.composition import strategy_names
from multipaxos.errors import MultipaxosError
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.network import Weather
from multipaxos.machines import find_machine
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.pipelines import Pipelining
from multipaxos.recipes import (
    AsyncBarrier,
    AsyncCounter,
    AsyncElection,
    AsyncParty,
    AsyncQueue,
    AsyncSemaphore,
    AsyncSession,
    Session,
    configuration,
    counter,
    election,
    groups,
    queue,
    session,
)
from multipaxos.recipes.election import _Election
from multipaxos.recipes.groups import _Barrier, _Party, _Semaphore
from multipaxos.recipes.lock_rules import Sleep
from multipaxos.recipes.queue import _Queue
from multipaxos.recipes.renewal import Renewal
from multipaxos.recipes.session import _Session

LEASE_SECONDS = 3.0


def cluster_of(seed: int, *, loss: float = 0.03) -> SimulatedCluster:
    """Return three servers with a master that keep texts by key."""
    cluster = SimulatedCluster(
        seed=seed,
        strategies=strategy_names(master=True),
        founded=True,
        weather=Weather(loss=loss, duplication=loss),
        traced=False,
        machine=find_machine("dictionary"),
    )
    cluster.start()
    cluster.run_for(2.0)
    return cluster


class Worker(Actor):
    """An actor with a session, which it renews as the product's thread does."""

    def __init__(self, cluster: SimulatedCluster, name: str, *, rate: float = 1.0) -> None:
        """Begin a session that lasts as long as the actor."""
        super().__init__(cluster, name, rate=rate)
        self.lost: list[str] = []
        self.session: Any = _Session(
            None,
            name=name,
            lease_seconds=LEASE_SECONDS,
            clock_rate_error=0.02,
            on_lost=self.lost.append,
            clock=lambda: self.now,
        )
        self.follow(self._renew())

    def _renew(self) -> Generator[Any, Any, None]:
        while True:
            yield Sleep(LEASE_SECONDS / 4)
            try:
                yield from self.session.renewing()
            except MultipaxosError:
                continue


def run(cluster: SimulatedCluster, rng: Random, *, seconds: float, look: Any) -> None:
    """Let time pass with a trouble every three seconds; *look* at each hundredth."""
    for step in range(int(seconds * 100)):
        if step % 300 == 0:
            trouble(cluster, rng)
        cluster.run_for(0.01)
        look()


@pytest.mark.parametrize("seed", range(2))
def test_one_leads_at_a_time_and_somebody_always_does_again(seed: int) -> None:
    """Whatever befalls servers and candidates, with clocks of different rates."""
    cluster, rng = cluster_of(seed), Random(seed)
    terms: Tally[str] = Tally()
    elections: list[tuple[Worker, Any]] = []

    def life(worker: Worker, election: Any) -> Generator[Any, Any, None]:
        while True:
            try:
                term = yield from election.campaigning(timeout_seconds=20.0)
                if term is None:
                    continue
                terms[f"{worker.name} {term}"] += 1
                yield Sleep(worker.rng.uniform(0.5, 8.0))
                if worker.rng.random() < 0.3:
                    worker.die()
                    elections.remove((worker, election))
                    begin(f"{worker.name}'")
                yield from election.resigning()
            except MultipaxosError:
                yield Sleep(0.1)

    def begin(name: str) -> None:
        worker = Worker(cluster, name, rate=rng.choice((0.985, 1.0, 1.015)))
        election: Any = _Election(worker.session, key="leader")
        elections.append((worker, election))
        worker.follow(life(worker, election))

    for name in "abc":
        begin(name)

    def look() -> None:
        assert sum(election.term is not None for _, election in elections) <= 1

    run(cluster, rng, seconds=60, look=look)

    numbers = [int(each.split()[1]) for each in terms]
    assert len(set(numbers)) == len(numbers), "each term has one leader"
    assert len(terms) > 5


class Workshop:
    """Workers take items and finish them, die over some, and others come."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        """Begin without a worker."""
        self.cluster = cluster
        self.put: list[str] = []
        self.done: list[str] = []
        self.working: Tally[int] = Tally()

    def fill(self, actor: Worker) -> Generator[Any, Any, None]:
        """Put a dozen items."""
        queue: Any = _Queue(actor.session, key="q")
        for number in range(12):
            with suppress(MultipaxosError):
                yield from queue.putting(f"job {number}")
                self.put.append(f"job {number}")

    def begin(self, name: str) -> None:
        """Let another worker come."""
        worker = Worker(self.cluster, name)
        worker.follow(self._work(worker, _Queue(worker.session, key="q")))

    def _work(self, worker: Worker, queue: Any) -> Generator[Any, Any, None]:
        while True:
            with suppress(MultipaxosError):
                item = yield from queue.taking(timeout_seconds=5.0)
                if item is not None:
                    yield from self._do(worker, item)
                    self.done.append(item.text)
                    yield from queue.finishing(item)

    def _do(self, worker: Worker, item: Any) -> Generator[Any, Any, None]:
        self.working[item.number] += 1
        yield Sleep(worker.rng.uniform(0.1, 1.0))
        if worker.session.holds(f"q/worker/{item.number}"):
            assert self.working[item.number] == 1, "two work on it, and both may"
        self.working[item.number] -= 1
        if worker.rng.random() < 0.2:
            worker.die()
            self.begin(f"{worker.name}'")


def test_each_item_is_done_though_workers_die() -> None:
    """By one at a time; and the others go on."""
    cluster = cluster_of(3)
    shop = Workshop(cluster)
    filler = Worker(cluster, "filler")
    filler.follow(shop.fill(filler))
    for name in "abc":
        shop.begin(name)

    run(cluster, Random(3), seconds=60, look=lambda: None)

    assert len(shop.put) > 8
    assert set(shop.put) <= set(shop.done)
    texts = cluster.servers["A"].replica.snapshot.value
    assert [key for key in texts if key.startswith("q/item/")] == []


def test_a_semaphore_lets_two_in_and_a_barrier_three_through() -> None:
    """And a party knows who is here, until a lease after somebody died."""
    cluster = cluster_of(5, loss=0.0)
    workers = [Worker(cluster, name) for name in "abc"]
    inside: set[str] = set()
    most = 0
    passed: list[str] = []
    here: list[Any] = []

    def life(worker: Worker) -> Generator[Any, Any, None]:
        nonlocal most
        party: Any = _Party(worker.session, key="party")
        assert (yield from party.joining())
        barrier: Any = _Barrier(worker.session, key="start", parties=3)
        assert (yield from barrier.waiting())
        passed.append(worker.name)
        semaphore: Any = _Semaphore(worker.session, key="room", permits=2)
        for _ in range(3):
            assert (yield from semaphore.acquiring())
            inside.add(worker.name)
            most = max(most, len(inside))
            yield Sleep(0.5)
            inside.remove(worker.name)
            assert (yield from semaphore.releasing())

    for worker in workers[:2]:
        worker.follow(life(worker))
    cluster.run_for(4.0)
    assert passed == []
    workers[2].follow(life(workers[2]))
    cluster.run_for(15.0)
    assert sorted(passed) == ["a", "b", "c"]
    assert most == 2

    party: Any = _Party(workers[0].session, key="party")
    workers[2].die()
    workers[0].follow(party.counting(), here.append)
    cluster.run_for(LEASE_SECONDS + 1.0)
    workers[0].follow(party.counting(), here.append)
    cluster.run_for(1.0)
    assert here == [["a", "b", "c"], ["a", "b"]]


# ---------------------------------------------------------------------- for threads and for asyncio

ENDPOINTS = (("10.0.0.1", 7001),)


@pytest.fixture
def value() -> Iterator[Value]:
    """Return the value of one server that keeps texts by key."""
    cluster = SocketCluster(*ENDPOINTS, machine=Dictionary())
    cluster.name_members(*ENDPOINTS)
    with connect("10.0.0.1:7001", open_socket=cluster.connect) as connected:
        yield connected
    cluster.end()


@pytest.mark.parametrize("module", [configuration, counter, election, groups, queue, session])
def test_the_examples_hold(module: ModuleType, value: Value) -> None:
    """Each is run as it stands."""
    names = {**vars(recipes), "value": value}

    failed, tried = doctest.testmod(module, extraglobs=names)

    assert failed == 0
    assert tried > 0


def test_what_is_held_is_renewed_until_it_is_closed(value: Value) -> None:
    """By a thread of its own."""
    renewed = Event()
    # By this clock nothing is ever lost, however busy the machine is.
    held = Session(value, name="ann", lease_seconds=0.01, clock=lambda: 0.0)
    assert held.hold("k")
    held.renew = renewed.set  # type: ignore[method-assign]

    with held:
        assert renewed.wait(60)

    assert value.get("k") is None


def test_a_key_that_is_lost_is_told() -> None:
    """Before others can have it if nobody could renew it; at once if somebody else has it."""
    now, told = [0.0], list[str]()
    holder: Any = _Session(None, lease_seconds=10.0, on_lost=told.append, clock=lambda: now[0])
    play(holder.having("k"), 0.0, [True])
    play(holder.having("j"), 0.0, [True])
    assert holder.holds("k")

    play(holder.renewing(), 5.0, None, 5.0, [1])
    holder.tell_lost()
    assert told == ["k"]
    now[0] = 12.0
    holder.tell_lost()
    assert told == ["k"]
    now[0] = 13.0
    holder.tell_lost()
    assert told == ["k", "j"]
    assert not holder.holds("j")


def test_a_key_that_was_released_is_not_renewed() -> None:
    """Though a renewal was under way."""
    holder: Any = _Session(None, lease_seconds=10.0, clock=lambda: 0.0)
    play(holder.having("k"), 0.0, [True])
    renewing = holder.renewing()
    next(renewing)
    renewing.send(0.0)
    play(holder.releasing("k"), [1])

    with suppress(StopIteration):
        renewing.send([1])

    assert not holder.holds("k")


def test_what_fails_in_a_renewal_ends_nothing(caplog: pytest.LogCaptureFixture) -> None:
    """A program's own fault is told, and the next renewal comes."""
    calls, again = list[int](), Event()

    def fail() -> None:
        calls.append(1)
        if len(calls) > 1:
            again.set()
        raise ValueError

    renewal = Renewal(fail, every_seconds=0.001)
    assert again.wait(60)
    renewal.stop()

    assert "a callback raised an exception" in caplog.text


def play(rule: Generator[Any, Any, Any], *answers: object) -> Any:
    """Answer the wishes of *rule*; return its result."""
    next(rule)
    try:
        for answer in answers:
            rule.send(answer)
    except StopIteration as end:
        return end.value
    raise AssertionError("the rule wishes for more")


def test_the_same_rules_are_awaited() -> None:
    """With asyncio, on an embedded or a remote value."""

    class Texts(AsyncMethods):
        """Keeps texts in memory."""

        texts: Any = Map()

        @override
        async def execute(self, *command: Any) -> Outcome:
            self.texts, result = Pipelining(Dictionary()).apply(self.texts, command)
            return Chosen(link=1, result=result)

        _roster = _amend = None  # type: ignore[assignment]

    async def main() -> None:
        texts = Texts()
        async with AsyncSession(texts, name="ann") as held:
            async with AsyncElection(held, key="leader") as term:
                assert term == 1
                assert await AsyncElection(held, key="leader").leader() == "ann"
            async with AsyncSemaphore(held, key="room", permits=1):
                assert not await AsyncSemaphore(held, key="room", permits=1).acquire(
                    timeout_seconds=0
                )
            jobs = AsyncQueue(held, key="jobs")
            assert await jobs.put("one") == 1
            item = await jobs.take()
            assert item is not None
            assert (item.number, item.text, item.token) == (1, "one", 1)
            assert await jobs.give_back(item)
            assert await AsyncParty(held, key="party").join()
            assert await AsyncBarrier(held, key="start", parties=1).wait()
            assert await AsyncCounter(texts, key="n", window_seconds=9).add(2) == 2
        left = {"jobs/item/1", "jobs/last", "jobs/token", "leader/term", "n", "start"}
        assert set(texts.texts) == left

    asyncio.run(main())
