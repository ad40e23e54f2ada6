"""Tests that a lock, a leadership or a permit lasts until its release, which reports a loss."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from tests.client.test_async_store import run_with_cluster
from tests.recipes.test_threads import LONG_SECONDS, store

from multipaxos.machines.dictionary import Dictionary
from multipaxos.recipes import (
    AsyncElection,
    AsyncLock,
    AsyncReadLock,
    AsyncSemaphore,
    AsyncSession,
    Lock,
    LockLostError,
)

__all__ = ["store"]

FENCED_RECIPES = [AsyncLock, AsyncReadLock, AsyncElection]
ALL_RECIPES = [*FENCED_RECIPES, partial(AsyncSemaphore, permits=1)]


def methods_of(recipe):
    """Return the methods that acquire and release *recipe*."""
    if isinstance(recipe, AsyncElection):
        return recipe.campaign, recipe.resign
    return recipe.acquire, recipe.release


def rival_gets(simulation, recipe_type, seconds):
    """Return whether another program gets the key "k" within *seconds*."""
    exclusive_type = AsyncLock if recipe_type is AsyncReadLock else recipe_type
    program = simulation.program()
    acquire, _ = methods_of(exclusive_type(program, key="k"))
    return bool(simulation.run(program, partial(acquire, timeout_seconds=seconds)))


async def lose_leases(program):
    """Cut *program* off for longer than a lease of two seconds."""
    program.cut_off_until = program.time.now + 3
    await program.sleep(4)


@pytest.mark.parametrize("recipe_type", FENCED_RECIPES)
@pytest.mark.parametrize("has_session", [False, True])
def test_a_hold_lasts_until_its_release(simulation, recipe_type, has_session):
    program = simulation.program()
    if has_session:
        recipe = recipe_type(AsyncSession(program, lease_seconds=2), key="k")
    else:
        recipe = recipe_type(program, key="k", lease_seconds=2)
    acquire, release = methods_of(recipe)

    assert simulation.run(program, acquire)

    assert not rival_gets(simulation, recipe_type, 9)
    simulation.run(program, release)
    assert rival_gets(simulation, recipe_type, 0)


@pytest.mark.parametrize("recipe_type", FENCED_RECIPES)
def test_without_auto_renew_a_holder_that_hangs_is_replaced(simulation, recipe_type):
    program = simulation.program()
    acquire, release = methods_of(recipe_type(program, key="k", lease_seconds=2))

    assert simulation.run(program, partial(acquire, auto_renew=False))

    assert rival_gets(simulation, recipe_type, 3)
    assert not simulation.run(program, release)


@pytest.mark.parametrize("recipe_type", [AsyncReadLock, AsyncElection])
def test_a_second_acquisition_by_a_reader_or_a_leader_raises(simulation, recipe_type):
    program = simulation.program()
    recipe = recipe_type(program, key="k")
    acquire, release = methods_of(recipe)

    async def acquire_twice():
        await acquire()
        for again in (acquire, recipe.__aenter__):
            with pytest.raises(RuntimeError, match=r"holds 'k' already.* auto_renew=False"):
                await again()
        await release()
        async with recipe:
            with pytest.raises(RuntimeError, match="holds 'k' already"):
                await acquire()

    simulation.run(program, acquire_twice)


def test_a_task_cannot_wait_for_the_end_of_its_own_block(simulation):
    program = simulation.program()
    lock = AsyncLock(program, key="k")

    async def acquire_inside():
        async with lock:
            with pytest.raises(RuntimeError, match="holds 'k' already"):
                await lock.acquire()

    simulation.run(program, acquire_inside)


@pytest.mark.parametrize("hold_seconds, warning_count", [(1, 0), (5, 1)])
def test_a_second_acquisition_waits_for_the_release_by_another_caller(
    simulation, caplog, hold_seconds, warning_count
):
    program = simulation.program()
    lock = AsyncLock(program, key="k", lease_seconds=2)
    events = []

    async def work():
        await program.sleep(hold_seconds)
        events.append("releases")
        await lock.release()

    async def dispatch():
        await lock.acquire()
        first_token = lock.token
        program.start(work)
        events.append(await lock.acquire(timeout_seconds=0))
        events.append(await lock.acquire())
        assert lock.token > first_token

    simulation.run(program, dispatch)

    assert events == [False, "releases", True]
    assert caplog.text.count("which it holds itself") == warning_count
    assert not rival_gets(simulation, AsyncLock, 5)


def test_the_release_of_a_lost_first_hold_leaves_the_second_hold_alone(simulation):
    program = simulation.program()
    lock = AsyncLock(program, key="k", lease_seconds=2)

    async def dispatch():
        await lock.acquire()
        program.start(partial(lose_leases, program))
        await lock.acquire()

    simulation.run(program, dispatch)

    with pytest.raises(LockLostError):
        simulation.run(program, lock.release)
    assert not rival_gets(simulation, AsyncLock, 5)
    assert simulation.run(program, lock.release)
    assert rival_gets(simulation, AsyncLock, 0)


def test_a_block_that_another_thread_leaves_admits_its_threads_next_block(store):
    """FastAPI enters a dependency in one thread of its pool, and leaves it in any other."""
    lock = Lock(store, key="k", lease_seconds=LONG_SECONDS)

    with ThreadPoolExecutor(1) as pool, store.watch("k#line") as line:
        first_token = pool.submit(lock.__enter__).result()
        second = pool.submit(lock.__enter__)
        next(line)
        assert not second.done()
        lock.__exit__(None, None, None)

        assert second.result() > first_token
        lock.__exit__(None, None, None)
    assert lock.holder() is None


@pytest.mark.parametrize("recipe_type", ALL_RECIPES)
def test_a_release_after_a_loss_raises_once(simulation, recipe_type):
    program = simulation.program()
    acquire, release = methods_of(recipe_type(program, key="k", lease_seconds=2))

    async def work():
        await acquire()
        await lose_leases(program)
        with pytest.raises(LockLostError, match="lost before the work was done"):
            await release()
        assert await acquire()
        await release()

    simulation.run(program, work)


@pytest.mark.parametrize("recipe_type", FENCED_RECIPES)
def test_a_former_holder_may_acquire_again_without_a_release(simulation, recipe_type):
    """It may have learned of the loss through on_lost."""
    program = simulation.program()
    acquire, release = methods_of(recipe_type(program, key="k", lease_seconds=2))

    async def work():
        await acquire()
        await lose_leases(program)
        assert await acquire()
        await release()

    simulation.run(program, work)

    assert simulation.call("DBSIZE") == 0


@pytest.mark.parametrize("recipe_type", ALL_RECIPES)
def test_a_block_raises_for_a_loss_unless_it_has_an_error_of_its_own(simulation, recipe_type):
    program = simulation.program()
    recipe = recipe_type(program, key="k", lease_seconds=2)

    async def work(*, fails):
        async with recipe:
            await lose_leases(program)
            if fails:
                raise KeyError

    with pytest.raises(LockLostError, match="lost before the work was done"):
        simulation.run(program, partial(work, fails=False))
    with pytest.raises(KeyError):
        simulation.run(program, partial(work, fails=True))


def test_a_leader_that_knows_of_the_end_of_its_term_gets_no_error(simulation):
    program = simulation.program()
    election = AsyncElection(program, key="k", lease_seconds=2)

    async def lead():
        async with election:
            while election.term is not None:
                await lose_leases(program)
        async with election:
            await election.resign()
        await election.campaign()
        while election.term is not None:
            await lose_leases(program)
        await election.resign()

    simulation.run(program, lead)

    assert simulation.call("DBSIZE") == 0


def test_a_block_may_release_its_lock_for_a_while(simulation):
    program = simulation.program()
    lock = AsyncLock(program, key="k")

    async def work():
        async with lock:
            await lock.release()
            await lock.acquire()

    simulation.run(program, work)

    assert simulation.call("DBSIZE") == 0


def test_a_task_does_not_get_the_lock_of_a_task_that_has_ended(simulation):
    program = simulation.program()
    acquire = partial(AsyncLock(program, key="k").acquire, timeout_seconds=0)

    assert [simulation.run(program, acquire) for _ in range(2)] == [True, False]


def test_tasks_that_share_a_thread_do_not_both_get_the_lock(store):
    lock = Lock(store, key="k", lease_seconds=LONG_SECONDS)

    async def main():
        return [await asyncio.to_thread(lock.acquire, timeout_seconds=0) for _ in range(2)]

    assert asyncio.run(main()).count(True) == 1
    assert lock.release()


def test_the_holder_is_the_task_that_called_wait_for():
    """Python 3.11 runs the call in another task."""

    async def main(_, async_store):
        lock = AsyncLock(async_store, key="k", lease_seconds=LONG_SECONDS)
        assert await asyncio.wait_for(lock.acquire(), LONG_SECONDS)
        token = lock.token

        assert await asyncio.wait_for(lock.acquire(auto_renew=False), LONG_SECONDS)
        assert lock.token == token
        assert await asyncio.wait_for(lock.release(), LONG_SECONDS)

    run_with_cluster(main, Dictionary())
