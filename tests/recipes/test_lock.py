"""Locks in a simulated cluster: one holder at a time, whatever the others believe."""

from functools import partial
from math import inf, remainder
from typing import Any

import pytest
from tests.recipes.stage import Call, Stage

from multipaxos.recipes import AsyncLock, AsyncReadLock, AsyncSession, LockLostError
from multipaxos.recipes.calls import GRACE_SECONDS
from multipaxos.recipes.leases import TICK_SECONDS_MAX
from multipaxos.recipes.lock_record import LockRecord, holder_in
from multipaxos.recipes.older_locks import OLDER_LEASE_SECONDS
from multipaxos.recipes.succession import Succession


def hold(stage: Stage, seconds: float, kind: type[AsyncLock] = AsyncLock, **options: Any) -> Call:
    """Let a new program hold the lock for *seconds*; it returns when it entered, and its token."""
    program = stage.program()

    async def work() -> tuple[float, int]:
        async with kind(program, key="job", **options) as token:
            entered_at = stage.now
            await program.sleep(seconds)
        return entered_at, token

    call = stage.start(program, work)
    stage.wait(0.1)
    return call


def attempt(stage: Stage, timeout_seconds: float | None, **options: Any) -> int | None:
    """Let a new program try to acquire the lock; return its token."""
    program = stage.program()

    async def work() -> int | None:
        lock = AsyncLock(program, key="job", **options)
        return lock.token if await lock.acquire(timeout_seconds=timeout_seconds) else None

    token: int | None = stage.run(program, work)
    return token


# -- leases ----------------------------------------------------------------------------------------


def test_a_waiter_respects_a_longer_lease_than_its_own(stage: Stage) -> None:
    """Only the holder's lease counts."""
    assert attempt(stage, 0, lease_seconds=20)
    began = stage.now

    assert attempt(stage, None, lease_seconds=2)

    assert 19.9 < stage.now - began < 21


def test_a_brief_attempt_gets_the_lock_of_a_dead_holder(stage: Stage) -> None:
    """The lease ends in the chain, although nobody waits for it."""
    hold(stage, 100, lease_seconds=3)
    stage.programs[-1].die()
    assert attempt(stage, 1, lease_seconds=60) is None
    stage.wait(2.5)

    assert attempt(stage, 0, lease_seconds=60)


def test_polling_keeps_the_lock_and_its_token(stage: Stage) -> None:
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

    assert attempt(stage, 7) is None
    assert len(stage.finish(leader)) == 1


def test_a_lock_that_is_not_renewed_is_lost(stage: Stage) -> None:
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


def test_a_holder_that_is_cut_off_is_warned_and_told_before_another_enters(stage: Stage) -> None:
    """It has a quarter of its lease to stop, and the end of its block raises."""
    told: list[tuple[object, float]] = []

    def tell(news: object) -> None:
        told.append((news, stage.now))

    hold(stage, 30, lease_seconds=8, on_lost=tell, on_doubt=tell)
    stage.programs[-1].cut_off_until = stage.now + 20

    entered_at, _ = stage.finish(hold(stage, 0))

    assert [news for news, _ in told] == [True, "job"]
    assert entered_at - told[-1][1] > 1.9
    with pytest.raises(LockLostError, match="lost before the work was done"):
        stage.wait(30)


def test_a_short_outage_ends_in_relief(stage: Stage) -> None:
    """The lock stays held."""
    told: list[object] = []
    holder = hold(stage, 25, lease_seconds=20, on_lost=told.append, on_doubt=told.append)

    with stage.outage():
        stage.wait(7)

    stage.finish(holder)
    assert told == [True, False]


# -- tokens ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", [AsyncLock, AsyncReadLock])
@pytest.mark.parametrize("seconds, delay", [(4, 4), (100, 8)])
def test_after_flushdb_the_holder_is_told_before_the_next_enters(
    stage: Stage, kind: type[AsyncLock], seconds: float, delay: float
) -> None:
    """The next one waits for the end of the block or of the lease, and gets a higher token."""
    program, told, began = stage.program(), list[object](), stage.now

    async def work() -> None:
        with pytest.raises(LockLostError, match="flushed"):  # noqa: PT012 - the end raises
            async with kind(program, key="job", lease_seconds=8, on_lost=told.append) as token:
                told.append(token)
                await program.sleep(seconds)

    stage.start(program, work)
    stage.wait(0.1)
    waiter = hold(stage, 0)

    stage.call("FLUSHDB")
    stage.call("FLUSHALL")
    stage.wait(2)

    assert told[1:] == ["job"]
    entered_at, token = stage.finish(waiter)
    assert delay <= entered_at - began < delay + 0.5
    assert token > told[0]


