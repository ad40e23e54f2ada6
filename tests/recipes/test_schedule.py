"""A schedule under kills, partitions and wrong clocks, in virtual time."""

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
    token: int
    started_at: float
    ended_at: float = inf
    is_complete: bool = False


class SchedulerProcess:
    """A program whose clock is *clock_offset*. Its job takes *seconds*, and adds itself to *runs*."""

    def __init__(self, stage, runs, *, seconds=0.1, clock_offset=0, raises=False, **options):
        program = self.program = stage.program()
        options = {"every_seconds": 10, "lease_seconds": 2} | options
        self.schedule = AsyncSchedule(program, key="job", **options)

        async def servers_time():
            return stage.now

        async def job(due, token):
            runs.append(run := JobRun(self, due.timestamp(), token, stage.now))
            try:
                await program.sleep(seconds)
                run.is_complete = True
            finally:
                run.ended_at = stage.now
            if raises:
                raise SystemExit("no paper")

        program.time_of_day, program.servers_time = lambda: stage.now + clock_offset, servers_time
        self.schedule.start(job)


def due_times(runs):
    """Return the due time of each run."""
    return [run.due for run in runs]


def stored_record(stage):
    """Return what the schedule has stored."""
    return json.loads(stage.call("GET", "job#last"))


def wait_until(stage, time):
    """Let the time pass up to *time*."""
    stage.wait(time - stage.now)


def test_each_due_time_runs_once_and_promptly(stage):
    """Neither wrong clocks nor the death of the last runner matter."""
    runs = []
    for clock_offset in (0, 0, YEAR_SECONDS, -YEAR_SECONDS):
        SchedulerProcess(stage, runs, clock_offset=clock_offset)

    wait_until(stage, 19.9)
    runs[-1].process.program.die()
    wait_until(stage, 45)

    assert due_times(runs) == [10, 20, 30, 40]
    assert all(0 <= run.started_at - run.due < 1 for run in runs)


def test_missed_times_give_one_run_for_the_latest(stage, caplog):
    """A schedule counts from its first start, even if that falls into an outage."""
    runs = []
    with stage.outage():
        SchedulerProcess(stage, runs)
        wait_until(stage, 42)
    wait_until(stage, 55)

    assert due_times(runs) == [40, 50]
    assert "due times skipped: 3" in caplog.text


@pytest.mark.parametrize("attempts", [1, 3])
def test_the_run_of_a_dead_process_is_repeated(stage, caplog, attempts):
    """After the last attempt, the schedule goes on with the next due time."""
    runs = []
    for _ in range(4):
        SchedulerProcess(stage, runs, seconds=5, every_seconds=20, attempts=attempts)
    for attempt in range(attempts):
        assert stage.cluster.run_until(lambda: len(runs) > attempt, limit_seconds=30)  # noqa: B023
        runs[-1].process.program.die()
    wait_until(stage, 38)
    observer = stage.program()
    last = stage.run(observer, AsyncSchedule(observer, key="job", every_seconds=20).last_run)
    assert last[1:] == (runs[-1].process.program.name, attempts, "died")
    wait_until(stage, 41)

    assert due_times(runs) == [20] * attempts + [40]
    assert caplog.text.count("is given up") == 1


