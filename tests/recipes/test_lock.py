"""Locks in a simulated cluster: one holder at a time, whatever the others believe."""

from functools import partial
from math import inf, remainder
from typing import Any

import pytest
from tests.recipes.simulation import BackgroundCall, RecipeSimulation

from multipaxos.recipes import AsyncLock, AsyncReadLock, AsyncSession, LockLostError
from multipaxos.recipes.execution.calls import GRACE_SECONDS
from multipaxos.recipes.leasing.leases import TICK_SECONDS_MAX
from multipaxos.recipes.leasing.lock_record import LockRecord, parse_holder
from multipaxos.recipes.locking.legacy_locks import LEGACY_LEASE_SECONDS
from multipaxos.recipes.locking.lock_handoff import LockHandoff


def start_holder(
    stage: RecipeSimulation, seconds: float, lock_class: type[AsyncLock] = AsyncLock, **options: Any
) -> BackgroundCall:
    """Let a new program hold the lock for *seconds*; it returns when it entered, and its token."""
    program = stage.program()

    async def work() -> tuple[float, int]:
        async with lock_class(program, key="job", **options) as token:
            entered_at = stage.now
            await program.sleep(seconds)
        return entered_at, token

    call = stage.start(program, work)
    stage.wait(0.1)
    return call


def try_acquire(
    stage: RecipeSimulation, timeout_seconds: float | None, **options: Any
) -> int | None:
    """Let a new program try to acquire the lock; return its token."""
    program = stage.program()

    async def work() -> int | None:
        lock = AsyncLock(program, key="job", **options)
        return lock.token if await lock.acquire(timeout_seconds=timeout_seconds) else None

    token: int | None = stage.run(program, work)
    return token


# -- leases ----------------------------------------------------------------------------------------


def test_a_waiter_respects_a_longer_lease_than_its_own(stage: RecipeSimulation) -> None:
    """Only the holder's lease counts."""
    assert try_acquire(stage, 0, lease_seconds=20)
    started_at = stage.now

    assert try_acquire(stage, None, lease_seconds=2)

    assert 19.9 < stage.now - started_at < 21


def test_a_brief_attempt_gets_the_lock_of_a_dead_holder(stage: RecipeSimulation) -> None:
    """The lease ends in the chain, although nobody waits for it."""
    start_holder(stage, 100, lease_seconds=3)
    stage.programs[-1].die()
    assert try_acquire(stage, 1, lease_seconds=60) is None
    stage.wait(2.5)

    assert try_acquire(stage, 0, lease_seconds=60)


def test_polling_keeps_the_lock_and_its_token(stage: RecipeSimulation) -> None:
    """Each call that returns true starts a new lease."""
    program = stage.program()
    lock = AsyncLock(program, key="job", lease_seconds=2)

    async def poll() -> set[int]:
        tokens = set()
        for _ in range(4):
            assert await lock.acquire(timeout_seconds=1)
            assert lock.seconds_left > 1.9
            tokens.add(lock.token)
            await program.sleep(1.8)
        return tokens

    leader = stage.start(program, poll)
    stage.wait(0.1)

    assert try_acquire(stage, 7) is None
    assert len(stage.wait_for_result(leader)) == 1


def test_a_lock_that_is_not_renewed_is_lost(stage: RecipeSimulation) -> None:
    """Its holder is told, and every call says so."""
    program, lost = stage.program(), list[str]()
    lock = AsyncLock(program, key="job", lease_seconds=2, on_lost=lost.append)

    async def oversleep() -> None:
        await lock.acquire()
        await program.sleep(2)
        assert (lost, lock.seconds_left) == (["job"], 0)
        with pytest.raises(LockLostError, match="was lost"):
            await lock.renew()
        assert not await lock.release()
        with pytest.raises(LockLostError, match="not held"):
            await lock.release()

    stage.run(program, oversleep)


def test_a_partitioned_holder_gets_on_doubt_and_on_lost_before_another_acquires(
    stage: RecipeSimulation,
) -> None:
    """It has a quarter of its lease to stop, and the end of its block raises."""
    events: list[tuple[object, float]] = []

    def record_event(event: object) -> None:
        events.append((event, stage.now))

    start_holder(stage, 30, lease_seconds=8, on_lost=record_event, on_doubt=record_event)
    stage.programs[-1].cut_off_until = stage.now + 20

    entered_at, _ = stage.wait_for_result(start_holder(stage, 0))

    assert [event for event, _ in events] == [True, "job"]
    assert entered_at - events[-1][1] > 1.9
    with pytest.raises(LockLostError, match="lost before the work was done"):
        stage.wait(30)


