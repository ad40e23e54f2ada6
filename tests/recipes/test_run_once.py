"""A job that must run once: on one host, in one period, and never skipped in silence."""

import logging
from collections.abc import Callable
from datetime import datetime
from functools import partial
from itertools import groupby
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from tests.recipes.simulation import BackgroundCall, RecipeSimulation
from tests.recipes.test_lock import start_holder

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
from multipaxos.recipes.leasing.lock_record import LockRecord
from multipaxos.recipes.locking.contenders import list_contenders
from multipaxos.recipes.locking.once_per_period import LATE_SECONDS_MAX, period_bounds

WAITING_METHODS: list[Callable[[Any], Any]] = [
    lambda program: AsyncLock(program, key="k").acquire,
    lambda program: AsyncReadLock(program, key="k").acquire,
    lambda program: AsyncSemaphore(program, key="k", permits=1).acquire,
    lambda program: AsyncElection(program, key="k").campaign,
    lambda program: AsyncQueue(program, key="k").take,
    lambda program: AsyncBarrier(program, key="k", parties=1).wait,
]


def start_job(stage: RecipeSimulation, seconds: float = 0, **options: Any) -> BackgroundCall:
    """Let a new program start a job of so many *seconds*."""
    program = stage.program()
    lock = AsyncLock(program, key="job", lease_seconds=4)
    return stage.start(program, partial(lock.run_once, lambda _: program.sleep(seconds), **options))


def test_a_long_job_keeps_others_out_through_a_failover(stage: RecipeSimulation) -> None:
    """It takes several leases."""
    first = start_job(stage, 15)
    stage.wait(1)
    stage.cluster.crash("A")
    stage.wait(12)

    assert stage.wait_for_result(start_job(stage)) is False
    assert stage.wait_for_result(first) is True
    assert stage.wait_for_result(start_job(stage)) is True


@pytest.mark.parametrize("uid", "ABC")
def test_one_of_three_hosts_runs_the_job_although_a_server_has_just_died(
    stage: RecipeSimulation, uid: str
) -> None:
    """One of these servers is the master."""
    stage.cluster.crash(uid)

    hosts = [start_job(stage, 3, timeout_seconds=0) for _ in range(3)]

    assert sorted(map(stage.wait_for_result, hosts)) == [False, False, True]


@pytest.mark.parametrize("kind", [AsyncReadLock, partial(AsyncSemaphore, permits=5)])
def test_racing_non_blocking_acquires_all_succeed_if_there_is_capacity(
    stage: RecipeSimulation, kind: Callable[..., Any]
) -> None:
    """None of them gives up behind another."""
    recipes = [kind(stage.program(), key="k") for _ in range(5)]

    calls = [
        stage.start(recipe.value, partial(recipe.acquire, timeout_seconds=0)) for recipe in recipes
    ]

    assert list(map(stage.wait_for_result, calls)) == [True] * 5


def test_a_short_job_runs_once_in_its_period(stage: RecipeSimulation) -> None:
    """Not even FLUSHDB lets it run again. The key of the period expires."""
    assert stage.wait_for_result(start_job(stage, period_seconds=5))
    stage.call("FLUSHDB")
    stage.wait(1)
    assert not stage.wait_for_result(start_job(stage, period_seconds=5))
    stage.wait(2)

    assert stage.wait_for_result(start_job(stage, period_seconds=5))

    keys = stage.call("KEYS", "*")
    assert keys == ("job#period/0", "job#period/5")
    assert all(0 < stage.call("TTL", key) <= 5 + 2 * LATE_SECONDS_MAX for key in keys)


def test_a_period_skipped_for_a_running_job_is_logged_and_can_still_run(
    stage: RecipeSimulation, caplog: pytest.LogCaptureFixture
) -> None:
    """A host that starts later in that period may still run it."""
    start_job(stage, 4, period_seconds=5)
    stage.wait(3.2)

    assert stage.wait_for_result(start_job(stage, period_seconds=5)) is False

    assert "the job 'job' is skipped" in caplog.text
    stage.wait(2)
    assert stage.wait_for_result(start_job(stage, period_seconds=5))


def partition_at_period_state(stage: RecipeSimulation, state: str) -> None:
    """Cut off the newest program as soon as a period gets this *state*."""
    program = stage.programs[-1]

    def partition() -> None:
        if f'"{state}"' in str(stage.change_feed.string_values.get("job#period/0")):
            program.cut_off_until = stage.now + 100

    stage.change_feed.listeners[partition] = None


