"""Tests of the recipes under contention and in a full store, and that they leave no keys behind."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from tests.recipes.simulation import BackgroundCall, RecipeSimulation

from multipaxos.client import CommandError
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.keyspace.quota import MIB, size_of
from multipaxos.recipes import (
    AsyncBarrier,
    AsyncElection,
    AsyncLock,
    AsyncQueue,
    AsyncReadLock,
    AsyncSemaphore,
    AsyncSession,
)
from multipaxos.recipes.execution.limiter import ConcurrencyLimiter
from multipaxos.recipes.leasing import wait_queue
from multipaxos.recipes.leasing.wait_queue import WAITERS_MAX

RECIPE_TYPES = [AsyncLock, AsyncReadLock, AsyncElection, partial(AsyncSemaphore, permits=1)]


def start_holder(
    simulation: RecipeSimulation, recipe_type: Callable[..., Any], seconds: float, **options: Any
) -> BackgroundCall:
    """Start a program that holds a recipe for *seconds*. The call's result is the fencing token."""
    program = simulation.program()

    async def work() -> object:
        async with recipe_type(program, key="k", **{"lease_seconds": 2, **options}) as token:
            await program.sleep(seconds)
        return token

    call = simulation.start(program, work)
    simulation.wait(0.2)
    return call


@pytest.fixture(autouse=True)
def small_reserve(monkeypatch: pytest.MonkeyPatch) -> None:
    """Remove the reserve's minimum size, so that little data fills the store."""
    monkeypatch.setattr("multipaxos.runtime.node.requests.quota_reserve.RESERVE_MIB_MIN", 0)