def test_on_doubt_is_set_and_cleared_in_a_short_outage(stage: RecipeSimulation) -> None:
    """The lock stays held."""
    events: list[object] = []
    holder = start_holder(
        stage, 25, lease_seconds=20, on_lost=events.append, on_doubt=events.append
    )

    with stage.outage():
        stage.wait(7)

    stage.wait_for_result(holder)
    assert events == [True, False]


# -- tokens ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", [AsyncLock, AsyncReadLock])
@pytest.mark.parametrize("seconds, delay", [(4, 4), (100, 8)])
def test_after_flushdb_the_holder_is_notified_before_the_next_acquires(
    stage: RecipeSimulation, kind: type[AsyncLock], seconds: float, delay: float
) -> None:
    """The next one waits for the end of the block or of the lease, and gets a higher token."""
    program, events, started_at = stage.program(), list[object](), stage.now

    async def work() -> None:
        with pytest.raises(LockLostError, match="flushed"):  # noqa: PT012 - the end raises
            async with kind(program, key="job", lease_seconds=8, on_lost=events.append) as token:
                events.append(token)
                await program.sleep(seconds)

    stage.start(program, work)
    stage.wait(0.1)
    waiter = start_holder(stage, 0)

    stage.call("FLUSHDB")
    stage.call("FLUSHALL")
    stage.wait(2)

    assert events[1:] == ["job"]
    entered_at, token = stage.wait_for_result(waiter)
    assert delay <= entered_at - started_at < delay + 0.5
    assert token > events[0]


def test_a_holder_that_flushes_frees_the_lock_with_its_release(stage: RecipeSimulation) -> None:
    """It has not noticed anything before."""
    program = stage.program()
    lock = AsyncLock(program, key="job", lease_seconds=60)
    stage.run(program, lock.acquire)
    stage.call("FLUSHDB")
    assert try_acquire(stage, 0) is None

    assert not stage.run(program, lock.release)

    assert stage.call("DBSIZE") == 0


def test_tokens_continue_above_a_stored_token(stage: RecipeSimulation) -> None:
    """Even after a holder has died, and its record is gone."""
    stage.call("SET", "job", LockRecord(token=5000).serialized)

    tokens = [try_acquire(stage, None, lease_seconds=1) for _ in range(3)]

    assert tokens == [5001, 5002, 5003]


# -- ownership -------------------------------------------------------------------------------------


def test_tasks_that_share_a_lock_enter_one_at_a_time(stage: RecipeSimulation) -> None:
    """Each has a token of its own."""
    program, tokens = stage.program(), list[int]()
    lock = AsyncLock(program, key="job")

    async def work() -> None:
        async with lock as token:
            tokens.append(token)
            await program.sleep(1)
            tokens.append(lock.token)

    for call in [stage.start(program, work) for _ in range(3)]:
        stage.wait_for_result(call)

    assert tokens == sorted(tokens)
    assert len(set(tokens)) == 3


def test_a_task_that_lost_the_lock_does_not_release_that_of_the_next(
    stage: RecipeSimulation,
) -> None:
    """They share the object, but not the hold."""
    program = stage.program()
    lock = AsyncLock(program, key="job", lease_seconds=2)

    async def oversleep() -> bool:
        await lock.acquire()
        await program.sleep(3)
        return await lock.release()

    late = stage.start(program, oversleep)
    stage.wait(0.1)
    assert stage.run(program, lock.acquire)

    assert not stage.wait_for_result(late)
    assert try_acquire(stage, 0) is None


def test_one_task_may_release_for_another(stage: RecipeSimulation) -> None:
    """As with asyncio's own lock, which wait_for acquires in a task of its own."""
    program = stage.program()
    lock = AsyncLock(program, key="job")
    stage.run(program, lock.acquire)

    assert stage.run(program, lock.release)
    assert try_acquire(stage, 0)


