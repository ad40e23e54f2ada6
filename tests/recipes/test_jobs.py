"""A job that must run once: on one host, in one period, and never skipped in silence."""

import logging
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from tests.recipes.stage import Call, Stage
from tests.recipes.test_lock import hold

from multipaxos.client import ClientError
from multipaxos.recipes import (
    AsyncBarrier,
    AsyncElection,
    AsyncLock,
    AsyncQueue,
    AsyncReadLock,
    AsyncSemaphore,
    AsyncSession,
    LockLostError,
)
from multipaxos.recipes.claims import claims_in
from multipaxos.recipes.lock_record import LockRecord
from multipaxos.recipes.periods import LATE_SECONDS_MAX

WAITS: list[Callable[[Any], Any]] = [
    lambda program: AsyncLock(program, key="k").acquire,
    lambda program: AsyncReadLock(program, key="k").acquire,
    lambda program: AsyncSemaphore(program, key="k", permits=1).acquire,
    lambda program: AsyncElection(program, key="k").campaign,
    lambda program: AsyncQueue(program, key="k").take,
    lambda program: AsyncBarrier(program, key="k", parties=1).wait,
]


def host(stage: Stage, seconds: float = 0, **options: Any) -> Call:
    """Let a new program start a job of so many *seconds*."""
    program = stage.program()
    lock = AsyncLock(program, key="job", lease_seconds=4)
    return stage.start(program, partial(lock.run_once, lambda _: program.sleep(seconds), **options))


def test_a_long_job_keeps_others_out_through_a_failover(stage: Stage) -> None:
    """It takes several leases."""
    first = host(stage, 15)
    stage.wait(1)
    stage.cluster.crash("A")
    stage.wait(12)

    assert stage.finish(host(stage)) is False
    assert stage.finish(first) is True
    assert stage.finish(host(stage)) is True


@pytest.mark.parametrize("uid", "ABC")
def test_one_of_three_hosts_runs_the_job_although_a_server_has_just_died(
    stage: Stage, uid: str
) -> None:
    """One of these servers is the master."""
    stage.cluster.crash(uid)

    hosts = [host(stage, 3, timeout_seconds=0) for _ in range(3)]

    assert sorted(map(stage.finish, hosts)) == [False, False, True]


@pytest.mark.parametrize("kind", [AsyncReadLock, partial(AsyncSemaphore, permits=5)])
def test_single_attempts_that_race_all_succeed_if_there_is_room_for_all(
    stage: Stage, kind: Callable[..., Any]
) -> None:
    """None of them gives up behind another."""
    recipes = [kind(stage.program(), key="k") for _ in range(5)]

    calls = [stage.start(each.value, partial(each.acquire, timeout_seconds=0)) for each in recipes]

    assert list(map(stage.finish, calls)) == [True] * 5


def test_a_short_job_runs_once_in_its_period(stage: Stage) -> None:
    """Not even FLUSHDB lets it run again. The key of the period expires."""
    assert stage.finish(host(stage, period_seconds=5))
    stage.call("FLUSHDB")
    stage.wait(1)
    assert not stage.finish(host(stage, period_seconds=5))
    stage.wait(2)

    assert stage.finish(host(stage, period_seconds=5))

    keys = stage.call("KEYS", "*")
    assert keys == ("job#period/0", "job#period/5")
    assert all(0 < stage.call("TTL", key) <= 5 + 2 * LATE_SECONDS_MAX for key in keys)


def test_a_period_that_finds_the_last_run_still_going_is_logged_and_stays_open(
    stage: Stage, caplog: pytest.LogCaptureFixture
) -> None:
    """A host that starts later in that period may still run it."""
    host(stage, 4, period_seconds=5)
    stage.wait(3.2)

    assert stage.finish(host(stage, period_seconds=5)) is False

    assert "the job 'job' is skipped" in caplog.text
    stage.wait(2)
    assert stage.finish(host(stage, period_seconds=5))


def test_a_job_that_lost_its_lock_raises(stage: Stage) -> None:
    """Here its host is cut off."""
    call = host(stage, 6)
    stage.wait(0.5)
    stage.programs[-1].cut_off_until = stage.now + 5

    with pytest.raises(LockLostError):
        stage.finish(call)


@pytest.mark.parametrize("options", [{}, {"timeout_seconds": 1}, {"period_seconds": 60}])
def test_without_a_majority_a_job_raises(stage: Stage, options: dict[str, float]) -> None:
    """False would say that somebody else runs it."""
    with stage.outage(), pytest.raises(ClientError):
        stage.finish(host(stage, **options))


@pytest.mark.parametrize("wait_of", WAITS)
def test_without_a_majority_no_wait_says_false(
    stage: Stage, wait_of: Callable[[Any], Any], caplog: pytest.LogCaptureFixture
) -> None:
    """A single attempt raises. A loop that polls goes on, and is warned."""
    program = stage.program()
    wait = wait_of(program)

    with stage.outage():
        assert stage.run(program, partial(wait, timeout_seconds=0.5)) is None
        assert "has ended without an answer" in caplog.text
        with pytest.raises(ClientError):
            stage.run(program, partial(wait, timeout_seconds=0))


@pytest.mark.parametrize("wait_of", WAITS[:4])
def test_a_hold_that_lapses_is_logged(
    stage: Stage, wait_of: Callable[[Any], Any], caplog: pytest.LogCaptureFixture
) -> None:
    """Nobody renews it, and there is no callback."""
    program = stage.program()
    stage.run(program, wait_of(AsyncSession(program, lease_seconds=1)))

    stage.wait(1.1)

    (record,) = caplog.records
    assert (record.levelno, "is lost" in record.message) == (logging.WARNING, True)


def test_the_keys_tell_who_holds_and_who_waits(stage: Stage) -> None:
    """Holders of an older library tell no time."""
    stage.call("MSET", "old", LockRecord(token=1, owner="eve:1").text, "other", "text")
    for name, kind in (("ann", AsyncReadLock), ("bob", AsyncLock), ("cy", AsyncReadLock)):
        hold(stage, 9, kind, name=name)
        stage.wait(1)

    claims = claims_in({key: text or "" for key, text in stage.feed.texts.items()})

    assert claims == [
        ("job", "ann", 2, "reads"),
        ("job", "bob", 3, "waits"),
        ("job", "cy", 4, "waits"),
        ("old", "eve", None, "holds"),
    ]
