"""
Tests of ``Lock.run_once``, which runs a job on one host, and at most once per period.

A job must never be skipped silently.
"""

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


def start_job(simulation: RecipeSimulation, seconds: float = 0, **options: Any) -> BackgroundCall:
    """Start a program that calls ``run_once`` with a job that takes *seconds*."""
    program = simulation.program()
    lock = AsyncLock(program, key="job", lease_seconds=4)
    return simulation.start(
        program, partial(lock.run_once, lambda _: program.sleep(seconds), **options)
    )


def test_a_long_job_keeps_others_out_through_a_failover(simulation: RecipeSimulation) -> None:
    first = start_job(simulation, 15)
    simulation.wait(1)
    simulation.cluster.crash("A")
    simulation.wait(12)

    assert simulation.wait_for_result(start_job(simulation)) is False
    assert simulation.wait_for_result(first) is True
    assert simulation.wait_for_result(start_job(simulation)) is True


@pytest.mark.parametrize("uid", "ABC")
def test_one_of_three_hosts_runs_the_job_although_a_server_has_just_died(
    simulation: RecipeSimulation, uid: str
) -> None:
    """In one of the three cases, the server that dies is the master."""
    simulation.cluster.crash(uid)

    hosts = [start_job(simulation, 3, timeout_seconds=0) for _ in range(3)]

    assert sorted(map(simulation.wait_for_result, hosts)) == [False, False, True]


@pytest.mark.parametrize("recipe_type", [AsyncReadLock, partial(AsyncSemaphore, permits=5)])
def test_racing_non_blocking_acquires_all_succeed_if_there_is_capacity(
    simulation: RecipeSimulation, recipe_type: Callable[..., Any]
) -> None:
    recipes = [recipe_type(simulation.program(), key="k") for _ in range(5)]

    calls = [
        simulation.start(recipe.store, partial(recipe.acquire, timeout_seconds=0))
        for recipe in recipes
    ]

    assert list(map(simulation.wait_for_result, calls)) == [True] * 5


def test_a_short_job_runs_once_in_its_period(simulation: RecipeSimulation) -> None:
    assert simulation.wait_for_result(start_job(simulation, period_seconds=5))
    simulation.call("FLUSHDB")
    simulation.wait(1)
    assert not simulation.wait_for_result(start_job(simulation, period_seconds=5))
    simulation.wait(2)

    assert simulation.wait_for_result(start_job(simulation, period_seconds=5))

    keys = simulation.call("KEYS", "*")
    assert keys == ("job#period/0", "job#period/5")
    assert all(0 < simulation.call("TTL", key) <= 5 + 2 * LATE_SECONDS_MAX for key in keys)


def test_a_period_skipped_for_a_running_job_is_logged_and_can_still_run(
    simulation: RecipeSimulation, caplog: pytest.LogCaptureFixture
) -> None:
    start_job(simulation, 4, period_seconds=5)
    simulation.wait(3.2)

    assert simulation.wait_for_result(start_job(simulation, period_seconds=5)) is False

    assert "the job 'job' is skipped" in caplog.text
    simulation.wait(2)
    assert simulation.wait_for_result(start_job(simulation, period_seconds=5))


def partition_at_period_state(simulation: RecipeSimulation, state: str) -> None:
    """Cut off the newest program as soon as a period gets this *state*."""
    program = simulation.programs[-1]

    def partition() -> None:
        if f'"{state}"' in str(simulation.change_feed.string_values.get("job#period/0")):
            program.cut_off_until = simulation.now + 100

    simulation.change_feed.listeners[partition] = None


def test_period_and_lock_are_taken_in_one_write(simulation: RecipeSimulation) -> None:
    start_holder(simulation, 2, AsyncLock)
    simulation.wait(0.5)

    assert simulation.wait_for_result(
        start_job(simulation, period_seconds=60, timeout_seconds=None)
    )

    reservation = next(
        change for change in simulation.change_feed.changes if change.key == "job#period/0"
    )
    assert any(
        c.key == "job" and c.value and c.link == reservation.link
        for c in simulation.change_feed.changes
    )


def test_a_host_killed_while_waiting_does_not_consume_the_period(
    simulation: RecipeSimulation,
) -> None:
    start_holder(simulation, 2, AsyncLock)
    simulation.wait(0.5)
    start_job(simulation, period_seconds=60, timeout_seconds=None)
    simulation.wait(1)

    simulation.programs[-1].die()

    assert simulation.wait_for_result(
        start_job(simulation, period_seconds=60, timeout_seconds=None)
    )


def test_a_retry_runs_the_job_although_the_failed_attempt_reserved_the_period(
    simulation: RecipeSimulation,
) -> None:
    """The reply to the reservation is lost, and the retry follows at once."""
    first = start_job(simulation, period_seconds=60)
    partition_at_period_state(simulation, "taken")
    with pytest.raises(ClientError):
        simulation.wait_for_result(first)

    assert simulation.wait_for_result(start_job(simulation, period_seconds=60))


def test_a_period_consumed_without_running_its_job_is_logged(
    simulation: RecipeSimulation, caplog: pytest.LogCaptureFixture
) -> None:
    """The reply to the last write before the job is lost, so others cannot know whether it ran."""
    first = start_job(simulation, period_seconds=60)
    partition_at_period_state(simulation, "begun")
    with pytest.raises(ClientError):
        simulation.wait_for_result(first)
    assert "has not begun, but its period may be used up" in caplog.text
    simulation.wait(5)

    assert simulation.wait_for_result(start_job(simulation, period_seconds=60)) is False

    assert "may not have run: program-1 reserved the period" in caplog.text