def test_a_nested_block_is_refused(stage: RecipeSimulation) -> None:
    """Its end would release the lock of the outer one."""
    program = stage.program()
    lock = AsyncLock(program, key="job")

    async def nest() -> None:
        async with lock, lock:
            pass

    with pytest.raises(RuntimeError, match="already inside a with block of 'job'"):
        stage.run(program, nest)


# -- waiting ---------------------------------------------------------------------------------------


def test_waiters_enter_promptly_in_their_order_of_arrival(stage: RecipeSimulation) -> None:
    """One that gives up or dies changes nothing for the others."""
    holder = start_holder(stage, 5)
    waiters = [start_holder(stage, 0)]
    start_holder(stage, 0, lease_seconds=1)
    stage.programs[-1].die()
    assert try_acquire(stage, 0.5) is None
    waiters += [start_holder(stage, 0) for _ in range(4)]

    entered = [stage.wait_for_result(call)[0] for call in waiters]

    assert entered == sorted(entered)
    assert entered[-1] - holder.result[0] < 5.5
    stage.wait(1)
    assert stage.call("KEYS", "*") == ()


def test_waiters_only_renew_their_queue_entries(stage: RecipeSimulation) -> None:
    """Once per lease they also make sure that they still have them."""
    start_holder(stage, 100)
    for _ in range(10):
        start_holder(stage, 0)

    with stage.record_commands() as requests:
        stage.wait(10)

    assert len(requests) <= 11 * 6


@pytest.mark.slow
def test_waiters_align_their_renewals_regardless_of_arrival_time(stage: RecipeSimulation) -> None:
    """Their requests can then share links. Each still renews within a quarter of its lease."""
    start_holder(stage, 100)
    for _ in range(30):
        start_holder(stage, 0)
        stage.wait(0.013)
    started_at = stage.now

    stage.wait(10)

    calls = [call for call in stage.cluster.calls.values() if call.called_at > started_at]
    renewal_times = [call.called_at for call in calls if "PEXPIRE" in call.command]
    assert 31 * 4 <= len(renewal_times) <= 31 * 5
    assert max(abs(remainder(renewed_at, TICK_SECONDS_MAX)) for renewed_at in renewal_times) < 0.04


def test_a_standby_waits_through_an_outage(stage: RecipeSimulation) -> None:
    """It is longer than the lease, and than the timeout of the client."""
    assert try_acquire(stage, 0, lease_seconds=4)
    standby = start_holder(stage, 0, lease_seconds=4)

    with stage.outage():
        stage.wait(15)

    assert stage.wait_for_result(standby)


@pytest.mark.parametrize("timeout_seconds", [0.5, 7])
def test_a_timeout_is_kept_in_an_outage(stage: RecipeSimulation, timeout_seconds: float) -> None:
    """Whatever the timeout of the client is."""
    with stage.outage():
        started_at = stage.now
        assert try_acquire(stage, timeout_seconds) is None

    assert timeout_seconds <= stage.now - started_at < timeout_seconds + GRACE_SECONDS + 0.02


def test_a_release_in_an_outage_is_finished_afterwards(stage: RecipeSimulation) -> None:
    """Nobody has to wait for the end of the lease."""
    holder = start_holder(stage, 2, lease_seconds=60)
    stage.programs[-1].cut_off_until = stage.now + 6
    stage.wait_for_result(holder)

    assert try_acquire(stage, 4)


def test_a_cancelled_waiter_leaves_the_wait_queue(stage: RecipeSimulation) -> None:
    """The next one does not wait for its ticket to expire."""
    start_holder(stage, 1)
    start_holder(stage, 0, lease_seconds=60)
    next(iter(stage.programs[-1].tasks)).stop()

    assert try_acquire(stage, 2)


# -- hand-overs ------------------------------------------------------------------------------------


