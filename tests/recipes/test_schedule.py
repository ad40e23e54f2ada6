"""Tests of ``AsyncSchedule``, a distributed cron, under crashes, partitions and wrong clocks."""

import json
import re
from collections import Counter
from dataclasses import dataclass
from datetime import datetime
from functools import partial, wraps
from itertools import pairwise
from math import inf
from random import Random

import pytest
from tests.recipes.test_limits import fill_store

from multipaxos.recipes import AsyncLock, AsyncSchedule, AsyncSession
from multipaxos.recipes.scheduling.due_times import DueTimes

YEAR_SECONDS = 365 * 86400


@dataclass
class JobRun:
    """One call of the job."""

    process: "SchedulerProcess"
    due: float
    token: int  # The fencing token of the schedule's lock.
    started_at: float
    ended_at: float = inf
    is_complete: bool = False


class SchedulerProcess:
    """A program that runs the schedule. Its job takes *seconds*, and is recorded in *runs*."""

    def __init__(self, simulation, runs, *, seconds=0.1, clock_offset=0, raises=False, **options):
        program = self.program = simulation.program()
        options = {"every_seconds": 10, "lease_seconds": 2} | options
        self.schedule = AsyncSchedule(program, key="job", **options)

        async def servers_time():
            return simulation.now

        async def job(due, token):
            run = JobRun(self, due.timestamp(), token, simulation.now)
            runs.append(run)
            try:
                await program.sleep(seconds)
                run.is_complete = True
            finally:
                run.ended_at = simulation.now
            if raises:
                raise SystemExit("no paper")

        program.time_of_day = lambda: simulation.now + clock_offset
        program.servers_time = servers_time
        self.schedule.start(job)


def due_times(runs):
    return [run.due for run in runs]


def stored_record(simulation):
    """Return what the schedule has stored."""
    return json.loads(simulation.call("GET", "job#last"))


def wait_until(simulation, time):
    simulation.wait(time - simulation.now)


def test_each_due_time_runs_once_and_promptly(simulation):
    runs = []
    for clock_offset in (0, 0, YEAR_SECONDS, -YEAR_SECONDS):
        SchedulerProcess(simulation, runs, clock_offset=clock_offset)

    wait_until(simulation, 19.9)
    runs[-1].process.program.die()
    wait_until(simulation, 45)

    assert due_times(runs) == [10, 20, 30, 40]
    assert all(0 <= run.started_at - run.due < 1 for run in runs)


def test_missed_times_give_one_run_for_the_latest(simulation, caplog):
    """A schedule counts from its first start, even if that falls into an outage."""
    runs = []
    with simulation.outage():
        SchedulerProcess(simulation, runs)
        wait_until(simulation, 42)
    wait_until(simulation, 55)

    assert due_times(runs) == [40, 50]
    assert "due times skipped: 3" in caplog.text


@pytest.mark.parametrize("attempts", [1, 3])
def test_the_run_of_a_dead_process_is_repeated(simulation, caplog, attempts):
    runs = []
    for _ in range(4):
        SchedulerProcess(simulation, runs, seconds=5, every_seconds=20, attempts=attempts)
    for attempt in range(attempts):
        assert simulation.cluster.run_until(lambda: len(runs) > attempt, limit_seconds=30)  # noqa: B023
        runs[-1].process.program.die()
    wait_until(simulation, 38)
    observer = simulation.program()
    last = simulation.run(observer, AsyncSchedule(observer, key="job", every_seconds=20).last_run)
    assert last[1:] == (runs[-1].process.program.name, attempts, "died")
    wait_until(simulation, 41)

    assert due_times(runs) == [20] * attempts + [40]
    assert caplog.text.count("is given up") == 1


