"""The recipes under a crowd, in a full store, and once they are idle."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from tests.recipes.stage import Call, Stage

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
    line,
)
from multipaxos.recipes.line import WAITERS_MAX

KINDS = [AsyncLock, AsyncReadLock, AsyncElection, partial(AsyncSemaphore, permits=1)]


def visit(stage: Stage, kind: Callable[..., Any], seconds: float, **options: Any) -> Call:
    """Let a new program hold a recipe of this *kind* for so many *seconds*; return its token."""
    program = stage.program()

    async def work() -> object:
        async with kind(program, key="k", **{"lease_seconds": 2, **options}) as token:
            await program.sleep(seconds)
        return token

    call = stage.start(program, work)
    stage.wait(0.2)
    return call


@pytest.fixture(autouse=True)
def small_reserve(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the reserve be as small as the quota, so that a little ballast fills the store."""
    monkeypatch.setattr("multipaxos.runtime.node.reserve.RESERVE_MIB_MIN", 0)


def fill(stage: Stage, *, beyond: int = 0) -> None:
    """Fill the store as far as holds may, and so many bytes *beyond*."""

    def set_quota(mib: str) -> None:
        assert stage.cluster.charter is not None
        stage.call(MULTIPAXOS, "RULES", "SET", str(stage.cluster.charter.since), "quota_mib", mib)

    set_quota("2")
    used = size_of(stage.feed.state.set("ballast", ""))
    stage.call("SET", "ballast", "x" * (MIB + MIB // 2 - used + beyond))
    set_quota("1")


# -- crowds ----------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_turn_takes_no_more_requests_in_a_crowd(stage: Stage) -> None:
    """Those beyond the line enter in their order, and another program is not kept waiting."""

    def requests_per_turn(tasks: int, order: list[int]) -> float:
        program = stage.program()

        async def take_turn(number: int) -> None:
            await program.sleep(number / 2000)
            async with AsyncLock(program, key="k"):
                order.append(number)

        with stage.counting() as requests:
            for number in range(tasks):
                stage.start(program, partial(take_turn, number))
            turns = min(tasks, 60)
            assert stage.cluster.run_until(lambda: len(order) >= turns, limit_seconds=60)
        return len(requests) / turns

    order: list[int] = []
    few = requests_per_turn(10, [])

    assert requests_per_turn(1000, order) < 2 * few
    assert all(abs(number - place) < WAITERS_MAX for place, number in enumerate(order))
    stage.finish(visit(stage, AsyncLock, 0))
    assert len(order) < 60 + 3 * WAITERS_MAX


@pytest.mark.slow
@pytest.mark.parametrize("kind", [AsyncLock, AsyncElection])
def test_a_long_line_keeps_its_order_across_a_run_of_dead_waiters(
    stage: Stage, kind: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """That run is longer than what a waiter checks at once."""
    monkeypatch.setattr(line, "CHECKED_TOGETHER", 3)
    calls = [visit(stage, kind, seconds) for seconds in (6, *[0] * 9)]

    for program in stage.programs[-7:-2]:
        program.die()

    tokens = list(map(stage.finish, calls[:3] + calls[-2:]))
    assert tokens == sorted(tokens)


def test_many_locks_of_one_program_share_their_renewals(stage: Stage) -> None:
    """Each has an object of its own."""
    program = stage.program()

    async def keep(number: int) -> None:
        async with AsyncLock(program, key=f"k{number}", lease_seconds=4):
            await program.sleep(100)

    for number in range(50):
        stage.start(program, partial(keep, number))
    stage.wait(1)

    with stage.counting() as requests:
        stage.wait(5)

    assert len(requests) <= 7
    assert stage.call("DBSIZE") == 50


@pytest.mark.slow
def test_a_call_waits_behind_a_crowd_for_as_long_as_the_cluster_answers(stage: Stage) -> None:
    """That is much longer than the timeout of the store."""
    program, began = stage.program(), stage.now
    program.timeout_seconds = 0.1
    queue = AsyncQueue(program, key="q")

    calls = [stage.start(program, partial(queue.put, "work")) for _ in range(40)]

    assert len(set(map(stage.finish, calls))) == 40
    assert stage.now - began > 0.2


def test_a_timeout_is_kept_behind_a_crowd_in_an_outage(stage: Stage) -> None:
    """The others occupy all of the program's requests."""
    program = stage.program()
    with stage.outage():
        for number in range(40):
            stage.start(program, AsyncLock(program, key=f"k{number}").acquire)
        began = stage.now

        assert stage.run(program, partial(AsyncLock(program).acquire, timeout_seconds=0.2)) is None

        assert stage.now - began < 1.25


# -- leftovers -------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", KINDS)
def test_what_was_released_leaves_no_key_and_tokens_still_grow(
    stage: Stage, kind: Callable[..., Any]
) -> None:
    """Not even for a lease, whether or not somebody had to wait."""
    tokens: list[Any] = []
    for count in (1, 1 if kind is AsyncReadLock else 3, 1):
        tokens += map(stage.finish, [visit(stage, kind, 0.5) for _ in range(count)])
        assert stage.call("KEYS", "*") == ()

    assert None in tokens or tokens == sorted(set(tokens))


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_dead_holders_and_waiters_leave_no_key(stage: Stage, kind: Callable[..., Any]) -> None:
    """Nobody comes after them."""
    for each in (kind, kind, AsyncLock, kind):
        visit(stage, each, 100)
    stage.wait(3)

    for program in stage.programs[1:]:
        program.die()
    stage.wait(2.5)

    assert stage.call("KEYS", "*") == ()


def test_a_reader_with_a_short_lease_does_not_end_that_of_another(stage: Stage) -> None:
    """The list of the readers outlasts all of them."""
    visit(stage, AsyncReadLock, 9, lease_seconds=60)
    visit(stage, AsyncReadLock, 0, lease_seconds=1)
    began = stage.now

    assert stage.finish(visit(stage, AsyncLock, 0))

    assert stage.now - began > 8


def test_an_empty_queue_has_no_keys_and_its_numbers_still_grow(stage: Stage) -> None:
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


def test_an_open_barrier_expires(stage: Stage) -> None:
    """Until then, it lets latecomers pass."""
    barrier = AsyncBarrier(stage.program(), key="b", parties=1, open_seconds=2)
    assert stage.run(barrier.value, barrier.wait)
    assert stage.call("KEYS", "*") == ("b",)

    stage.wait(2.5)

    assert stage.call("KEYS", "*") == ()


# -- the quota -------------------------------------------------------------------------------------


def test_a_queue_is_drained_in_a_store_that_is_beyond_its_quota(stage: Stage) -> None:
    """Workers that find it empty go on waiting."""
    queues = [AsyncQueue(stage.program(), key="q") for _ in range(3)]
    for text in "abcdef":
        stage.run(queues[0].value, partial(queues[0].put, text))
    fill(stage, beyond=10_000)
    finished = []

    async def work(queue: AsyncQueue) -> None:
        while item := await queue.take(timeout_seconds=1):
            finished.append((item.text, await queue.done(item)))

    for call in [stage.start(queue.value, partial(work, queue)) for queue in queues]:
        stage.finish(call)

    assert sorted(finished) == [(text, True) for text in "abcdef"]
    assert stage.call("KEYS", "*") == ("ballast",)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_a_hold_passes_to_those_in_line_in_a_store_that_is_beyond_its_quota(
    stage: Stage, kind: Callable[..., Any]
) -> None:
    """A new hold is refused with the reason."""
    first = AsyncLock if kind is AsyncReadLock else kind
    calls = [visit(stage, each, 2) for each in (first, kind, kind)]
    fill(stage, beyond=10_000)

    for call in calls:
        stage.finish(call)

    with pytest.raises(CommandError, match="exceed its quota"):
        stage.finish(visit(stage, kind, 0))


def test_at_the_quota_items_are_refused_before_holds(stage: Stage) -> None:
    """Only a hold may use the reserve."""
    queue = AsyncQueue(stage.program(), key="q")
    fill(stage, beyond=-2000)

    assert stage.finish(visit(stage, AsyncLock, 0))
    with pytest.raises(CommandError, match="exceed its quota"):
        stage.run(queue.value, partial(queue.put, "a"))


def test_a_waiter_for_whose_place_there_is_no_room_waits_all_the_same(stage: Stage) -> None:
    """The holder's release makes room for it."""
    visit(stage, AsyncLock, 2, name="ann")
    fill(stage)

    assert stage.finish(visit(stage, AsyncLock, 0, name="bob"))