def test_period_and_lock_are_taken_in_one_write(stage: RecipeSimulation) -> None:
    """Also by a host that has waited."""
    start_holder(stage, 2, AsyncLock)
    stage.wait(0.5)

    assert stage.wait_for_result(start_job(stage, period_seconds=60, timeout_seconds=None))

    reservation = next(
        change for change in stage.change_feed.changes if change.key == "job#period/0"
    )
    assert any(
        c.key == "job" and c.value and c.link == reservation.link for c in stage.change_feed.changes
    )


def test_a_host_killed_while_waiting_does_not_consume_the_period(stage: RecipeSimulation) -> None:
    """The next host runs the job."""
    start_holder(stage, 2, AsyncLock)
    stage.wait(0.5)
    start_job(stage, period_seconds=60, timeout_seconds=None)
    stage.wait(1)

    stage.programs[-1].die()

    assert stage.wait_for_result(start_job(stage, period_seconds=60, timeout_seconds=None))


def test_a_retry_runs_the_job_although_the_failed_attempt_reserved_the_period(
    stage: RecipeSimulation,
) -> None:
    """The answer to that write was lost. The retry comes at once."""
    first = start_job(stage, period_seconds=60)
    partition_at_period_state(stage, "taken")
    with pytest.raises(ClientError):
        stage.wait_for_result(first)

    assert stage.wait_for_result(start_job(stage, period_seconds=60))


def test_a_period_consumed_without_running_its_job_is_logged(
    stage: RecipeSimulation, caplog: pytest.LogCaptureFixture
) -> None:
    """The answer to the last write before the job was lost. Nobody can know that it has not run."""
    first = start_job(stage, period_seconds=60)
    partition_at_period_state(stage, "begun")
    with pytest.raises(ClientError):
        stage.wait_for_result(first)
    assert "has not begun, but its period may be used up" in caplog.text
    stage.wait(5)

    assert stage.wait_for_result(start_job(stage, period_seconds=60)) is False

    assert "may not have run: program-1 took the period" in caplog.text


@pytest.mark.parametrize("timeout_seconds", [0, 30, None])
def test_hosts_that_lose_the_race_for_a_period_return_at_once_without_logging(
    stage: RecipeSimulation, timeout_seconds: float | None, caplog: pytest.LogCaptureFixture
) -> None:
    """They do not wait for its job to end."""
    hosts = [
        start_job(stage, 9, period_seconds=60, timeout_seconds=timeout_seconds) for _ in range(4)
    ]
    stage.wait(1)

    assert [call.result for call in hosts].count(False) == 3
    assert sorted(map(stage.wait_for_result, hosts)) == [False, False, False, True]
    assert stage.wait_for_result(start_job(stage, period_seconds=60)) is False
    assert not caplog.records
    assert stage.call("KEYS", "*") == ("job#period/0",)