def test_a_job_that_raises_is_recorded_and_not_retried(simulation, caplog):
    """The record is compared in full, because it is a persistent format."""
    runs = []
    process = SchedulerProcess(simulation, runs, raises=True)
    assert simulation.run(process.program, process.schedule.last_run) is None

    wait_until(simulation, 25)

    assert (due_times(runs), caplog.text.count("SystemExit: no paper")) == ([10, 20], 2)
    assert stored_record(simulation) == {
        "due": 20000,
        "name": "program-1",
        "attempt": 1,
        "outcome": "raised",
        "timetable": {"zone": "UTC", "every_seconds": 10},
        "next_due": 30000,
        "began": pytest.approx(20000, abs=50),
        "ended": pytest.approx(20100, abs=50),
        "error": "SystemExit: no paper",
    }


def test_stop_waits_only_for_a_job_of_its_own_process(simulation):
    runs = []
    first = SchedulerProcess(simulation, runs, seconds=15)
    wait_until(simulation, 11)
    second = SchedulerProcess(simulation, runs)
    stopping = simulation.start(first.program, first.schedule.stop)
    wait_until(simulation, 27)
    simulation.run(second.program, second.schedule.stop)

    assert runs[0].ended_at <= stopping.returned_at < simulation.now < 28
    assert (due_times(runs), runs[1].started_at > runs[0].ended_at) == ([10, 20], True)


@pytest.mark.parametrize("event", ["outage", "flush", "full"])
def test_a_run_that_has_ended_is_not_repeated(simulation, event):
    runs = []
    for _ in range(2):
        SchedulerProcess(simulation, runs, seconds=3, every_seconds=30, lease_seconds=10)
    wait_until(simulation, 31)

    if event == "outage":
        with simulation.outage():
            simulation.wait(20)
    elif event == "flush":
        simulation.call("FLUSHDB")
    else:
        simulation.call("SET", "filler", "x" * 2**21)
        simulation.call(
            "MULTIPAXOS", "RULES", "SET", str(simulation.cluster.charter.since), "quota_mib", "1"
        )
        simulation.wait(20)
        simulation.call("DEL", "filler")
    wait_until(simulation, 62)

    assert due_times(runs) == [30, 60]


def test_a_record_in_the_future_names_its_remedy(simulation, caplog):
    """A process stores its cron expression or interval once, then polls the record each minute."""
    simulation.call("SET", "job#last", '{"due":9999999000,"name":"a","attempt":1,"outcome":"done"}')
    runs = []
    SchedulerProcess(simulation, runs)

    with simulation.record_commands() as requests:
        simulation.wait(119)
    simulation.call("DEL", "job#last")
    wait_until(simulation, 135)

    # TRANSACTION is our conditional write, like etcd's Txn.
    assert (requests, due_times(runs)) == (["MGET", "TRANSACTION", "MGET"], [130])
    assert caplog.text.count("delete the key 'job#last'") == 1


@pytest.mark.parametrize("processes", [1, 3])
@pytest.mark.parametrize("seconds, warnings", [(39, 0), (41, 2), (inf, 1)])
def test_a_job_that_holds_up_the_next_run_is_reported_once(
    simulation, caplog, processes, seconds, warnings
):
    """The warning is logged 30 seconds after the next run was due."""
    for _ in range(processes):
        SchedulerProcess(simulation, [], seconds=seconds, lease_seconds=60)

    wait_until(simulation, 49.9)
    assert "still running" not in caplog.text
    wait_until(simulation, 100 if warnings else 60)

    assert caplog.text.count("still running") == warnings
    assert caplog.text.count("give the job's network calls a timeout") == warnings


@pytest.mark.parametrize(
    "options, seconds",
    [
        ({"every_seconds": 1}, 10),
        ({"every_seconds": 25, "lease_seconds": None}, 25),
        ({"every_seconds": 3600}, 60),
        ({"cron": "@daily"}, 60),
        ({"cron": "@daily", "lease_seconds": 3}, 3),
        ({"cron": "0,45 * * * * *"}, 15),
        ({"cron": "0,45 0 * * * *"}, 45),
    ],
)
def test_the_default_lease_is_the_shortest_interval(simulation, options, seconds):
    program = simulation.program()

    assert AsyncSchedule(program, key="job", **options).leases.lease_seconds == seconds
    # A schedule on a session, which renews several locks together, uses the session's lease.
    assert AsyncSchedule(AsyncSession(program), key="job", cron="@daily").leases.lease_seconds == 10