def test_a_holder_that_flushes_frees_the_lock_with_its_release(stage: Stage) -> None:
    """It has not noticed anything before."""
    program = stage.program()
    lock = AsyncLock(program, key="job", lease_seconds=60)
    stage.run(program, lock.acquire)
    stage.call("FLUSHDB")
    assert attempt(stage, 0) is None

    assert not stage.run(program, lock.release)

    assert stage.call("DBSIZE") == 0


def test_tokens_stay_above_those_of_keys_from_a_longer_chain(stage: Stage) -> None:
    """Even after a holder has died, and its record is gone."""
    stage.call("SET", "job", LockRecord(token=5000).text)

    tokens = [attempt(stage, None, lease_seconds=1) for _ in range(3)]

    assert tokens == [5001, 5002, 5003]


# -- ownership -------------------------------------------------------------------------------------


def test_tasks_that_share_a_lock_enter_one_at_a_time(stage: Stage) -> None:
    """Each has a token of its own."""
    program, steps = stage.program(), list[int]()
    lock = AsyncLock(program, key="job")

    async def work() -> None:
        async with lock as token:
            steps.append(token)
            await program.sleep(1)
            steps.append(lock.token)

    for call in [stage.start(program, work) for _ in range(3)]:
        stage.finish(call)

    assert steps == sorted(steps)
    assert len(set(steps)) == 3


def test_a_task_that_lost_the_lock_does_not_release_that_of_the_next(stage: Stage) -> None:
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

    assert not stage.finish(late)
    assert attempt(stage, 0) is None


def test_one_task_may_release_for_another(stage: Stage) -> None:
    """As with asyncio's own lock, which wait_for acquires in a task of its own."""
    program = stage.program()
    lock = AsyncLock(program, key="job")
    stage.run(program, lock.acquire)

    assert stage.run(program, lock.release)
    assert attempt(stage, 0)


def test_a_nested_block_is_refused(stage: Stage) -> None:
    """Its end would release the lock of the outer one."""
    program = stage.program()
    lock = AsyncLock(program, key="job")

    async def nest() -> None:
        async with lock, lock:
            pass

    with pytest.raises(RuntimeError, match="already inside a with block of 'job'"):
        stage.run(program, nest)


# -- waiting ---------------------------------------------------------------------------------------


def test_waiters_enter_promptly_in_their_order_of_arrival(stage: Stage) -> None:
    """One that gives up or dies changes nothing for the others."""
    holder = hold(stage, 5)
    waiters = [hold(stage, 0)]
    hold(stage, 0, lease_seconds=1)
    stage.programs[-1].die()
    assert attempt(stage, 0.5) is None
    waiters += [hold(stage, 0) for _ in range(4)]

    entered = [stage.finish(call)[0] for call in waiters]

    assert entered == sorted(entered)
    assert entered[-1] - holder.result[0] < 5.5
    stage.wait(1)
    assert stage.call("KEYS", "*") == ()


def test_waiters_only_renew_their_places(stage: Stage) -> None:
    """Once per lease they also make sure that they still have them."""
    hold(stage, 100)
    for _ in range(10):
        hold(stage, 0)

    with stage.counting() as requests:
        stage.wait(10)

    assert len(requests) <= 11 * 6


@pytest.mark.slow
def test_waiters_renew_together_whenever_they_came(stage: Stage) -> None:
    """Their requests can then share links. Each still renews within a quarter of its lease."""
    hold(stage, 100)
    for _ in range(30):
        hold(stage, 0)
        stage.wait(0.013)
    since = stage.now

    stage.wait(10)

    calls = [call for call in stage.cluster.calls.values() if call.called_at > since]
    moments = [call.called_at for call in calls if "PEXPIRE" in call.command]
    assert 31 * 4 <= len(moments) <= 31 * 5
    assert max(abs(remainder(moment, TICK_SECONDS_MAX)) for moment in moments) < 0.04


def test_a_standby_waits_through_an_outage(stage: Stage) -> None:
    """It is longer than the lease, and than the timeout of the client."""
    assert attempt(stage, 0, lease_seconds=4)
    standby = hold(stage, 0, lease_seconds=4)

    with stage.outage():
        stage.wait(15)

    assert stage.finish(standby)


@pytest.mark.parametrize("timeout_seconds", [0.5, 7])
def test_a_timeout_is_kept_in_an_outage(stage: Stage, timeout_seconds: float) -> None:
    """Whatever the timeout of the client is."""
    with stage.outage():
        began = stage.now
        assert attempt(stage, timeout_seconds) is None

    assert timeout_seconds <= stage.now - began < timeout_seconds + GRACE_SECONDS + 0.02