def test_a_job_that_raises_is_recorded_and_not_retried(stage, caplog):
    """The record is a stored format."""
    process = SchedulerProcess(stage, runs := [], raises=True)
    assert stage.run(process.program, process.schedule.last_run) is None

    wait_until(stage, 25)

    assert (due_times(runs), caplog.text.count("SystemExit: no paper")) == ([10, 20], 2)
    assert stored_record(stage) == {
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


def test_stop_waits_only_for_a_job_of_its_own_process(stage):
    """Runs that take longer than their interval do not overlap."""
    first = SchedulerProcess(stage, runs := [], seconds=15)
    wait_until(stage, 11)
    second = SchedulerProcess(stage, runs)
    stopping = stage.start(first.program, first.schedule.stop)
    wait_until(stage, 27)
    stage.run(second.program, second.schedule.stop)

    assert runs[0].ended_at <= stopping.returned_at < stage.now < 28
    assert (due_times(runs), runs[1].started_at > runs[0].ended_at) == ([10, 20], True)


@pytest.mark.parametrize("event", ["outage", "flush", "full"])
def test_a_run_that_has_ended_is_not_repeated(stage, event):
    """That holds even if its end cannot be recorded at once."""
    runs = []
    for _ in range(2):
        SchedulerProcess(stage, runs, seconds=3, every_seconds=30, lease_seconds=10)
    wait_until(stage, 31)

    if event == "outage":
        with stage.outage():
            stage.wait(20)
    elif event == "flush":
        stage.call("FLUSHDB")
    else:
        stage.call("SET", "filler", "x" * 2**21)
        stage.call("MULTIPAXOS", "RULES", "SET", str(stage.cluster.charter.since), "quota_mib", "1")
        stage.wait(20)
        stage.call("DEL", "filler")
    wait_until(stage, 62)

    assert due_times(runs) == [30, 60]


def test_a_record_in_the_future_names_its_remedy(stage, caplog):
    """A process adds its timetable once. Then, as between any two runs, it reads once a minute."""
    stage.call("SET", "job#last", '{"due":9999999000,"name":"a","attempt":1,"outcome":"done"}')
    SchedulerProcess(stage, runs := [])

    with stage.record_commands() as requests:
        stage.wait(119)
    stage.call("DEL", "job#last")
    wait_until(stage, 135)

    assert (requests, due_times(runs)) == (["MGET", "TRANSACTION", "MGET"], [130])
    assert caplog.text.count("delete the key 'job#last'") == 1


@pytest.mark.parametrize("processes", [1, 3])
@pytest.mark.parametrize("seconds, warnings", [(39, 0), (41, 2), (inf, 1)])
def test_a_job_that_holds_up_the_next_run_is_reported_once(
    stage, caplog, processes, seconds, warnings
):
    """That happens 30 seconds after the next run was due."""
    for _ in range(processes):
        SchedulerProcess(stage, [], seconds=seconds, lease_seconds=60)

    wait_until(stage, 49.9)
    assert "still running" not in caplog.text
    wait_until(stage, 100 if warnings else 60)

    assert caplog.text.count("still running") == warnings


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
def test_the_default_lease_is_the_shortest_interval(stage, options, seconds):
    """A session keeps its own lease."""
    program = stage.program()

    assert AsyncSchedule(program, key="job", **options).leases.lease_seconds == seconds
    assert AsyncSchedule(AsyncSession(program), key="job", cron="@daily").leases.lease_seconds == 10


@pytest.mark.parametrize("begin", [101, 114])
def test_a_job_survives_an_outage_of_25_seconds(stage, caplog, begin):
    """The worst moment is just before a renewal."""
    runs = []
    for _ in range(2):
        SchedulerProcess(stage, runs, seconds=90, every_seconds=100, lease_seconds=None)
    wait_until(stage, begin)

    with stage.outage():
        wait_until(stage, begin + 25)
    wait_until(stage, 195)

    assert due_times(runs) == [100]
    assert "is lost" not in caplog.text


def start_minutely_process(stage, runs, seconds):
    """Start a process whose job is due at these *seconds* of each minute."""
    return SchedulerProcess(stage, runs, every_seconds=None, cron=f"{seconds} * * * * *")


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
def test_a_changed_expression_catches_up_only_on_a_missed_run(stage, seconds, starts, expected):
    """Each process but the last lives only for a moment."""
    process = start_minutely_process(stage, runs := [], "10")
    wait_until(stage, 11)
    for start in starts:
        process.program.die()
        wait_until(stage, start)
        process = start_minutely_process(stage, runs, seconds)
        stage.wait(1)
    wait_until(stage, 90)

    assert due_times(runs) == expected


@pytest.mark.parametrize("start, dropped", [(15, []), (40, ["00:00:20"]), (75, ["00:01:10"])])
def test_a_time_that_a_changed_expression_drops_is_logged_once(stage, caplog, start, dropped):
    """It may be a time of the old expression or of the new one."""
    old = start_minutely_process(stage, runs := [], "10")
    wait_until(stage, 11)
    old.program.die()
    wait_until(stage, start)

    for _ in range(3):
        SchedulerProcess(
            stage, runs, every_seconds=None, cron="20 * * * * *" if start < 60 else "@daily"
        )
    stage.wait(2)

    assert due_times(runs) == [10]
    assert re.findall(r"is not run for \S+ ([\d:]+)", caplog.text) == dropped


def test_the_expression_that_outlasts_a_rolling_deployment_is_recorded(stage):
    """Otherwise the schedule would look overdue."""
    old = SchedulerProcess(stage, runs := [])
    wait_until(stage, 15)
    SchedulerProcess(stage, runs, every_seconds=1000)
    wait_until(stage, 35)
    old.program.die()
    wait_until(stage, 80)

    assert (due_times(runs), stored_record(stage)["next_due"]) == ([10, 20, 30], 1_000_000)


@pytest.mark.parametrize("outcome, expected", [("done", [20]), ("running", [10, 20])])
def test_a_record_of_release_0_11_is_caught_up_on(stage, outcome, expected):
    """It does not tell whether the expression has changed."""
    stage.call("SET", "job#last", f'{{"due":10000,"name":"a","attempt":1,"outcome":"{outcome}"}}')
    wait_until(stage, 40)

    start_minutely_process(stage, runs := [], "20")
    stage.wait(2)

    assert due_times(runs) == expected


def test_a_first_run_starts_in_a_store_that_only_has_space_for_locks(stage, monkeypatch):
    """The record gets no expiry."""
    monkeypatch.setattr("multipaxos.runtime.node.quota_reserve.RESERVE_MIB_MIN", 0)
    fill_store(stage, extra_bytes=-1000)
    process = SchedulerProcess(stage, runs := [], raises=True)

    wait_until(stage, 25)

    assert stage.run(process.program, AsyncLock(process.program, key="k").acquire)
    assert (due_times(runs), stored_record(stage)["error"]) == ([10, 20], "SystemExit: no paper")
    assert stage.call("TTL", "job#last") == -1


def test_a_run_is_recorded_without_its_error_if_the_store_is_full(stage, monkeypatch):
    """It is not repeated."""
    monkeypatch.setattr("multipaxos.runtime.node.quota_reserve.RESERVE_MIB_MIN", 0)
    SchedulerProcess(stage, [], seconds=3, raises=True)
    wait_until(stage, 11)
    stage.call("SET", "filler", "x" * 2**21)
    stage.call("MULTIPAXOS", "RULES", "SET", str(stage.cluster.charter.since), "quota_mib", "1")

    wait_until(stage, 15)

    assert (stored_record(stage)["outcome"], "error" in stored_record(stage)) == ("raised", False)


@pytest.mark.slow
def test_schedules_that_are_due_together_waste_few_writes(stage):
    """A run takes four writes, and each of the seven other processes might waste one."""
    runs = []

    async def job(key, _due, _token):
        runs.append(key)

    for _ in range(8):
        program = stage.program()
        for key in map(str, range(50)):
            AsyncSchedule(program, key=key, every_seconds=10).start(partial(job, key))
    wait_until(stage, 9)

    with stage.record_commands() as requests:
        wait_until(stage, 15)

    assert len(runs) == len(set(runs)) == 50
    assert requests.count("TRANSACTION") < 50 * 7


def test_start_checks_only_the_job_s_own_signature(stage):
    """A decorator may supply further arguments, and a built-in may have no signature."""
    needs_three = lambda due, token, database: (due, token, database)  # noqa: E731
    new_schedule = partial(AsyncSchedule, stage.program(), key="job", every_seconds=10)

    new_schedule().start(wraps(needs_three)(lambda *_: None))
    new_schedule().start(max)
    for job in (needs_three, lambda: None):
        with pytest.raises(TypeError, match=r"must take the arguments \(due, token\)"):
            new_schedule().start(job)


def test_a_blocking_job_and_a_lost_lock_both_suggest_to_thread(stage, caplog):
    """With ``async def`` alone, the job would block the renewals."""
    AsyncSchedule(stage.program(), key="plain", every_seconds=8).start(lambda *_: None)
    process = SchedulerProcess(stage, [], seconds=5)
    wait_until(stage, 10.5)
    assert "asyncio.to_thread" in caplog.text

    process.program.paused_until = 14
    wait_until(stage, 15)

    assert re.search(r"'job#running' is lost.*asyncio\.to_thread", caplog.text)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_each_due_time_is_run_or_reported_under_random_faults(stage, caplog, seed):
    """A whole run is repeated only if its process could not tell anybody of its end."""
    rng, runs, faults = Random(seed), [], []

    def start(clock_offset):
        return SchedulerProcess(
            stage, runs, every_seconds=3, seconds=rng.uniform(0, 1.2), clock_offset=clock_offset
        )

    clock_offsets = [0, rng.uniform(-2, 2), rng.choice([YEAR_SECONDS, -YEAR_SECONDS])]
    processes = [*map(start, clock_offsets)]
    stage.wait(0.5)
    while stage.now < 90:
        stage.wait(rng.uniform(0, 2))
        victim, fault = rng.randrange(3), rng.choice(["kill", "kill", "cut", "cut", "outage"])
        faults += [
            (process, stage.now)
            for process in (processes if fault == "outage" else [processes[victim]])
        ]
        if fault == "kill":
            processes[victim].program.die()
            processes[victim] = start(clock_offsets[victim])
        elif fault == "cut":
            processes[victim].program.cut_off_until = stage.now + rng.uniform(0, 5)
        else:
            with stage.outage():
                stage.wait(rng.uniform(0, 6))
    wait_until(stage, 122)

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
    """A process that comes late finds the same times."""
    times = DueTimes(cron, None, "Europe/Berlin")
    due = int(1000 * datetime.fromisoformat(start).timestamp())

    for text in expected:
        due = times.first_after(due)
        assert times.to_datetime(due).strftime("%d %H:%M %z") == text
        assert {times.latest(due + minutes * 60_000) for minutes in range(60)} == {due}


@pytest.mark.parametrize(
    "options, said",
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
def test_bad_arguments_are_refused_at_once(stage, options, said):
    """The error names the cause."""
    with pytest.raises((TypeError, ValueError), match=said):
        AsyncSchedule(stage.program(), key="job", **options)