def test_acquiring_and_releasing_a_contended_lock_takes_two_writes(stage: RecipeSimulation) -> None:
    """The contenders get their equal shares, with growing tokens."""
    acquisitions: list[tuple[str, int]] = []

    async def contend(lock: AsyncLock) -> None:
        for _ in range(12):
            async with lock as token:
                acquisitions.append((lock.name, token))

    locks = [AsyncLock(stage.program(), key="job", name=f"é: {n}") for n in range(8)]
    calls = [stage.start(lock.value, partial(contend, lock)) for lock in locks]
    assert stage.cluster.run_until(lambda: len(acquisitions) == 32, limit_seconds=60)

    with stage.record_commands() as requests:
        assert stage.cluster.run_until(lambda: len(acquisitions) == 72, limit_seconds=60)

    for call in calls:
        stage.wait_for_result(call)
    names, tokens = zip(*acquisitions, strict=True)
    assert set(requests) == {"ACQUIRE", "RELEASE"}
    assert len(requests) <= 2 * 40 + 2
    assert all(4 <= names[32:72].count(lock.name) <= 6 for lock in locks)
    assert list(tokens) == sorted(set(tokens))
    assert stage.call("DBSIZE") == 0


def test_reacquiring_and_releasing_a_free_lock_takes_two_writes(stage: RecipeSimulation) -> None:
    """Neither of them needs a read."""
    program = stage.program()
    lock = AsyncLock(program, key="job")

    async def acquire_once() -> int:
        async with lock as token:
            return token

    first = stage.run(program, acquire_once)
    with stage.record_commands() as requests:
        assert stage.run(program, acquire_once) > first

    assert requests == ["ACQUIRE", "RELEASE"]


def start_next_waiter(stage: RecipeSimulation, **options: Any) -> BackgroundCall:
    """Let a program hold the lock for a moment longer, and another wait to hold it for 3 s."""
    start_holder(stage, 0.25, lease_seconds=1)
    return start_holder(stage, 3, name="heir", **options)


def test_a_handoff_to_a_dead_waiter_delays_the_next_by_that_waiters_lease(
    stage: RecipeSimulation,
) -> None:
    """The lease runs from when it entered the line, however short the last holder's was."""
    start_next_waiter(stage, lease_seconds=5)
    died_at = stage.now
    stage.programs[-1].die()
    stage.wait(0.2)
    assert parse_holder(stage.call("GET", "job")) == "heir"

    assert try_acquire(stage, None)

    assert 4.8 < stage.now - died_at < 5.2


@pytest.mark.parametrize("pause_seconds", [1.5, 5])
def test_a_waiter_that_learns_late_of_a_handoff_acquires_the_lock_again(
    stage: RecipeSimulation, pause_seconds: float
) -> None:
    """The lease that came with the lock is by then well advanced, or over."""
    next_waiter = start_next_waiter(stage, lease_seconds=4)
    stage.programs[-1].paused_until = stage.now + pause_seconds

    stage.wait(pause_seconds + 0.2)

    assert parse_holder(stage.call("GET", "job")) == "heir"
    assert stage.call("PTTL", "job") > 3700
    assert stage.wait_for_result(next_waiter)


def test_a_waiter_cancelled_after_the_handoff_frees_the_lock(stage: RecipeSimulation) -> None:
    """Nobody has to wait for the end of its lease."""
    start_next_waiter(stage, lease_seconds=60)
    program = stage.programs[-1]
    program.paused_until = stage.now + 1
    stage.wait(0.5)
    assert parse_holder(stage.call("GET", "job")) == "heir"

    next(iter(program.tasks)).stop()

    assert try_acquire(stage, 1)


def test_a_waiter_soon_acquires_a_lock_freed_without_a_handoff(stage: RecipeSimulation) -> None:
    """Here the holder's key is deleted, so that nobody rings."""
    start_holder(stage, 100)
    waiter = start_holder(stage, 0, lease_seconds=60)
    started_at = stage.now

    stage.call("DEL", "job")

    assert stage.wait_for_result(waiter)[0] - started_at < 0.5


# -- readers ---------------------------------------------------------------------------------------


def test_a_waiter_waits_for_a_handoff_at_most_an_eighth_of_its_lease(
    stage: RecipeSimulation,
) -> None:
    """However slow the writes are, and however long the line."""
    leases = AsyncLock(stage.program(), key="job", lease_seconds=16).leases
    handoff = LockHandoff(leases, "job", on_lost=None)

    handoff.record_write_latency(1.0)

    assert handoff.wakeup_timeout_seconds(predecessor_count=100) == 2