def fill_store(simulation: RecipeSimulation, *, extra_bytes: int = 0) -> None:
    """Fill the store up to the limit that applies to leases, plus *extra_bytes*."""

    def set_quota(mib: str) -> None:
        assert simulation.cluster.charter is not None
        config_version = str(simulation.cluster.charter.since)  # The charter is the configuration.
        simulation.call(MULTIPAXOS, "RULES", "SET", config_version, "quota_mib", mib)

    set_quota("2")
    used = size_of(simulation.change_feed.state.set("ballast", ""))
    simulation.call("SET", "ballast", "x" * (MIB + MIB // 2 - used + extra_bytes))
    set_quota("1")


# -- contention ------------------------------------------------------------------------------------


@pytest.mark.slow
def test_requests_per_acquisition_do_not_grow_with_contention(simulation: RecipeSimulation) -> None:
    """Tasks that do not fit in the wait queue keep their order, and starve no other program."""

    def requests_per_acquisition(tasks: int, order: list[int]) -> float:
        program = simulation.program()

        async def acquire_once(number: int) -> None:
            await program.sleep(number / 2000)
            async with AsyncLock(program, key="k"):
                order.append(number)

        with simulation.record_commands() as requests:
            for number in range(tasks):
                simulation.start(program, partial(acquire_once, number))
            acquisitions = min(tasks, 60)
            assert simulation.cluster.run_until(
                lambda: len(order) >= acquisitions, limit_seconds=60
            )
        return len(requests) / acquisitions

    order: list[int] = []
    baseline = requests_per_acquisition(10, [])

    assert requests_per_acquisition(1000, order) < 2 * baseline
    assert all(abs(number - position) < WAITERS_MAX for position, number in enumerate(order))
    simulation.wait_for_result(start_holder(simulation, AsyncLock, 0))
    assert len(order) < 60 + 3 * WAITERS_MAX


@pytest.mark.slow
@pytest.mark.parametrize("recipe_type", [AsyncLock, AsyncElection])
def test_a_long_wait_queue_keeps_its_order_across_consecutive_dead_waiters(
    simulation: RecipeSimulation, recipe_type: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """More consecutive waiters die than a waiter checks in one read."""
    monkeypatch.setattr(wait_queue, "PREDECESSORS_PER_READ", 3)
    calls = [start_holder(simulation, recipe_type, seconds) for seconds in (6, *[0] * 9)]

    for program in simulation.programs[-7:-2]:
        program.die()

    tokens = list(map(simulation.wait_for_result, calls[:3] + calls[-2:]))
    assert tokens == sorted(tokens)


def test_many_locks_of_one_program_share_their_renewals(simulation: RecipeSimulation) -> None:
    program = simulation.program()

    async def hold_lock(number: int) -> None:
        async with AsyncLock(program, key=f"k{number}", lease_seconds=4):
            await program.sleep(100)

    for number in range(50):
        simulation.start(program, partial(hold_lock, number))
    simulation.wait(1)

    with simulation.record_commands() as requests:
        simulation.wait(5)

    assert len(requests) <= 7
    assert simulation.call("DBSIZE") == 50


@pytest.mark.slow
def test_a_queued_call_does_not_time_out_while_the_cluster_responds(
    simulation: RecipeSimulation,
) -> None:
    program = simulation.program()
    started_at = simulation.now
    program.timeout_seconds = 0.1
    queue = AsyncQueue(program, key="q")

    # The items are so long that they share no request.
    calls = [simulation.start(program, partial(queue.put, 9000 * "x")) for _ in range(40)]

    assert len(set(map(simulation.wait_for_result, calls))) == 40
    assert simulation.now - started_at > 0.2


def test_a_call_queued_behind_others_times_out_on_time_in_an_outage(
    simulation: RecipeSimulation,
) -> None:
    """The other calls use up the program's limit of concurrent requests."""
    program = simulation.program()
    with simulation.outage():
        for number in range(40):
            simulation.start(program, AsyncLock(program, key=f"k{number}").acquire)
        started_at = simulation.now

        assert (
            simulation.run(program, partial(AsyncLock(program).acquire, timeout_seconds=0.2))
            is None
        )

        assert simulation.now - started_at < 1.25


SHORT_LEASE_SECONDS = 0.2


async def acquire_with_lock(program, key):
    lock = AsyncLock(program, key=key, lease_seconds=SHORT_LEASE_SECONDS)
    return await lock.acquire(auto_renew=False)


async def acquire_with_session(program, key):
    return await AsyncSession(program, lease_seconds=SHORT_LEASE_SECONDS).hold(key)


@pytest.mark.parametrize("acquire", [acquire_with_lock, acquire_with_session])
def test_waiting_behind_other_calls_does_not_use_up_a_new_lease(simulation, acquire):
    """Otherwise each lease would need a renewal at once, which would lengthen the backlog."""
    program = simulation.program()
    program.call_limiter = ConcurrencyLimiter(2, program.new_event)
    keys = [f"k{number}" for number in range(150)]
    started_at = simulation.now

    with simulation.record_commands() as commands:
        calls = [simulation.start(program, partial(acquire, program, key)) for key in keys]
        assert all(map(simulation.wait_for_result, calls))

    assert simulation.now - started_at > SHORT_LEASE_SECONDS, "the backlog is too short"
    assert len(commands) == len(keys)


# -- leftovers -------------------------------------------------------------------------------------


@pytest.mark.parametrize("recipe_type", RECIPE_TYPES)
def test_what_was_released_leaves_no_key_and_tokens_still_grow(
    simulation: RecipeSimulation, recipe_type: Callable[..., Any]
) -> None:
    tokens: list[Any] = []
    for count in (1, 1 if recipe_type is AsyncReadLock else 3, 1):
        tokens += map(
            simulation.wait_for_result,
            [start_holder(simulation, recipe_type, 0.5) for _ in range(count)],
        )
        assert simulation.call("KEYS", "*") == ()

    assert None in tokens or tokens == sorted(set(tokens))


@pytest.mark.slow
@pytest.mark.parametrize("recipe_type", RECIPE_TYPES)
def test_dead_holders_and_waiters_leave_no_key(
    simulation: RecipeSimulation, recipe_type: Callable[..., Any]
) -> None:
    for holder_type in (recipe_type, recipe_type, AsyncLock, recipe_type):
        start_holder(simulation, holder_type, 100)
    simulation.wait(3)

    for program in simulation.programs[1:]:
        program.die()
    simulation.wait(2.5)

    assert simulation.call("KEYS", "*") == ()


def test_a_reader_with_a_short_lease_does_not_end_that_of_another(
    simulation: RecipeSimulation,
) -> None:
    """The key that lists the readers must outlive all of their leases."""
    start_holder(simulation, AsyncReadLock, 9, lease_seconds=60)
    start_holder(simulation, AsyncReadLock, 0, lease_seconds=1)
    started_at = simulation.now

    assert simulation.wait_for_result(start_holder(simulation, AsyncLock, 0))

    assert simulation.now - started_at > 8


def test_an_empty_queue_has_no_keys_and_its_numbers_stay_unique(
    simulation: RecipeSimulation,
) -> None:
    program = simulation.program()
    numbers = list[int]()
    queue = AsyncQueue(program, key="q")

    async def use() -> None:
        numbers.extend([await queue.put(text) for text in "abc"])
        for item in reversed([await queue.take() for _ in "abc"]):
            assert item is not None
            assert await queue.done(item)

    for work in (use, use, partial(queue.take, timeout_seconds=0.5)):
        simulation.run(program, work)
        simulation.wait(1.1)
        assert simulation.call("KEYS", "*") == ()
    assert len(set(numbers)) == 6


def test_an_open_barrier_expires(simulation: RecipeSimulation) -> None:
    barrier = AsyncBarrier(simulation.program(), key="b", parties=1, open_seconds=2)
    assert simulation.run(barrier.store, barrier.wait)
    assert simulation.call("KEYS", "*") == ("b",)

    simulation.wait(2.5)

    assert simulation.call("KEYS", "*") == ()


# -- the quota -------------------------------------------------------------------------------------


def test_a_queue_is_drained_in_a_store_that_is_beyond_its_quota(
    simulation: RecipeSimulation,
) -> None:
    queues = [AsyncQueue(simulation.program(), key="q") for _ in range(3)]
    for text in "abcdef":
        simulation.run(queues[0].store, partial(queues[0].put, text))
    fill_store(simulation, extra_bytes=10_000)
    finished = []

    async def work(queue: AsyncQueue) -> None:
        while item := await queue.take(timeout_seconds=1):
            finished.append((item.text, await queue.done(item)))

    for call in [simulation.start(queue.store, partial(work, queue)) for queue in queues]:
        simulation.wait_for_result(call)

    assert sorted(finished) == [(text, True) for text in "abcdef"]
    assert simulation.call("KEYS", "*") == ("ballast",)


@pytest.mark.slow
@pytest.mark.parametrize("recipe_type", RECIPE_TYPES)
def test_existing_waiters_still_acquire_when_the_store_is_over_quota(
    simulation: RecipeSimulation, recipe_type: Callable[..., Any]
) -> None:
    first = AsyncLock if recipe_type is AsyncReadLock else recipe_type
    calls = [
        start_holder(simulation, holder_type, 2)
        for holder_type in (first, recipe_type, recipe_type)
    ]
    fill_store(simulation, extra_bytes=10_000)

    for call in calls:
        simulation.wait_for_result(call)

    with pytest.raises(CommandError, match="exceed its quota"):
        simulation.wait_for_result(start_holder(simulation, recipe_type, 0))


def test_at_the_quota_queue_items_are_refused_but_locks_are_granted(
    simulation: RecipeSimulation,
) -> None:
    queue = AsyncQueue(simulation.program(), key="q")
    fill_store(simulation, extra_bytes=-2000)

    assert simulation.wait_for_result(start_holder(simulation, AsyncLock, 0))
    with pytest.raises(CommandError, match="exceed its quota"):
        simulation.run(queue.store, partial(queue.put, "a"))


def test_a_waiter_acquires_even_if_the_store_has_no_space_for_its_queue_entry(
    simulation: RecipeSimulation,
) -> None:
    """The holder's release frees enough space for the waiter's lock."""
    start_holder(simulation, AsyncLock, 2, name="ann")
    fill_store(simulation)

    assert simulation.wait_for_result(start_holder(simulation, AsyncLock, 0, name="bob"))