@pytest.mark.parametrize("begin", [101, 114])
def test_a_job_survives_an_outage_of_25_seconds(simulation, caplog, begin):
    """The worst moment is just before a renewal."""
    runs = []
    for _ in range(2):
        SchedulerProcess(simulation, runs, seconds=90, every_seconds=100, lease_seconds=None)
    wait_until(simulation, begin)

    with simulation.outage():
        wait_until(simulation, begin + 25)
    wait_until(simulation, 195)

    assert due_times(runs) == [100]
    assert "is lost" not in caplog.text


def start_minutely_process(simulation, runs, seconds):
    """Start a process whose job is due at these *seconds* of each minute."""
    return SchedulerProcess(simulation, runs, every_seconds=None, cron=f"{seconds} * * * * *")


@pytest.mark.parametrize(
    "seconds, starts, expected",
    [
        pytest.param("20", [40], [10, 80], id="nothing was missed"),
        pytest.param("20,50", [40], [10, 50, 80], id="the new time comes first"),
        pytest.param("20", [40, 75], [10, 80], id="a restart after the old time"),
        pytest.param("20", [85], [10, 80], id="the old time was missed"),
        pytest.param("20,50", [40, 55], [10, 50, 80], id="the new time was missed"),
    ],
)
def test_a_changed_expression_catches_up_only_on_a_missed_run(
    simulation, seconds, starts, expected
):
    runs = []
    process = start_minutely_process(simulation, runs, "10")
    wait_until(simulation, 11)
    for start in starts:
        process.program.die()
        wait_until(simulation, start)
        process = start_minutely_process(simulation, runs, seconds)
        simulation.wait(1)
    wait_until(simulation, 90)

    assert due_times(runs) == expected


@pytest.mark.parametrize("start, dropped", [(15, []), (40, ["00:00:20"]), (75, ["00:01:10"])])
def test_a_time_that_a_changed_expression_drops_is_logged_once(simulation, caplog, start, dropped):
    runs = []
    old = start_minutely_process(simulation, runs, "10")
    wait_until(simulation, 11)
    old.program.die()
    wait_until(simulation, start)

    cron = "20 * * * * *" if start < 60 else "@daily"
    for _ in range(3):
        SchedulerProcess(simulation, runs, every_seconds=None, cron=cron)
    simulation.wait(2)

    assert due_times(runs) == [10]
    assert re.findall(r"is not run for \S+ ([\d:]+)", caplog.text) == dropped


def test_the_expression_that_outlasts_a_rolling_deployment_is_recorded(simulation):
    """Otherwise the schedule would look overdue."""
    runs = []
    old = SchedulerProcess(simulation, runs)
    wait_until(simulation, 15)
    SchedulerProcess(simulation, runs, every_seconds=1000)
    wait_until(simulation, 35)
    old.program.die()
    wait_until(simulation, 80)

    assert (due_times(runs), stored_record(simulation)["next_due"]) == ([10, 20, 30], 1_000_000)


@pytest.mark.parametrize("outcome, expected", [("done", [20]), ("running", [10, 20])])
def test_a_record_of_release_0_11_is_caught_up_on(simulation, outcome, expected):
    """Such a record does not show whether the cron expression has changed."""
    simulation.call(
        "SET", "job#last", f'{{"due":10000,"name":"a","attempt":1,"outcome":"{outcome}"}}'
    )
    wait_until(simulation, 40)

    runs = []
    start_minutely_process(simulation, runs, "20")
    simulation.wait(2)

    assert due_times(runs) == expected


def test_a_first_run_starts_in_a_store_that_only_has_space_for_locks(simulation, monkeypatch):
    # Shrink the reserve: the space by which locks may exceed the storage quota.
    monkeypatch.setattr("multipaxos.runtime.node.requests.quota_reserve.RESERVE_MIB_MIN", 0)
    fill_store(simulation, extra_bytes=-1000)
    runs = []
    process = SchedulerProcess(simulation, runs, raises=True)

    wait_until(simulation, 25)

    assert simulation.run(process.program, AsyncLock(process.program, key="k").acquire)
    assert (due_times(runs), stored_record(simulation)["error"]) == (
        [10, 20],
        "SystemExit: no paper",
    )
    assert simulation.call("TTL", "job#last") == -1