@pytest.mark.parametrize("timeout_seconds", [0, 30, None])
def test_hosts_that_lose_the_race_for_a_period_return_at_once_without_logging(
    simulation: RecipeSimulation, timeout_seconds: float | None, caplog: pytest.LogCaptureFixture
) -> None:
    hosts = [
        start_job(simulation, 9, period_seconds=60, timeout_seconds=timeout_seconds)
        for _ in range(4)
    ]
    simulation.wait(1)

    assert [call.result for call in hosts].count(False) == 3
    assert sorted(map(simulation.wait_for_result, hosts)) == [False, False, False, True]
    assert simulation.wait_for_result(start_job(simulation, period_seconds=60)) is False
    assert not caplog.records
    assert simulation.call("KEYS", "*") == ("job#period/0",)


def test_a_host_may_wait_for_longer_than_its_period(
    simulation: RecipeSimulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("multipaxos.recipes.locking.once_per_period.LATE_SECONDS_MAX", 6)
    start_holder(simulation, 15, AsyncLock)
    simulation.wait(0.5)

    assert simulation.wait_for_result(start_job(simulation, period_seconds=5, timeout_seconds=None))

    assert simulation.call("KEYS", "*") == ("job#period/0",)


def test_a_period_is_shared_with_release_0_4(simulation: RecipeSimulation) -> None:
    """Release 0.4 reserves a period with this SET command, before it acquires the lock."""
    # The holder's name, the time of the acquisition, and its id.
    text = '{"holder": "old", "since": "2", "hold": "5f"}'
    assert simulation.wait_for_result(start_job(simulation, period_seconds=5))
    assert simulation.call("SET", "job#period/0", text, "NX", "GET", "PX", "240000") is not None
    assert simulation.call("SET", "job#period/5", text, "NX", "GET", "PX", "240000") is None
    simulation.wait(3)

    assert simulation.wait_for_result(start_job(simulation, period_seconds=5)) is False


@pytest.mark.parametrize(
    "zone", ["Europe/London", "America/Havana", "America/Santiago", "Australia/Lord_Howe"]
)
def test_each_local_day_is_one_period(zone: str) -> None:
    """The zones include clock changes at midnight and by half an hour."""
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
    for timestamp in range(1_792_882_800, 1_792_882_800 + 5 * 3600, 3600):
        assert period_bounds(timestamp + 60, 3600, "Europe/Berlin") == (timestamp, timestamp + 3600)


def test_a_job_takes_its_period_in_its_zone(simulation: RecipeSimulation) -> None:
    """Tokyo's day began nine hours before that of UTC."""
    assert simulation.wait_for_result(
        start_job(simulation, period_seconds=86_400, period_zone="Asia/Tokyo")
    )

    assert simulation.call("KEYS", "*") == ("job#period/-32400",)


def test_hosts_in_different_zones_run_the_job_one_after_the_other(
    simulation: RecipeSimulation,
) -> None:
    daily = partial(start_job, simulation, 2, period_seconds=86_400, timeout_seconds=None)
    started_at = simulation.now

    calls = [daily(period_zone=zone) for zone in ("Asia/Tokyo", "Europe/Berlin")]

    assert list(map(simulation.wait_for_result, calls)) == [True, True]
    assert simulation.now - started_at > 4


def test_a_job_that_lost_its_lock_raises(simulation: RecipeSimulation) -> None:
    call = start_job(simulation, 6)
    simulation.wait(0.5)
    simulation.programs[-1].cut_off_until = simulation.now + 5

    with pytest.raises(LockLostError):
        simulation.wait_for_result(call)


@pytest.mark.parametrize("options", [{}, {"timeout_seconds": 1}, {"period_seconds": 60}])
def test_without_a_majority_a_job_raises(
    simulation: RecipeSimulation, options: dict[str, float]
) -> None:
    """Returning False would mean that another host runs the job."""
    with simulation.outage(), pytest.raises(ClientError):
        simulation.wait_for_result(start_job(simulation, **options))


@pytest.mark.parametrize("get_wait_method", WAITING_METHODS)
def test_without_a_majority_no_wait_returns_false(
    simulation: RecipeSimulation,
    get_wait_method: Callable[[Any], Any],
    caplog: pytest.LogCaptureFixture,
) -> None:
    program = simulation.program()
    wait = get_wait_method(program)

    with simulation.outage():
        assert simulation.run(program, partial(wait, timeout_seconds=0.5)) is None
        assert "has ended without an answer" in caplog.text
        with pytest.raises(ClientError):
            simulation.run(program, partial(wait, timeout_seconds=0))


@pytest.mark.parametrize("get_wait_method", WAITING_METHODS[:4])
def test_an_expired_lease_is_logged(
    simulation: RecipeSimulation,
    get_wait_method: Callable[[Any], Any],
    caplog: pytest.LogCaptureFixture,
) -> None:
    program = simulation.program()
    simulation.run(program, get_wait_method(AsyncSession(program, lease_seconds=1)))

    program.cut_off_until = simulation.now + 2
    simulation.wait(1.1)

    (record,) = caplog.records
    assert (record.levelno, "is lost" in record.message) == (logging.WARNING, True)


def test_holders_and_waiters_are_listed_from_the_keys(simulation: RecipeSimulation) -> None:
    simulation.call("MSET", "free", LockRecord(token=1).serialized, "other", "text")
    for name, lock_class in (("ann", AsyncReadLock), ("bob", AsyncLock), ("cy", AsyncReadLock)):
        start_holder(simulation, 9, lock_class, name=name)
        simulation.wait(1)

    contenders = list_contenders(
        {key: text or "" for key, text in simulation.change_feed.string_values.items()}
    )

    assert contenders == [
        ("job", "ann", 2, "reads"),
        ("job", "bob", 3, "waits"),
        ("job", "cy", 4, "waits"),
    ]