def test_readers_share_the_lock_and_a_waiting_writer_goes_before_later_readers(
    stage: RecipeSimulation,
) -> None:
    """Their tokens lie between those of the writers."""
    lock_classes = (AsyncReadLock, AsyncReadLock, AsyncLock, AsyncReadLock, AsyncReadLock)
    started_at, calls = (
        stage.now,
        [start_holder(stage, 2, lock_class) for lock_class in lock_classes],
    )

    entered, tokens = zip(*map(stage.wait_for_result, calls), strict=True)

    assert [round(entered_at - started_at) for entered_at in entered] == [0, 0, 2, 4, 4]
    assert list(tokens) == sorted(set(tokens))


def test_a_dead_reader_delays_a_writer_by_its_lease(stage: RecipeSimulation) -> None:
    """Its key is gone by then."""
    start_holder(stage, 100, AsyncReadLock, lease_seconds=3)
    stage.programs[-1].die()

    assert try_acquire(stage, 2) is None
    assert try_acquire(stage, 2)
    assert stage.call("KEYS", "job#readers*") == ()


def test_closing_a_session_frees_its_lock(stage: RecipeSimulation) -> None:
    """Until then, the session renews it, although it was acquired without a block."""
    program = stage.program()
    session = AsyncSession(program, name="ann", lease_seconds=2)
    lock = AsyncLock(session, key="job")
    session.start()
    stage.run(program, lock.acquire)
    assert try_acquire(stage, 5) is None
    assert stage.run(program, lock.holder) == "ann"

    stage.run(program, session.close)

    assert stage.run(program, lock.holder) is None
    assert try_acquire(stage, 0)


# -- the records of an older library ---------------------------------------------------------------


def test_a_legacy_holder_keeps_the_lock_while_it_renews(stage: RecipeSimulation) -> None:
    """Its lease may be much longer than the waiter's. Its release wakes the waiter."""
    record = partial(LockRecord, token=7, owner="old:1")
    stage.call("SET", "job", record().serialized)
    waiter = start_holder(stage, 0, lease_seconds=5)

    for renewals in (1, 2):
        stage.wait(20)
        assert stage.call(
            "CAS",
            "job",
            record(renewals=renewals - 1).serialized,
            record(renewals=renewals).serialized,
        )
    stage.call("SET", "job", LockRecord(token=7).serialized)
    stage.wait(0.5)

    assert stage.call("GET", "job") == LockRecord(token=waiter.result[1]).serialized


def test_a_dead_legacy_holder_expires_across_separate_attempts(stage: RecipeSimulation) -> None:
    """The chain remembers since when its record has been the same."""
    stage.call("SET", "job", LockRecord(token=7, owner="old:1").serialized)
    assert try_acquire(stage, 0) is None
    stage.wait(LEGACY_LEASE_SECONDS - 1)
    assert try_acquire(stage, 0) is None
    stage.wait(2)

    assert try_acquire(stage, 0)


@pytest.mark.slow
def test_a_legacy_holders_lease_is_inferred_from_its_renewal_interval(
    stage: RecipeSimulation,
) -> None:
    """Here it is 200 seconds, and the holder is cut off after its first renewal."""
    record = partial(LockRecord, token=7, owner="old:1")
    stage.call("SET", "job", record().serialized)
    waiter = start_holder(stage, 0, lease_seconds=40)
    stage.wait(49)
    stage.call("SET", "job", record(renewals=1).serialized)
    renewed_at = stage.now

    assert 200 < stage.wait_for_result(waiter)[0] - renewed_at < 230


@pytest.mark.parametrize("seconds, is_taken", [(2, True), (100, False), (inf, False)])
def test_the_lease_of_legacy_holders_is_configurable(
    stage: RecipeSimulation, seconds: float, is_taken: bool
) -> None:
    """That replaces the default, in either direction."""
    stage.call("SET", "job", LockRecord(token=7, owner="old:1").serialized)
    assert try_acquire(stage, 0, older_lease_seconds=seconds) is None
    stage.wait(3 if is_taken else LEGACY_LEASE_SECONDS + 5)

    assert bool(try_acquire(stage, 0, older_lease_seconds=seconds)) == is_taken


@pytest.mark.parametrize("text", ["hello", "7", '{"token": 1, "colour": "red"}', '{"holder": "x"}'])
def test_another_value_is_never_overwritten(stage: RecipeSimulation, text: str) -> None:
    """The key was probably a mistake."""
    stage.call("SET", "job", text)

    with pytest.raises(ValueError, match="this is not a lock"):
        try_acquire(stage, None)