def test_a_run_is_recorded_without_its_error_if_the_store_is_full(simulation, monkeypatch):
    monkeypatch.setattr("multipaxos.runtime.node.requests.quota_reserve.RESERVE_MIB_MIN", 0)
    SchedulerProcess(simulation, [], seconds=3, raises=True)
    wait_until(simulation, 11)
    simulation.call("SET", "filler", "x" * 2**21)
    simulation.call(
        "MULTIPAXOS", "RULES", "SET", str(simulation.cluster.charter.since), "quota_mib", "1"
    )

    wait_until(simulation, 15)

    assert (stored_record(simulation)["outcome"], "error" in stored_record(simulation)) == (
        "raised",
        False,
    )


@pytest.mark.slow
def test_schedules_that_are_due_together_waste_few_writes(simulation):
    """A run takes four writes, and each of the seven other processes might waste one."""
    runs = []

    async def job(key, _due, _token):
        runs.append(key)

    for _ in range(8):
        program = simulation.program()
        for key in map(str, range(50)):
            AsyncSchedule(program, key=key, every_seconds=10).start(partial(job, key))
    wait_until(simulation, 9)

    with simulation.record_commands() as requests:
        wait_until(simulation, 15)

    assert len(runs) == len(set(runs)) == 50
    assert requests.count("TRANSACTION") < 50 * 7


def test_start_checks_only_the_job_s_own_signature(simulation):
    """A decorator may supply further arguments, and a built-in may have no signature."""
    needs_three = lambda due, token, database: (due, token, database)  # noqa: E731
    new_schedule = partial(AsyncSchedule, simulation.program(), key="job", every_seconds=10)

    new_schedule().start(wraps(needs_three)(lambda *_: None))
    new_schedule().start(max)
    for job in (needs_three, lambda: None):
        with pytest.raises(TypeError, match=r"must take the arguments \(due, token\)"):
            new_schedule().start(job)


def test_a_process_does_not_repeat_a_run_that_it_is_still_running(simulation):
    """Two event loops of one process have the schedule, and the job blocks one of them."""
    blocked, other = simulation.program(), simulation.program()
    other.time_of_day = lambda: simulation.now - 1  # So it does not win the first attempt.
    events = []

    async def job(_due, _token):
        events.append("begin")
        blocked.paused_until = simulation.now + 6
        await blocked.sleep(6)
        events.append("end")

    for program in (blocked, other):
        program.name = "one process"
        AsyncSchedule(program, key="job", every_seconds=100, lease_seconds=2).start(job)
    wait_until(simulation, 130)

    assert events == ["begin", "end"]
    assert stored_record(simulation)["outcome"] == "done"


def test_a_lock_that_is_lost_during_a_job_suggests_to_thread(simulation, caplog):
    """The job may have blocked the renewals."""
    process = SchedulerProcess(simulation, [], seconds=5)
    wait_until(simulation, 10.5)

    process.program.paused_until = 14
    wait_until(simulation, 15)

    assert re.search(r"'job#running' is lost.*asyncio\.to_thread", caplog.text)