def test_a_host_may_wait_for_longer_than_its_period(
    stage: RecipeSimulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It has seen all along that nobody ran the job. It leaves the later period open."""
    monkeypatch.setattr("multipaxos.recipes.locking.once_per_period.LATE_SECONDS_MAX", 6)
    start_holder(stage, 15, AsyncLock)
    stage.wait(0.5)

    assert stage.wait_for_result(start_job(stage, period_seconds=5, timeout_seconds=None))

    assert stage.call("KEYS", "*") == ("job#period/0",)


def test_a_period_is_shared_with_release_0_4(stage: RecipeSimulation) -> None:
    """That release takes the period with this command, before it asks for the lock."""
    text = '{"holder": "old", "since": "2", "hold": "5f"}'
    assert stage.wait_for_result(start_job(stage, period_seconds=5))
    assert stage.call("SET", "job#period/0", text, "NX", "GET", "PX", "240000") is not None
    assert stage.call("SET", "job#period/5", text, "NX", "GET", "PX", "240000") is None
    stage.wait(3)

    assert stage.wait_for_result(start_job(stage, period_seconds=5)) is False


@pytest.mark.parametrize(
    "zone", ["Europe/London", "America/Havana", "America/Santiago", "Australia/Lord_Howe"]
)
def test_each_local_day_is_one_period(zone: str) -> None:
    """All year, also where the clocks change at midnight or by half an hour."""
    timestamps = range(1_767_225_600, 1_767_225_600 + 365 * 86_400, 1800)
    days = groupby(
        timestamps, lambda timestamp: datetime.fromtimestamp(timestamp, ZoneInfo(zone)).date()
    )

    for day in [list(group) for _, group in days][1:-1]:
        ((begin, end),) = {
            period_bounds(timestamp, 86_400, zone) for timestamp in day[:6] + day[-6:]
        }
        assert begin == day[0]
        assert day[-1] < end <= day[-1] + 1800 + 3600


def test_the_hour_that_is_repeated_in_autumn_is_a_period_of_its_own() -> None:
    """Hourly jobs run in both."""
    for timestamp in range(1_792_882_800, 1_792_882_800 + 5 * 3600, 3600):
        assert period_bounds(timestamp + 60, 3600, "Europe/Berlin") == (timestamp, timestamp + 3600)


def test_a_job_takes_its_period_in_its_zone(stage: RecipeSimulation) -> None:
    """Tokyo's day began nine hours before that of UTC."""
    assert stage.wait_for_result(start_job(stage, period_seconds=86_400, period_zone="Asia/Tokyo"))

    assert stage.call("KEYS", "*") == ("job#period/-32400",)


def test_hosts_in_different_zones_run_the_job_one_after_the_other(stage: RecipeSimulation) -> None:
    """They have different days, and one lock."""
    daily = partial(start_job, stage, 2, period_seconds=86_400, timeout_seconds=None)
    started_at = stage.now

    calls = [daily(period_zone=zone) for zone in ("Asia/Tokyo", "Europe/Berlin")]

    assert list(map(stage.wait_for_result, calls)) == [True, True]
    assert stage.now - started_at > 4


def test_a_job_that_lost_its_lock_raises(stage: RecipeSimulation) -> None:
    """Here its host is cut off."""
    call = start_job(stage, 6)
    stage.wait(0.5)
    stage.programs[-1].cut_off_until = stage.now + 5

    with pytest.raises(LockLostError):
        stage.wait_for_result(call)


@pytest.mark.parametrize("options", [{}, {"timeout_seconds": 1}, {"period_seconds": 60}])
def test_without_a_majority_a_job_raises(
    stage: RecipeSimulation, options: dict[str, float]
) -> None:
    """False would say that somebody else runs it."""
    with stage.outage(), pytest.raises(ClientError):
        stage.wait_for_result(start_job(stage, **options))


@pytest.mark.parametrize("wait_of", WAITING_METHODS)
def test_without_a_majority_no_wait_returns_false(
    stage: RecipeSimulation, wait_of: Callable[[Any], Any], caplog: pytest.LogCaptureFixture
) -> None:
    """A single attempt raises. A loop that polls goes on, and is warned."""
    program = stage.program()
    wait = wait_of(program)

    with stage.outage():
        assert stage.run(program, partial(wait, timeout_seconds=0.5)) is None
        assert "has ended without an answer" in caplog.text
        with pytest.raises(ClientError):
            stage.run(program, partial(wait, timeout_seconds=0))


@pytest.mark.parametrize("wait_of", WAITING_METHODS[:4])
def test_an_expired_lease_is_logged(
    stage: RecipeSimulation, wait_of: Callable[[Any], Any], caplog: pytest.LogCaptureFixture
) -> None:
    """Nobody renews it, and there is no callback."""
    program = stage.program()
    stage.run(program, wait_of(AsyncSession(program, lease_seconds=1)))

    stage.wait(1.1)

    (record,) = caplog.records
    assert (record.levelno, "is lost" in record.message) == (logging.WARNING, True)


def test_holders_and_waiters_are_listed_from_the_keys(stage: RecipeSimulation) -> None:
    """Holders of an older library tell no time."""
    stage.call("MSET", "old", LockRecord(token=1, owner="eve:1").serialized, "other", "text")
    for name, lock_class in (("ann", AsyncReadLock), ("bob", AsyncLock), ("cy", AsyncReadLock)):
        start_holder(stage, 9, lock_class, name=name)
        stage.wait(1)

    contenders = list_contenders(
        {key: text or "" for key, text in stage.change_feed.string_values.items()}
    )

    assert contenders == [
        ("job", "ann", 2, "reads"),
        ("job", "bob", 3, "waits"),
        ("job", "cy", 4, "waits"),
        ("old", "eve", None, "holds"),
    ]
