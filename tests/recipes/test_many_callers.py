"""Tests that each of many callers sends few more commands than a lone caller."""

from collections.abc import Sequence
from functools import partial
from typing import Any

import pytest
from tests.recipes.simulation import RecipeSimulation

from multipaxos.recipes import AsyncElection, AsyncLock, AsyncReadLock, AsyncSemaphore

CALLERS = 16
ROUNDS = 5


def commands_per_hold(simulation: RecipeSimulation, recipes: Sequence[Any]) -> float:
    """Let all *recipes* be acquired and released at once, for several rounds."""

    async def repeat(recipe: Any) -> None:
        for _ in range(ROUNDS):
            async with recipe:
                pass

    with simulation.record_commands() as commands:
        calls = [simulation.start(recipe.store, partial(repeat, recipe)) for recipe in recipes]
        for call in calls:
            simulation.wait_for_result(call)
    return len(commands) / (ROUNDS * len(recipes))


def test_callers_do_not_queue_for_a_semaphore_that_has_enough_permits(
    simulation: RecipeSimulation,
) -> None:
    """A lone caller sends four commands."""
    semaphores = [
        AsyncSemaphore(simulation.program(), key="k", permits=100) for _ in range(CALLERS)
    ]

    assert commands_per_hold(simulation, semaphores) < 5


@pytest.mark.parametrize("free_count, is_acquired", [(3, False), (4, True)])
def test_a_newcomer_passes_the_waiters_only_if_permits_remain_for_them(
    simulation: RecipeSimulation, free_count: int, is_acquired: bool
) -> None:
    holder, *waiters, newcomer = (
        AsyncSemaphore(simulation.program(), key="k", permits=5) for _ in range(4)
    )
    for _ in range(5):
        simulation.run(holder.store, holder.acquire)
    for waiter in waiters:
        simulation.start(waiter.store, waiter.acquire)
        simulation.wait(0.2)
        waiter.store.die()  # It keeps its place for a lease.
    simulation.call("DEL", *(f"k/{number}" for number in range(free_count)))

    acquire = partial(newcomer.acquire, timeout_seconds=1)

    assert simulation.run(newcomer.store, acquire) is is_acquired
    assert simulation.call("EXISTS", "k/0", "k/1") == 0


def test_a_waiter_is_not_woken_by_the_arrival_of_its_predecessor(
    simulation: RecipeSimulation,
) -> None:
    holder, first, *waiters = (
        AsyncSemaphore(simulation.program(), key="k", permits=1) for _ in range(CALLERS)
    )
    simulation.run(holder.store, holder.acquire)
    simulation.start(first.store, first.acquire)
    simulation.wait(0.2)

    with simulation.record_commands() as commands:
        for waiter in waiters:
            simulation.start(waiter.store, waiter.acquire)
        simulation.wait(0.5)

    assert commands.count("MGET") == len(waiters)  # Each reads the entries ahead of it once.


def test_a_newcomer_does_not_wait_for_a_waiter_that_came_and_went_between_its_reads(
    simulation: RecipeSimulation,
) -> None:
    holder, first, visitor, newcomer = (
        AsyncSemaphore(simulation.program(), key="k", permits=1) for _ in range(4)
    )
    simulation.run(holder.store, holder.acquire)
    simulation.start(first.store, first.acquire)
    simulation.wait(0.2)
    calls = simulation.cluster.calls
    earlier_count = len(calls)
    waiting = simulation.start(newcomer.store, newcomer.acquire)
    assert simulation.cluster.run_until(lambda: len(calls) > earlier_count, limit_seconds=1)
    newcomer.store.paused_until = simulation.now + 0.5  # It has asked for the list of waiters.
    simulation.wait(0.1)
    simulation.run(visitor.store, partial(visitor.acquire, timeout_seconds=0.1))
    simulation.call("SET", "other", "value")  # The next read has a later link than that departure.
    simulation.wait(1)

    simulation.run(holder.store, holder.release)
    simulation.wait(0.2)
    simulation.run(first.store, first.release)
    simulation.wait(0.2)

    assert waiting.result


def test_the_first_waiter_takes_a_released_permit_with_one_read_and_one_write(
    simulation: RecipeSimulation,
) -> None:
    holder, waiter = (AsyncSemaphore(simulation.program(), key="k", permits=1) for _ in range(2))
    simulation.run(holder.store, holder.acquire)
    waiting = simulation.start(waiter.store, waiter.acquire)
    simulation.wait(0.2)

    with simulation.record_commands() as commands:
        simulation.run(holder.store, holder.release)
        simulation.wait_for_result(waiting)

    assert commands == ["TRANSACTION", "MGET", "TRANSACTION"]  # The first is the release.


def test_the_first_waiter_acquires_although_its_entry_was_deleted(
    simulation: RecipeSimulation,
) -> None:
    holder, waiter = (AsyncSemaphore(simulation.program(), key="k", permits=1) for _ in range(2))
    simulation.run(holder.store, holder.acquire)
    waiting = simulation.start(waiter.store, waiter.acquire)
    simulation.wait(0.2)
    simulation.call("DEL", *simulation.call("KEYS", "k#line/*"))

    with simulation.record_commands() as commands:
        simulation.run(holder.store, holder.release)
        assert simulation.wait_for_result(waiting)

    assert len(commands) < 15


def test_few_arrivals_at_a_busy_election_trim_its_queue(simulation: RecipeSimulation) -> None:
    """A trim costs one more read, of the list's expiry."""
    elections = [AsyncElection(simulation.program(), key="k") for _ in range(CALLERS)]

    with simulation.record_commands() as commands:
        commands_per_hold(simulation, elections)

    assert 0 < commands.count("PTTL") < ROUNDS * CALLERS / 4


def test_the_readers_of_one_program_do_not_collide(simulation: RecipeSimulation) -> None:
    """Each sends a lone reader's four commands, and one to find the other readers."""
    program = simulation.program()
    readers = [AsyncReadLock(program, key="k") for _ in range(CALLERS)]

    assert commands_per_hold(simulation, readers) <= 5


def test_a_writer_gets_the_lock_from_a_program_whose_readers_never_pause(
    simulation: RecipeSimulation,
) -> None:
    program = simulation.program()
    reader = AsyncReadLock(program, key="k")
    writer = AsyncLock(simulation.program(), key="k")

    async def read_for_ever() -> None:
        while True:
            async with reader:
                await program.sleep(0.1)

    for _ in range(CALLERS):
        simulation.start(program, read_for_ever)
    simulation.wait(0.5)

    assert simulation.run(writer.store, partial(writer.acquire, timeout_seconds=2))