@pytest.mark.sampled(every=3)
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_each_due_time_is_run_or_reported_under_random_faults(simulation, caplog, seed):
    """A completed run may be repeated only if its process could not record the completion."""
    rng = Random(seed)
    runs = []
    faults = []

    def start(clock_offset):
        return SchedulerProcess(
            simulation,
            runs,
            every_seconds=3,
            seconds=rng.uniform(0, 1.2),
            clock_offset=clock_offset,
        )

    clock_offsets = [0, rng.uniform(-2, 2), rng.choice([YEAR_SECONDS, -YEAR_SECONDS])]
    processes = [*map(start, clock_offsets)]
    simulation.wait(0.5)
    while simulation.now < 90:
        simulation.wait(rng.uniform(0, 2))
        victim = rng.randrange(3)
        fault = rng.choice(["kill", "kill", "cut", "cut", "outage"])
        affected = processes if fault == "outage" else [processes[victim]]
        faults += [(process, simulation.now) for process in affected]
        if fault == "kill":
            processes[victim].program.die()
            processes[victim] = start(clock_offsets[victim])
        elif fault == "cut":
            processes[victim].program.cut_off_until = simulation.now + rng.uniform(0, 5)
        else:
            with simulation.outage():
                simulation.wait(rng.uniform(0, 6))
    wait_until(simulation, 122)

    for run, later in pairwise(runs):
        assert (run.ended_at <= later.started_at, run.token < later.token) == (True, True)
        assert run.due <= later.due <= later.started_at
        if run.due == later.due and run.is_complete:
            assert any(
                process is run.process and run.started_at <= fault_time <= later.started_at
                for process, fault_time in faults
            )
    assert max(Counter(due_times(runs)).values()) <= 3
    given_up = map(datetime.fromisoformat, re.findall(r"for (.*) is given up", caplog.text))
    begun = {*due_times(runs), *map(datetime.timestamp, given_up)}
    assert len(begun) + sum(map(int, re.findall(r"skipped: (\d+)", caplog.text))) >= 120 / 3
    assert due_times(runs)[-3:] == [114, 117, 120]


# ---------------------------------------------------------------------------------------- the times


@pytest.mark.parametrize(
    "cron, start, expected",
    [
        ("30 2 * * *", "2027-03-27T12:00Z", ["28 03:00 +0200", "29 02:30 +0200"]),
        ("30 2 * * *", "2027-10-30T12:00Z", ["31 02:30 +0200", "01 02:30 +0100"]),
        ("30 2 * * *", "2027-10-31T01:10Z", ["01 02:30 +0100"]),
        ("30 * * * *", "2027-10-31T00:00Z", ["31 02:30 +0200", "31 02:30 +0100", "31 03:30 +0100"]),
    ],
)
def test_summer_time_neither_doubles_nor_drops_a_run(cron, start, expected):
    times = DueTimes(cron, None, "Europe/Berlin")
    due = int(1000 * datetime.fromisoformat(start).timestamp())

    for text in expected:
        due = times.first_after(due)
        assert times.to_datetime(due).strftime("%d %H:%M %z") == text
        assert {times.latest(due + minutes * 60_000) for minutes in range(60)} == {due}


@pytest.mark.parametrize(
    "options, message",
    [
        ({}, "either cron or every_seconds"),
        ({"cron": "61 * * * *"}, "bad minute"),
        ({"cron": "0 0 30 2 *"}, "bad day-of-month"),
        ({"cron": "* * * * *", "zone": "Berlin"}, "no time zone"),
        ({"cron": "0 0 2 * * *", "zone": "Europe/Berlin"}, "leave out the seconds"),
        ({"cron": "0 0 2 * * *", "zone": "UTC"}, r"as in '0 2 \* \* \*'"),
        ({"cron": "@reboot"}, "one of @yearly"),
        ({"cron": "@every 5m"}, "every_seconds=300"),
        ({"cron": "0 0 12 ? * 2"}, r"write \* for \?"),
        ({"cron": "CRON_TZ=Asia/Tokyo @daily"}, "write cron='@daily', zone='Asia/Tokyo'"),
        ({"cron": "0 9 * * Monday"}, "MON-FRI"),
        ({"cron": "0 22-5 * * *"}, "22-23,0-5"),
        ({"cron": "30 2 * * * backup.sh", "zone": "UTC"}, "without a year or a command"),
        ({"cron": "@daily", "zone": 2}, "a name like"),
        ({"every_seconds": 0}, "0.001 or more"),
        ({"every_seconds": "60"}, "must be a number"),
        ({"every_seconds": 86400, "zone": "Europe/Berlin"}, "zone needs cron"),
        ({"every_seconds": 1, "attempts": 0}, "attempts must be"),
    ],
)
def test_bad_arguments_are_refused_at_once(simulation, options, message):
    with pytest.raises((TypeError, ValueError), match=message):
        AsyncSchedule(simulation.program(), key="job", **options)