def test_a_release_in_an_outage_is_finished_afterwards(stage: Stage) -> None:
    """Nobody has to wait for the end of the lease."""
    holder = hold(stage, 2, lease_seconds=60)
    stage.programs[-1].cut_off_until = stage.now + 6
    stage.finish(holder)

    assert attempt(stage, 4)


def test_a_cancelled_waiter_leaves_the_line(stage: Stage) -> None:
    """The next one does not wait for its ticket to expire."""
    hold(stage, 1)
    hold(stage, 0, lease_seconds=60)
    next(iter(stage.programs[-1].tasks)).stop()

    assert attempt(stage, 2)


# -- hand-overs ------------------------------------------------------------------------------------


def test_a_turn_at_a_busy_lock_takes_two_writes(stage: Stage) -> None:
    """The contenders get their equal shares, with growing tokens."""
    turns: list[tuple[str, int]] = []

    async def contend(lock: AsyncLock) -> None:
        for _ in range(12):
            async with lock as token:
                turns.append((lock.name, token))

    locks = [AsyncLock(stage.program(), key="job", name=f"é: {n}") for n in range(8)]
    calls = [stage.start(lock.value, partial(contend, lock)) for lock in locks]
    assert stage.cluster.run_until(lambda: len(turns) == 32, limit_seconds=60)

    with stage.counting() as requests:
        assert stage.cluster.run_until(lambda: len(turns) == 72, limit_seconds=60)

    for call in calls:
        stage.finish(call)
    names, tokens = zip(*turns, strict=True)
    assert set(requests) == {"ACQUIRE", "RELEASE"}
    assert len(requests) <= 2 * 40 + 2
    assert all(4 <= names[32:72].count(lock.name) <= 6 for lock in locks)
    assert list(tokens) == sorted(set(tokens))
    assert stage.call("DBSIZE") == 0


def test_a_later_turn_at_a_free_lock_takes_two_writes_too(stage: Stage) -> None:
    """Neither of them needs a read."""
    program = stage.program()
    lock = AsyncLock(program, key="job")

    async def turn() -> int:
        async with lock as token:
            return token

    first = stage.run(program, turn)
    with stage.counting() as requests:
        assert stage.run(program, turn) > first

    assert requests == ["ACQUIRE", "RELEASE"]


def heir_of_a_brief_holder(stage: Stage, **options: Any) -> Call:
    """Let a program hold the lock for a moment longer, and another wait to hold it for 3 s."""
    hold(stage, 0.25, lease_seconds=1)
    return hold(stage, 3, name="heir", **options)


def test_an_heir_that_has_died_delays_the_next_by_its_own_lease(stage: Stage) -> None:
    """The lease runs from when it entered the line, however short the last holder's was."""
    heir_of_a_brief_holder(stage, lease_seconds=5)
    died_at = stage.now
    stage.programs[-1].die()
    stage.wait(0.2)
    assert holder_in(stage.call("GET", "job")) == "heir"

    assert attempt(stage, None)

    assert 4.8 < stage.now - died_at < 5.2


@pytest.mark.parametrize("pause_seconds", [1.5, 5])
def test_an_heir_that_hears_late_acquires_the_lock_again(
    stage: Stage, pause_seconds: float
) -> None:
    """The lease that came with the lock is by then well advanced, or over."""
    heir = heir_of_a_brief_holder(stage, lease_seconds=4)
    stage.programs[-1].paused_until = stage.now + pause_seconds

    stage.wait(pause_seconds + 0.2)

    assert holder_in(stage.call("GET", "job")) == "heir"
    assert stage.call("PTTL", "job") > 3700
    assert stage.finish(heir)


def test_an_heir_that_is_cancelled_too_late_frees_the_lock(stage: Stage) -> None:
    """Nobody has to wait for the end of its lease."""
    heir_of_a_brief_holder(stage, lease_seconds=60)
    program = stage.programs[-1]
    program.paused_until = stage.now + 1
    stage.wait(0.5)
    assert holder_in(stage.call("GET", "job")) == "heir"

    next(iter(program.tasks)).stop()

    assert attempt(stage, 1)


def test_a_waiter_does_not_rely_on_a_hand_over_for_long(stage: Stage) -> None:
    """Here the holder's key is deleted, so that nobody rings."""
    hold(stage, 100)
    waiter = hold(stage, 0, lease_seconds=60)
    began = stage.now

    stage.call("DEL", "job")

    assert stage.finish(waiter)[0] - began < 0.5


# -- readers ---------------------------------------------------------------------------------------


