"""Tests that each callback and job either runs or is refused, whatever its kind."""

import asyncio
import threading
from functools import partial

import pytest
from tests.client.test_async_store import run_with_cluster
from tests.recipes.test_threads import LONG_SECONDS, store

from multipaxos.machines.dictionary import Dictionary
from multipaxos.recipes import (
    AsyncConfiguration,
    AsyncElection,
    AsyncLock,
    AsyncSchedule,
    AsyncSession,
    Configuration,
    Election,
    Lock,
    Schedule,
    Session,
)

__all__ = ["store"]


async def coroutine_function(*_):
    pass


def generator_function(*_):
    yield


async def async_generator_function(*_):
    yield


class AsyncCallable:
    """An object that is called like a coroutine function."""

    async def __call__(self, *_):
        """Do nothing."""


GENERATORS = [generator_function, async_generator_function, partial(generator_function)]


@pytest.mark.parametrize("function", [*GENERATORS, coroutine_function, AsyncCallable(), "print"])
@pytest.mark.parametrize(
    "use",
    [
        lambda store, function: Lock(store, on_lost=function),
        lambda store, function: Session(store, on_doubt=function),
        lambda store, function: Configuration(store, "c/", json=False, on_change=function),
        lambda store, function: Lock(store).run_once(function, period_seconds=60),
        lambda store, function: Election(store, key="k").start(function),
        lambda store, function: Schedule(store, key="k", every_seconds=1).start(function),
    ],
)
def test_a_blocking_recipe_refuses_a_function_that_would_not_run(store, use, function):
    with pytest.raises(TypeError, match=r"without yield|not async|must be a function"):
        use(store, function)

    assert store.size() == 0


@pytest.mark.parametrize("function", GENERATORS)
def test_an_asyncio_recipe_refuses_a_generator(simulation, function):
    program = simulation.program()

    for use in (
        lambda: AsyncLock(program, on_lost=function),
        lambda: AsyncConfiguration(program, "c/", json=False, on_change=function),
        lambda: simulation.run(program, partial(AsyncLock(program).run_once, function)),
        lambda: AsyncElection(program, key="k").start(function),
        lambda: AsyncSchedule(program, key="k", every_seconds=1).start(function),
    ):
        with pytest.raises(TypeError, match="without yield"):
            use()


@pytest.mark.parametrize("function", [*GENERATORS, coroutine_function])
def test_run_once_raises_if_a_lambda_only_returns_its_work(store, function):
    with pytest.raises(TypeError, match="the job has returned a"):
        Lock(store, key="k").run_once(lambda token: function(token, "x"))


def test_a_blocking_recipe_logs_a_callback_that_returns_a_coroutine(store, caplog):
    def on_change(*arguments):
        return coroutine_function(*arguments)

    with Configuration(store, "c/", json=False, on_change=on_change) as view:
        store.set("c/a", "1")
        view.refresh()

    assert "on_change has returned a coroutine" in caplog.text


def test_async_callbacks_are_awaited_in_order(simulation, caplog):
    program = simulation.program()
    events = []

    async def on_change(_name, seconds):
        await program.sleep(seconds)
        events.append(1 / seconds)

    view = AsyncConfiguration(program, "c/", type=int, on_change=on_change)
    simulation.run(program, view.__aenter__)

    for seconds in "201":
        simulation.call("SET", "c/a", seconds)
    simulation.wait(4)

    assert events == [0.5, 1]
    assert "ZeroDivisionError" in caplog.text


def test_on_doubt_and_on_lost_may_return_coroutines(simulation):
    program = simulation.program()
    events = []

    async def note(_source, event):
        events.append(event)

    session = AsyncSession(
        program,
        lease_seconds=2,
        on_doubt=partial(note, "doubt"),
        on_lost=lambda key: note("loss", key),
    )
    simulation.run(program, AsyncLock(session, key="k").acquire)

    program.cut_off_until = simulation.now + 5
    simulation.wait(4)

    assert events == [True, "k"]


def new_schedule(async_store, **options):
    async_store._servers_clock = None  # noqa: SLF001 - the fake servers do not report their time
    session = AsyncSession(async_store, lease_seconds=LONG_SECONDS)
    return AsyncSchedule(session, key="k", every_seconds=0.01, **options)


@pytest.mark.parametrize("error", [None, SystemExit, StopIteration, asyncio.CancelledError])
def test_an_async_schedule_runs_a_plain_function_in_a_thread(error):
    async def main(_, async_store):
        loop = asyncio.get_running_loop()
        threads = asyncio.Queue()

        def job(_due, _token):
            loop.call_soon_threadsafe(threads.put_nowait, threading.current_thread())
            if error:
                raise error

        schedule = new_schedule(async_store)
        schedule.start(job)
        first_threads = [await threads.get() for _ in range(2)]
        await schedule.stop()

        assert threading.current_thread() not in first_threads
        assert (await schedule.last_run()).outcome == ("raised" if error else "done")

    run_with_cluster(main, Dictionary())


def test_an_async_schedule_waits_for_a_thread_that_has_lost_its_lock():
    async def main(_, async_store):
        loop = asyncio.get_running_loop()
        has_begun, is_lost, may_end = asyncio.Event(), asyncio.Event(), threading.Event()
        due_times = []

        def job(due, _token):
            due_times.append(due)
            loop.call_soon_threadsafe(has_begun.set)
            may_end.wait()

        schedule = new_schedule(async_store, on_lost=lambda _: is_lost.set())
        schedule.start(job)
        await has_begun.wait()

        await async_store.delete("k#running")
        await schedule.session.renew()
        await is_lost.wait()
        stopping = asyncio.create_task(schedule.stop())
        for _ in range(20):
            await async_store.get("k")
        was_waiting = not stopping.done()
        may_end.set()
        await stopping

        assert (was_waiting, len(due_times)) == (True, 1)
        assert (await schedule.last_run())[2:] == (1, "done")

    run_with_cluster(main, Dictionary())
