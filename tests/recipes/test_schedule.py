"""A schedule under kills, partitions and wrong clocks, in virtual time."""

import re
from collections import Counter
from dataclasses import dataclass
from datetime import datetime
from itertools import pairwise
from math import inf
from random import Random

import pytest

from multipaxos.recipes import AsyncSchedule
from multipaxos.recipes.due_times import DueTimes

YEAR = 365 * 86400


@dataclass
class Run:
    """One call of the job."""

    process: "Process"
    due: float
    token: int
    began: float
    ended: float = inf
    is_whole: bool = False


class Process:
    """A program whose clock is *ahead*. Its job takes *seconds*, and adds itself to *runs*."""

    def __init__(self, stage, runs, *, seconds=0.1, ahead=0, raises=False, **options):
        program = self.program = stage.program()
        options = {"every_seconds": 10, "lease_seconds": 2} | options
        self.schedule = AsyncSchedule(program, key="job", **options)

        async def servers_time():
            return stage.now

        async def job(due, token):
            runs.append(run := Run(self, due.timestamp(), token, stage.now))
            try:
                await program.sleep(seconds)
                run.is_whole = True
            finally:
                run.ended = stage.now
            if raises:
                raise SystemExit("no paper")

        program.time_of_day, program.servers_time = lambda: stage.now + ahead, servers_time
        self.schedule.start(job)


def dues(runs):
    """Return the due time of each run."""
    return [run.due for run in runs]


def wait_until(stage, time):
    """Let the time pass up to *time*."""
    stage.wait(time - stage.now)


def test_each_due_time_runs_once_and_promptly(stage):
    """Neither wrong clocks nor the death of the last runner matter."""
    runs = []
    for ahead in (0, 0, YEAR, -YEAR):
        Process(stage, runs, ahead=ahead)

    wait_until(stage, 19.9)
    runs[-1].process.program.die()
    wait_until(stage, 45)

    assert dues(runs) == [10, 20, 30, 40]
    assert all(0 <= run.began - run.due < 1 for run in runs)


def test_missed_times_give_one_run_for_the_latest(stage, caplog):
    """A schedule counts from its first start, even if that falls into an outage."""
    runs = []
    with stage.outage():
        Process(stage, runs)
        wait_until(stage, 42)
    wait_until(stage, 55)

    assert dues(runs) == [40, 50]
    assert "due times skipped: 3" in caplog.text


@pytest.mark.parametrize("attempts", [1, 3])
def test_the_run_of_a_dead_process_is_repeated(stage, caplog, attempts):
    """After the last attempt, the schedule goes on with the next due time."""
    runs = []
    for _ in range(4):
        Process(stage, runs, seconds=5, every_seconds=20, attempts=attempts)
    for attempt in range(attempts):
        assert stage.cluster.run_until(lambda: len(runs) > attempt, limit_seconds=30)  # noqa: B023
        runs[-1].process.program.die()
    wait_until(stage, 38)
    asker = stage.program()
    last = stage.run(asker, AsyncSchedule(asker, key="job", every_seconds=20).last_run)
    assert last[1:] == (runs[-1].process.program.name, attempts, "died")
    wait_until(stage, 41)

    assert dues(runs) == [20] * attempts + [40]
    assert caplog.text.count("is given up") == 1


def test_a_job_that_raises_has_ended(stage, caplog):
    """The record is a stored format."""
    process = Process(stage, runs := [], raises=True)
    assert stage.run(process.program, process.schedule.last_run) is None

    wait_until(stage, 25)

    assert (dues(runs), caplog.text.count("SystemExit: no paper")) == ([10, 20], 2)
    stored = '{"due":20000,"name":"program-1","attempt":1,"outcome":"raised"}'
    assert stage.call("GET", "job#last") == stored


def test_stop_waits_only_for_a_job_of_its_own_process(stage):
    """Runs that take longer than their interval do not overlap."""
    first = Process(stage, runs := [], seconds=15)
    wait_until(stage, 11)
    second = Process(stage, runs)
    stopping = stage.start(first.program, first.schedule.stop)
    wait_until(stage, 27)
    stage.run(second.program, second.schedule.stop)

    assert runs[0].ended <= stopping.returned_at < stage.now < 28
    assert (dues(runs), runs[1].began > runs[0].ended) == ([10, 20], True)


@pytest.mark.parametrize("event", ["outage", "flush", "full"])
def test_a_run_that_has_ended_is_not_repeated(stage, event):
    """That holds even if its end cannot be recorded at once."""
    runs = []
    for _ in range(2):
        Process(stage, runs, seconds=3, every_seconds=30, lease_seconds=10)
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

    assert dues(runs) == [30, 60]


def test_a_record_in_the_future_names_its_remedy(stage, caplog):
    """Meanwhile, as between any two runs, a process sends one request a minute."""
    stage.call("SET", "job#last", '{"due":9999999000,"name":"a","attempt":1,"outcome":"done"}')
    Process(stage, runs := [])

    with stage.counting() as requests:
        stage.wait(119)
    stage.call("DEL", "job#last")
    wait_until(stage, 135)

    assert (len(requests), dues(runs)) == (2, [130])
    assert caplog.text.count("delete the key 'job#last'") == 1


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_each_due_time_is_run_or_reported_under_random_faults(stage, caplog, seed):
    """A whole run is repeated only if its process could not tell anybody of its end."""
    rng, runs, hurt = Random(seed), [], []

    def start(ahead):
        return Process(stage, runs, every_seconds=3, seconds=rng.uniform(0, 1.2), ahead=ahead)

    clocks = [0, rng.uniform(-2, 2), rng.choice([YEAR, -YEAR])]
    processes = [*map(start, clocks)]
    stage.wait(0.5)
    while stage.now < 90:
        stage.wait(rng.uniform(0, 2))
        victim, fault = rng.randrange(3), rng.choice(["kill", "kill", "cut", "cut", "outage"])
        hurt += [
            (it, stage.now) for it in (processes if fault == "outage" else [processes[victim]])
        ]
        if fault == "kill":
            processes[victim].program.die()
            processes[victim] = start(clocks[victim])
        elif fault == "cut":
            processes[victim].program.cut_off_until = stage.now + rng.uniform(0, 5)
        else:
            with stage.outage():
                stage.wait(rng.uniform(0, 6))
    wait_until(stage, 122)

    for run, later in pairwise(runs):
        assert (run.ended <= later.began, run.token < later.token) == (True, True)
        assert run.due <= later.due <= later.began
        if run.due == later.due and run.is_whole:
            assert any(it is run.process and run.began <= at <= later.began for it, at in hurt)
    assert max(Counter(dues(runs)).values()) <= 3
    given_up = map(datetime.fromisoformat, re.findall(r"for (.*) is given up", caplog.text))
    begun = {*dues(runs), *map(datetime.timestamp, given_up)}
    assert len(begun) + sum(map(int, re.findall(r"skipped: (\d+)", caplog.text))) >= 120 / 3
    assert dues(runs)[-3:] == [114, 117, 120]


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
        assert times.moment(due).strftime("%d %H:%M %z") == text
        assert {times.latest(due + minutes * 60_000) for minutes in range(60)} == {due}


@pytest.mark.parametrize(
    "options, said",
    [
        ({}, "either cron or every_seconds"),
        ({"cron": "61 * * * *"}, "bad minute"),
        ({"cron": "0 0 30 2 *"}, "bad day-of-month"),
        ({"cron": "* * * * *", "zone": "Berlin"}, "no time zone"),
        ({"cron": "0 0 2 * * *", "zone": "Europe/Berlin"}, "leave out the seconds"),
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