def test_a_waiter_relies_on_a_hand_over_for_an_eighth_of_its_lease_at_most(stage: Stage) -> None:
    """However slow the writes are, and however long the line."""
    leases = AsyncLock(stage.program(), key="job", lease_seconds=16).leases
    succession = Succession(leases, "job", on_lost=None)

    succession.time_write(1.0)

    assert succession.bell_seconds(ahead=100) == 2


def test_readers_share_the_lock_and_a_waiting_writer_goes_before_later_readers(
    stage: Stage,
) -> None:
    """Their tokens lie between those of the writers."""
    kinds = (AsyncReadLock, AsyncReadLock, AsyncLock, AsyncReadLock, AsyncReadLock)
    began, calls = stage.now, [hold(stage, 2, kind) for kind in kinds]

    entered, tokens = zip(*map(stage.finish, calls), strict=True)

    assert [round(at - began) for at in entered] == [0, 0, 2, 4, 4]
    assert list(tokens) == sorted(set(tokens))


def test_a_dead_reader_delays_a_writer_by_its_lease(stage: Stage) -> None:
    """Its key is gone by then."""
    hold(stage, 100, AsyncReadLock, lease_seconds=3)
    stage.programs[-1].die()

    assert attempt(stage, 2) is None
    assert attempt(stage, 2)
    assert stage.call("KEYS", "job#readers*") == ()


def test_closing_a_session_frees_its_lock(stage: Stage) -> None:
    """Until then, the session renews it, although it was acquired without a block."""
    program = stage.program()
    session = AsyncSession(program, name="ann", lease_seconds=2)
    lock = AsyncLock(session, key="job")
    session.start()
    stage.run(program, lock.acquire)
    assert attempt(stage, 5) is None
    assert stage.run(program, lock.holder) == "ann"

    stage.run(program, session.close)

    assert stage.run(program, lock.holder) is None
    assert attempt(stage, 0)


# -- the records of an older library ---------------------------------------------------------------


def test_an_older_holder_keeps_the_lock_while_it_renews(stage: Stage) -> None:
    """Its lease may be much longer than the waiter's. Its release wakes the waiter."""
    record = partial(LockRecord, token=7, owner="old:1")
    stage.call("SET", "job", record().text)
    waiter = hold(stage, 0, lease_seconds=5)

    for renewals in (1, 2):
        stage.wait(20)
        assert stage.call(
            "CAS", "job", record(renewals=renewals - 1).text, record(renewals=renewals).text
        )
    stage.call("SET", "job", LockRecord(token=7).text)
    stage.wait(0.5)

    assert stage.call("GET", "job") == LockRecord(token=waiter.result[1]).text


def test_brief_attempts_add_up_to_free_the_lock_of_a_dead_older_holder(stage: Stage) -> None:
    """The chain remembers since when its record has been the same."""
    stage.call("SET", "job", LockRecord(token=7, owner="old:1").text)
    assert attempt(stage, 0) is None
    stage.wait(OLDER_LEASE_SECONDS - 1)
    assert attempt(stage, 0) is None
    stage.wait(2)

    assert attempt(stage, 0)


@pytest.mark.slow
def test_the_pace_of_an_older_holders_renewals_shows_a_longer_lease(stage: Stage) -> None:
    """Here it is 200 seconds, and the holder is cut off after its first renewal."""
    record = partial(LockRecord, token=7, owner="old:1")
    stage.call("SET", "job", record().text)
    waiter = hold(stage, 0, lease_seconds=40)
    stage.wait(49)
    stage.call("SET", "job", record(renewals=1).text)
    renewed_at = stage.now

    assert 200 < stage.finish(waiter)[0] - renewed_at < 230


@pytest.mark.parametrize("seconds, is_taken", [(2, True), (100, False), (inf, False)])
def test_a_waiter_may_be_told_the_lease_of_older_holders(
    stage: Stage, seconds: float, is_taken: bool
) -> None:
    """That replaces the default, in either direction."""
    stage.call("SET", "job", LockRecord(token=7, owner="old:1").text)
    assert attempt(stage, 0, older_lease_seconds=seconds) is None
    stage.wait(3 if is_taken else OLDER_LEASE_SECONDS + 5)

    assert bool(attempt(stage, 0, older_lease_seconds=seconds)) == is_taken


@pytest.mark.parametrize("text", ["hello", "7", '{"token": 1, "colour": "red"}', '{"holder": "x"}'])
def test_another_value_is_never_overwritten(stage: Stage, text: str) -> None:
    """The key was probably a mistake."""
    stage.call("SET", "job", text)

    with pytest.raises(ValueError, match="this is not a lock"):
        attempt(stage, None)
