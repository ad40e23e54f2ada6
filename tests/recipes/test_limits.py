"""The recipes under a crowd, in a full store, and once they are idle."""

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
)
from multipaxos.recipes.leasing import wait_queue
from multipaxos.recipes.leasing.wait_queue import WAITERS_MAX

RECIPE_TYPES = [AsyncLock, AsyncReadLock, AsyncElection, partial(AsyncSemaphore, permits=1)]


def start_holder(
    stage: RecipeSimulation, recipe_type: Callable[..., Any], seconds: float, **options: Any
) -> BackgroundCall:
    """Let a new program hold a recipe of this *recipe_type* for so many *seconds*; return its token."""
    program = stage.program()

    async def work() -> object:
        async with recipe_type(program, key="k", **{"lease_seconds": 2, **options}) as token:
            await program.sleep(seconds)
        return token

    call = stage.start(program, work)
    stage.wait(0.2)
    return call


@pytest.fixture(autouse=True)
def small_reserve(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the reserve be as small as the quota, so that a little ballast fills the store."""
    monkeypatch.setattr("multipaxos.runtime.node.quota_reserve.RESERVE_MIB_MIN", 0)


def fill_store(stage: RecipeSimulation, *, extra_bytes: int = 0) -> None:
    """Fill the store as far as holds may, and so many bytes *extra_bytes*."""

    def set_quota(mib: str) -> None:
        assert stage.cluster.charter is not None
        stage.call(MULTIPAXOS, "RULES", "SET", str(stage.cluster.charter.since), "quota_mib", mib)

    set_quota("2")
    used = size_of(stage.change_feed.state.set("ballast", ""))
    stage.call("SET", "ballast", "x" * (MIB + MIB // 2 - used + extra_bytes))
    set_quota("1")


# -- crowds ----------------------------------------------------------------------------------------


@pytest.mark.slow
def test_requests_per_acquisition_do_not_grow_with_contention(stage: RecipeSimulation) -> None:
    """Those beyond the line enter in their order, and another program is not kept waiting."""

    def requests_per_acquisition(tasks: int, order: list[int]) -> float:
        program = stage.program()

        async def acquire_once(number: int) -> None:
            await program.sleep(number / 2000)
            async with AsyncLock(program, key="k"):
                order.append(number)

        with stage.record_commands() as requests:
            for number in range(tasks):
                stage.start(program, partial(acquire_once, number))
            acquisitions = min(tasks, 60)
            assert stage.cluster.run_until(lambda: len(order) >= acquisitions, limit_seconds=60)
        return len(requests) / acquisitions

    order: list[int] = []
    baseline = requests_per_acquisition(10, [])

    assert requests_per_acquisition(1000, order) < 2 * baseline
    assert all(abs(number - position) < WAITERS_MAX for position, number in enumerate(order))
    stage.wait_for_result(start_holder(stage, AsyncLock, 0))
    assert len(order) < 60 + 3 * WAITERS_MAX


@pytest.mark.slow
@pytest.mark.parametrize("kind", [AsyncLock, AsyncElection])
def test_a_long_wait_queue_keeps_its_order_across_consecutive_dead_waiters(
    stage: RecipeSimulation, kind: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """That run is longer than what a waiter checks at once."""
    monkeypatch.setattr(wait_queue, "PREDECESSORS_PER_READ", 3)
    calls = [start_holder(stage, kind, seconds) for seconds in (6, *[0] * 9)]

    for program in stage.programs[-7:-2]:
        program.die()

    tokens = list(map(stage.wait_for_result, calls[:3] + calls[-2:]))
    assert tokens == sorted(tokens)


def test_many_locks_of_one_program_share_their_renewals(stage: RecipeSimulation) -> None:
    """Each has an object of its own."""
    program = stage.program()

    async def hold_lock(number: int) -> None:
        async with AsyncLock(program, key=f"k{number}", lease_seconds=4):
            await program.sleep(100)

    for number in range(50):
        stage.start(program, partial(hold_lock, number))
    stage.wait(1)

    with stage.record_commands() as requests:
        stage.wait(5)

    assert len(requests) <= 7
    assert stage.call("DBSIZE") == 50


@pytest.mark.slow
def test_a_queued_call_does_not_time_out_while_the_cluster_responds(
    stage: RecipeSimulation,
) -> None:
    """That is much longer than the timeout of the store."""
    program, started_at = stage.program(), stage.now
    program.timeout_seconds = 0.1
    queue = AsyncQueue(program, key="q")

    calls = [stage.start(program, partial(queue.put, "work")) for _ in range(40)]

    assert len(set(map(stage.wait_for_result, calls))) == 40
    assert stage.now - started_at > 0.2


def test_a_call_queued_behind_others_times_out_on_time_in_an_outage(
    stage: RecipeSimulation,
) -> None:
    """The others occupy all of the program's requests."""
    program = stage.program()
    with stage.outage():
        for number in range(40):
            stage.start(program, AsyncLock(program, key=f"k{number}").acquire)
        started_at = stage.now

        assert stage.run(program, partial(AsyncLock(program).acquire, timeout_seconds=0.2)) is None

        assert stage.now - started_at < 1.25


# -- leftovers -------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", RECIPE_TYPES)
def test_what_was_released_leaves_no_key_and_tokens_still_grow(
    stage: RecipeSimulation, kind: Callable[..., Any]
) -> None:
    """Not even for a lease, whether or not somebody had to wait."""
    tokens: list[Any] = []
    for count in (1, 1 if kind is AsyncReadLock else 3, 1):
        tokens += map(stage.wait_for_result, [start_holder(stage, kind, 0.5) for _ in range(count)])
        assert stage.call("KEYS", "*") == ()

    assert None in tokens or tokens == sorted(set(tokens))


@pytest.mark.slow
@pytest.mark.parametrize("kind", RECIPE_TYPES)
def test_dead_holders_and_waiters_leave_no_key(
    stage: RecipeSimulation, kind: Callable[..., Any]
) -> None:
    """Nobody comes after them."""
    for holder_type in (kind, kind, AsyncLock, kind):
        start_holder(stage, holder_type, 100)
    stage.wait(3)

    for program in stage.programs[1:]:
        program.die()
    stage.wait(2.5)

    assert stage.call("KEYS", "*") == ()


def test_a_reader_with_a_short_lease_does_not_end_that_of_another(stage: RecipeSimulation) -> None:
    """The list of the readers outlasts all of them."""
    start_holder(stage, AsyncReadLock, 9, lease_seconds=60)
    start_holder(stage, AsyncReadLock, 0, lease_seconds=1)
    started_at = stage.now

    assert stage.wait_for_result(start_holder(stage, AsyncLock, 0))

    assert stage.now - started_at > 8


def test_an_empty_queue_has_no_keys_and_its_numbers_still_grow(stage: RecipeSimulation) -> None:
    """Here the items are finished out of order, and a worker gives up waiting."""
    program, numbers = stage.program(), list[int]()
    queue = AsyncQueue(program, key="q")

    async def use() -> None:
        numbers.extend([await queue.put(text) for text in "abc"])
        for item in reversed([await queue.take() for _ in "abc"]):
            assert item is not None
            assert await queue.done(item)

    for work in (use, use, partial(queue.take, timeout_seconds=0.5)):
        stage.run(program, work)
        assert stage.call("KEYS", "*") == ()
    assert numbers == sorted(set(numbers))


def test_an_open_barrier_expires(stage: RecipeSimulation) -> None:
    """Until then, it lets latecomers pass."""
    barrier = AsyncBarrier(stage.program(), key="b", parties=1, open_seconds=2)
    assert stage.run(barrier.value, barrier.wait)
    assert stage.call("KEYS", "*") == ("b",)

    stage.wait(2.5)

    assert stage.call("KEYS", "*") == ()


# -- the quota -------------------------------------------------------------------------------------


def test_a_queue_is_drained_in_a_store_that_is_beyond_its_quota(stage: RecipeSimulation) -> None:
    """Workers that find it empty go on waiting."""
    queues = [AsyncQueue(stage.program(), key="q") for _ in range(3)]
    for text in "abcdef":
        stage.run(queues[0].value, partial(queues[0].put, text))
    fill_store(stage, extra_bytes=10_000)
    finished = []

    async def work(queue: AsyncQueue) -> None:
        while item := await queue.take(timeout_seconds=1):
            finished.append((item.text, await queue.done(item)))

    for call in [stage.start(queue.value, partial(work, queue)) for queue in queues]:
        stage.wait_for_result(call)

    assert sorted(finished) == [(text, True) for text in "abcdef"]
    assert stage.call("KEYS", "*") == ("ballast",)


@pytest.mark.slow
@pytest.mark.parametrize("kind", RECIPE_TYPES)
def test_existing_waiters_still_acquire_when_the_store_is_over_quota(
    stage: RecipeSimulation, kind: Callable[..., Any]
) -> None:
    """A new hold is refused with the reason."""
    first = AsyncLock if kind is AsyncReadLock else kind
    calls = [start_holder(stage, holder_type, 2) for holder_type in (first, kind, kind)]
    fill_store(stage, extra_bytes=10_000)

    for call in calls:
        stage.wait_for_result(call)

    with pytest.raises(CommandError, match="exceed its quota"):
        stage.wait_for_result(start_holder(stage, kind, 0))


def test_at_the_quota_queue_items_are_refused_but_locks_are_granted(
    stage: RecipeSimulation,
) -> None:
    """Only a hold may use the reserve."""
    queue = AsyncQueue(stage.program(), key="q")
    fill_store(stage, extra_bytes=-2000)

    assert stage.wait_for_result(start_holder(stage, AsyncLock, 0))
    with pytest.raises(CommandError, match="exceed its quota"):
        stage.run(queue.value, partial(queue.put, "a"))


def test_a_waiter_acquires_even_if_the_store_has_no_space_for_its_queue_entry(
    stage: RecipeSimulation,
) -> None:
    """The holder's release makes room for it."""
    start_holder(stage, AsyncLock, 2, name="ann")
    fill_store(stage)

    assert stage.wait_for_result(start_holder(stage, AsyncLock, 0, name="bob"))
