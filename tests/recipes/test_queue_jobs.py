"""Tests of the worker that ``Queue.start`` runs."""

from datetime import timedelta
from functools import partial
from itertools import pairwise
from math import inf

import pytest
from tests.recipes.test_limits import fill_store
from tests.recipes.test_queue import Mail, drain, new_queue, put, take

from multipaxos.chain.links import Refused, Unknown
from multipaxos.client import ClosedError, CommandError
from multipaxos.recipes import AsyncQueue, GiveUp, Retry
from multipaxos.recipes.hosting.registry import REGISTRY
from multipaxos.recipes.queueing.records import Record


class Worker:
    """A program whose job notes each item, and then does what the item's text says."""

    def __init__(self, simulation, concurrency=1, **options):
        self.simulation = simulation
        self.queue = new_queue(simulation, **options)
        self.program = self.queue.store
        self.began = []
        self.ended = []
        self.times = []
        self.queue.start(self.job, concurrency)

    async def job(self, item):
        self.began.append((item.text, item.attempt))
        self.times.append(self.simulation.now)
        action, _, argument = item.text.partition(" ")
        if action == "sleep":
            await self.program.sleep(float(argument.partition(" ")[0]))
        elif action == "raise" and item.attempt <= int(argument):
            raise ValueError("no such address\nsecond line")
        elif action == "kill":
            self.program.time.call_later(0.1, self.program.die)
            await self.program.sleep(inf)
        self.ended.append(item.text)

    def stop(self):
        self.simulation.run(self.program, self.queue.stop)


@pytest.fixture
def producer(simulation):
    return new_queue(simulation)


def errors_of_failed_items(simulation):
    numbers = simulation.call("ZRANGE", "q/#spent", "0", "-1")
    return [Record.parse(simulation.call("GET", f"q/#record/{n}")).error for n in numbers]


def keys_of_items(simulation):
    """Return all keys but those with which idle workers are woken."""
    return [key for key in simulation.call("KEYS", "*") if key[:7] not in ("q/#seat", "q/#wake")]


def status(simulation, queue, *number, **options):
    return simulation.run(queue.store, partial(queue.status, *number, **options))


def test_each_job_runs_once_in_order_and_leaves_no_keys(simulation, producer):
    put(simulation, producer, *"abc")
    worker = Worker(simulation)
    simulation.wait(0.3)
    put(simulation, producer, "d")

    simulation.wait(1.5)

    worker.stop()

    assert worker.ended == [*"abcd"]
    assert simulation.call("KEYS", "*") == ()


@pytest.mark.parametrize("concurrency", [1, 16])
def test_a_backlog_takes_far_fewer_writes_than_jobs(simulation, producer, concurrency):
    texts = [f"job-{n:03}" for n in range(600)]
    simulation.run(producer.store, partial(producer.put_many, texts))

    with simulation.record_commands() as requests:
        workers = [Worker(simulation, concurrency) for _ in range(2)]
        simulation.wait(0.5)

    assert sorted(workers[0].ended + workers[1].ended) == texts
    assert all(worker.ended == sorted(worker.ended) for worker in workers)
    assert len(requests) < 30


@pytest.mark.parametrize("seconds, ahead_max", [(0.002, 10), (0.05, 1)])
def test_a_worker_claims_what_it_finishes_in_20_ms(simulation, producer, seconds, ahead_max):
    simulation.run(producer.store, partial(producer.put_many, 60 * [f"sleep {seconds}"]))
    queue = new_queue(simulation)
    tokens = []

    async def job(item):
        tokens.append(item.token)
        await queue.store.sleep(seconds)

    queue.start(job)
    simulation.wait(5)

    assert ahead_max - 1 <= max(map(tokens.count, tokens)) <= ahead_max


def test_items_that_wait_behind_a_long_job_go_back_to_their_places(simulation, producer):
    texts = [*"abcdefgh", "sleep 60", *"ijklmnopqrstuvwxyz"]
    numbers = simulation.run(producer.store, partial(producer.put_many, texts))
    worker = Worker(simulation)
    assert simulation.cluster.run_until(lambda: len(worker.began) == 9, limit_seconds=1)
    assert status(simulation, producer, numbers[9]).state == "running"

    simulation.wait(0.12)

    assert status(simulation, producer, numbers[9]).state == "waiting"
    other = Worker(simulation)
    simulation.wait(1)
    assert other.began == [(text, 1) for text in texts[9:]]


def test_an_item_does_not_start_after_the_end_of_its_lease(simulation, producer):
    numbers = simulation.run(producer.store, partial(producer.put_many, [*"abc"]))
    queue = new_queue(simulation, lease_seconds=1)
    texts = []

    async def job(item):
        texts.append(item.text)
        if item.text == "b":  # "c" has been claimed with it.
            queue.store.paused_until = simulation.now + 5
            await queue.store.sleep(0.001)

    queue.start(job)
    simulation.wait(3)
    assert take(simulation, producer).text == "b"
    assert simulation.run(producer.store, partial(producer.cancel, numbers[2]))
    simulation.wait(5)

    assert texts == ["a", "b"]


def test_a_worker_claims_only_what_it_can_start_and_a_long_job_runs_once(simulation, producer):
    put(simulation, producer, "sleep 25 a", "sleep 25 b", "c")
    busy = Worker(simulation, 2)
    simulation.wait(0.2)
    other = Worker(simulation, 2)

    simulation.wait(0.2)
    assert other.ended == ["c"]
    simulation.wait(26)

    assert (busy.ended, other.began) == (["sleep 25 a", "sleep 25 b"], [("c", 1)])


def test_a_long_job_holds_up_no_other_job_of_its_worker(simulation, producer):
    put(simulation, producer, "sleep 20", *"abc")
    worker = Worker(simulation, 2)

    simulation.wait(0.5)

    assert worker.ended == [*"abc"]
    assert simulation.run(producer.store, producer.length) == 1


def test_an_idle_worker_looks_once_a_second_and_rarely_writes(simulation, producer):
    worker = Worker(simulation, 4)
    put(simulation, producer, "a")
    put(simulation, producer, "b", delay_seconds=3600)
    simulation.wait(1)

    with simulation.record_commands() as requests:
        simulation.wait(30)

    assert worker.ended == ["a"]
    assert requests.count("TRANSACTION") <= 3
    assert 28 <= requests.count("READS") <= 30


def test_an_item_wakes_at_most_two_idle_workers(simulation, producer):
    workers = [Worker(simulation) for _ in range(10)]
    simulation.wait(2.3)

    with simulation.record_commands() as requests:
        put(simulation, producer, "a")
        simulation.wait(0.1)

    assert [worker.ended for worker in workers].count(["a"]) == 1
    assert requests.count("TRANSACTION") == 4  # The put, two claims and the end.


@pytest.mark.parametrize("trouble", ["dead", "frozen", "busy"])
def test_an_item_starts_within_two_seconds_whatever_the_watchers_do(simulation, producer, trouble):
    watchers = [Worker(simulation) for _ in range(2)]
    simulation.wait(0.5)
    third = Worker(simulation)
    simulation.wait(0.1)
    for watcher in watchers:
        if trouble == "dead":
            watcher.program.die()
        elif trouble == "frozen":
            watcher.program.paused_until = simulation.now + 100
        else:
            put(simulation, producer, "sleep 100")
            simulation.wait(0.1)

    put(simulation, producer, "a")
    simulation.wait(1.1)
    assert third.ended == ["a"]
    simulation.wait(4 if trouble == "busy" else 17)

    for text in "bcd":  # By now it has a seat.
        put(simulation, producer, text)
        simulation.wait(0.1)
        assert third.ended[-1] == text


def test_a_busy_worker_also_runs_delayed_and_abandoned_items(simulation, producer):
    put(simulation, producer, "sleep 0.2 abandoned")
    dead = Worker(simulation, lease_seconds=1)
    simulation.wait(0.1)
    dead.program.die()
    put(simulation, producer, "delayed", delay_seconds=0.5)
    worker = Worker(simulation)

    for _ in range(50):
        put(simulation, producer, "sleep 0.1")
        simulation.wait(0.05)

    assert ("sleep 0.2 abandoned", 1) in worker.began
    assert simulation.call("ZCARD", "q/#later") == 0
    assert simulation.call("ZCARD", "q/#ready") > 0


# -- jobs that raise -------------------------------------------------------------------------------


def test_a_job_that_raises_blocks_no_other_and_gets_growing_pauses(simulation, producer, caplog):
    put(simulation, producer, "raise 3", "good")
    worker = Worker(simulation, retry_seconds=1)

    simulation.wait(14)

    assert worker.began == [("raise 3", 1), ("good", 1), *(("raise 3", n) for n in (2, 3, 4))]
    del worker.times[1]
    assert [round(later - earlier) for earlier, later in pairwise(worker.times)] == [1, 3, 9]
    assert worker.ended == ["good", "raise 3"]
    assert caplog.text.count("the next follows in") == 3


def test_by_default_ten_attempts_take_about_a_day(simulation):
    limits = new_queue(simulation).plain_job(print).limits

    assert round(sum(map(limits.pause_after, range(1, limits.attempts))) / 3600) == 27


def raising(simulation, error, **options):
    """Start a worker whose job raises *error*; return its attempts with their times."""
    queue = new_queue(simulation, **options)
    seen = []

    async def job(item):
        seen.append((item.attempt, round(simulation.now - began_at)))
        raise error

    began_at = simulation.now
    queue.start(job)
    return seen


@pytest.mark.parametrize(
    "error, seen, state, attempts",
    [
        (Retry(seconds=3), [(1, 0), (1, 3), (1, 6), (1, 9)], "delayed", 0),
        (Retry(timedelta(seconds=3), uses_attempt=True), [(1, 0), (2, 3)], "failed", 2),
        (Retry(), [(1, 0), (2, 1)], "failed", 2),
        (GiveUp("the hook is gone"), [(1, 0)], "failed", 1),
        (BaseException("a panic"), [(1, 0), (2, 1)], "failed", 2),
        (GeneratorExit(), [(1, 0), (2, 1)], "failed", 2),
    ],
    ids=["Retry", "Retry with attempts", "bare Retry", "GiveUp", "panic", "GeneratorExit"],
)
def test_a_jobs_exception_decides_what_follows(simulation, producer, error, seen, state, attempts):
    (number,) = put(simulation, producer, "a")

    runs = raising(simulation, error, attempts=2, retry_seconds=1)
    simulation.wait(10)

    found = status(simulation, producer, number)
    assert (runs, found.state, found.attempts) == (seen, state, attempts)
    assert type(error).__name__ in found.error
    assert ("raise error" in (found.traceback or "")) == (state == "failed")


async def return_request(_item):
    return GiveUp()


async def raise_in_group(_item):
    raise ExceptionGroup("a TaskGroup", [GiveUp(), GiveUp()])


@pytest.mark.parametrize("job", [return_request, lambda _: GiveUp, raise_in_group])
def test_a_request_also_counts_if_it_is_returned_or_in_a_group(simulation, producer, job):
    (number,) = put(simulation, producer, "a")

    new_queue(simulation).start(job)
    simulation.wait(0.5)

    assert status(simulation, producer, number).state == "failed"


def test_a_retry_keeps_its_priority(simulation, producer):
    put(simulation, producer, "raise 1", priority=1)
    put(simulation, producer, "sleep 1", "low")
    worker = Worker(simulation, retry_seconds=0.5)

    simulation.wait(2)

    assert worker.ended == ["sleep 1", "raise 1", "low"]


def test_a_long_traceback_keeps_both_ends(simulation, producer):
    (number,) = put(simulation, producer, "a")

    raising(simulation, GiveUp(10**6 * "x" + "end"))
    simulation.wait(0.5)

    traceback = status(simulation, producer, number).traceback
    assert traceback.count('File "') == 1  # The worker's own frames are left out.
    assert (traceback[:9], traceback[-4:], len(traceback) < 17_000) == ("Traceback", "end\n", True)


def test_after_its_last_attempt_an_item_is_kept_with_its_error(simulation, producer, caplog):
    (number,) = put(simulation, producer, "raise 99")
    worker = Worker(simulation, attempts=3, retry_seconds=0)

    simulation.wait(1)

    assert len(worker.began) == 3
    assert errors_of_failed_items(simulation) == ["ValueError: no such address"]
    assert f"item {number} of the queue 'q' has failed" in caplog.text
    assert simulation.run(producer.store, producer.length) == 0


def test_an_item_that_does_not_fit_the_type_gets_all_attempts(simulation, producer, caplog):
    put(simulation, producer, "no JSON")
    worker = Worker(simulation, type=Mail, attempts=3, retry_seconds=0)

    simulation.wait(1)

    assert (worker.began, caplog.text.count("the next follows in")) == ([], 2)
    assert "does not fit Mail" in errors_of_failed_items(simulation)[0]


def test_a_job_may_call_done_but_not_give_back(simulation, producer):
    put(simulation, producer, "done", "give_back")
    queue = new_queue(simulation, attempts=1)
    queue.start(lambda item: getattr(queue, item.text)(item), 2)

    simulation.wait(1)

    (error,) = errors_of_failed_items(simulation)
    assert error.startswith("TypeError: a job cannot give its item back")


# -- time limits -----------------------------------------------------------------------------------


def test_at_its_time_limit_a_job_fails_frees_its_slot_and_records_nothing(
    simulation, producer, caplog
):
    number, _ = put(simulation, producer, "sleep 5", "next")
    worker = Worker(simulation, time_limit_seconds=2, retry_seconds=100)

    simulation.wait(6)

    assert (worker.ended, round(worker.times[1] - worker.times[0], 1)) == (["next", "sleep 5"], 2)
    found = status(simulation, producer, number)
    assert (found.state, found.attempts) == ("delayed", 1)
    assert found.error == "TimeoutError: the job has reached its time limit of 2 seconds"
    assert "await self.program.sleep(float(argument" in caplog.text


def test_stop_waits_only_until_the_time_limit(simulation, producer):
    (number,) = put(simulation, producer, "sleep 1000")
    worker = Worker(simulation, time_limit_seconds=2)
    simulation.wait(0.5)

    worker.stop()

    assert (worker.ended, status(simulation, producer, number).attempts) == ([], 1)


def test_a_worker_claims_nothing_while_too_many_jobs_are_left_behind(simulation, producer, caplog):
    simulation.run(producer.store, partial(producer.put_many, 40 * ["sleep 20"]))
    worker = Worker(simulation, 4, time_limit_seconds=0.2, attempts=1)

    simulation.wait(15)
    assert (len(worker.began), caplog.text.count("takes no items here")) == (32, 1)
    simulation.wait(10)

    assert len(worker.began) == 40


# -- deaths and outages ----------------------------------------------------------------------------


def test_a_dead_workers_items_are_shared_out_after_its_lease(simulation, producer):
    put(simulation, producer, *(f"sleep 3 {name}" for name in "abc"))
    dead = Worker(simulation, 3, lease_seconds=2)
    simulation.wait(0.1)
    dead.program.die()
    died_at = simulation.now
    workers = [Worker(simulation, 1), Worker(simulation, 2)]

    simulation.wait(7.5)

    assert sorted(workers[0].began + workers[1].began) == dead.began
    assert all(1.8 < at - died_at < 3.2 for worker in workers for at in worker.times)
    assert keys_of_items(simulation) == []


@pytest.mark.parametrize(
    "texts",
    [("sleep 0.5 a", "kill", "sleep 0.5 b"), ("sleep 2 a", "kill 1", "kill 2", "kill 3", "kill 4")],
)
@pytest.mark.parametrize("concurrency", [2, 3])
def test_the_fifth_death_ends_an_item_but_not_its_neighbours(
    simulation, producer, texts, concurrency
):
    put(simulation, producer, *texts)
    workers = []

    while simulation.run(producer.store, producer.length):
        if not workers or workers[-1].program.is_dead:
            simulation.wait(1.2)
            workers.append(Worker(simulation, concurrency, lease_seconds=1, attempts=1))
        simulation.wait(0.5)

    killers = [text for text in texts if text.startswith("kill")]
    starts = [text for worker in workers for text, _ in worker.began]
    assert all(3 <= starts.count(text) <= 5 for text in killers)
    assert {text for worker in workers for text in worker.ended} == {*texts} - {*killers}
    assert errors_of_failed_items(simulation) == len(killers) * [
        "WorkerDiedError: 5 workers have died, or have stalled for a lease"
    ]


def test_long_jobs_that_three_deployments_have_cut_still_run_side_by_side(simulation, producer):
    put(simulation, producer, *(f"sleep 20 {name}" for name in "abc"))
    for _ in range(3):
        worker = Worker(simulation, 4, lease_seconds=1)
        simulation.wait(0.5)
        worker.program.die()
        simulation.wait(1.5)

    worker = Worker(simulation, 4)
    put(simulation, producer, "quick")
    simulation.wait(0.5)

    assert (len(worker.began), worker.ended) == (4, ["quick"])


def test_a_suspect_that_waits_to_run_alone_goes_back_at_stop(simulation, producer):
    _, number = put(simulation, producer, "sleep 2", "suspect")
    simulation.call("SET", f"q/#record/{number}", '{"text": "suspect", "deaths": 4}')
    worker = Worker(simulation, 2)
    simulation.wait(1)

    worker.stop()

    assert worker.ended == ["sleep 2"]
    assert Record.parse(simulation.call("GET", f"q/#record/{number}")).deaths == 4
    assert drain(simulation, producer) == ["suspect"]


def test_a_job_that_ends_in_or_after_an_outage_is_finished(simulation, producer, caplog):
    put(simulation, producer, "sleep 3", "sleep 12")
    worker = Worker(simulation, 3, lease_seconds=2)
    simulation.wait(0.2)

    with simulation.outage():
        simulation.wait(6)
    simulation.wait(6)
    put(simulation, producer, "later")
    simulation.wait(1.5)

    assert worker.began == [("sleep 3", 1), ("sleep 12", 1), ("later", 1)]
    assert keys_of_items(simulation) == []
    assert "the queue 'q' has failed, and will retry" in caplog.text


@pytest.mark.parametrize("second_run", ["succeeds", "raises", "has failed", "waits"])
def test_the_first_run_that_succeeds_ends_its_item(simulation, producer, second_run):
    (number,) = put(simulation, producer, "sleep 5")
    slow = Worker(simulation, lease_seconds=1)
    simulation.wait(0.2)
    slow.program.cut_off_until = simulation.now + 3
    other = new_queue(simulation, attempts=1)
    seconds = 0 if second_run == "has failed" else 6
    if second_run == "waits":
        simulation.wait(1.5)
        put(simulation, producer, "urgent", priority=1)

    async def job(item):
        await other.store.sleep(seconds)
        assert second_run == "succeeds" or item.text == "urgent"

    other.start(job)
    simulation.wait(5.5)
    assert status(simulation, producer, number) is None
    simulation.wait(7)

    assert (slow.began, keys_of_items(simulation)) == ([("sleep 5", 1)], [])


def test_a_failure_counts_for_nothing_once_another_worker_has_the_item(simulation, producer):
    (number,) = put(simulation, producer, "a")
    slow = new_queue(simulation, lease_seconds=1, attempts=1)

    async def job(_item):
        slow.store.cut_off_until = simulation.now + 3
        await slow.store.sleep(5)
        raise OSError

    slow.start(job)
    simulation.wait(0.2)
    item = take(simulation, producer, 4)
    simulation.wait(5)

    assert status(simulation, producer, number).state == "running"
    assert simulation.run(producer.store, partial(producer.done, item))


def test_an_item_that_a_restore_has_returned_to_a_claim_is_not_lost(simulation, producer):
    number, _ = put(simulation, producer, "a", "sleep 2")
    worker = Worker(simulation, 2, lease_seconds=1)
    simulation.wait(0.5)
    (claim,) = simulation.call("SMEMBERS", "q/#taken")
    simulation.call("SET", f"q/#record/{number}", '{"text": "a"}')
    simulation.call("ZADD", f"q/#taken/{claim}", "1", str(number))

    simulation.wait(5)

    assert (worker.ended, keys_of_items(simulation)) == (["a", "sleep 2", "a"], [])


def intercept(monkeypatch, program, answer):
    """Let ``await answer(command, send)`` answer the requests of *program*."""
    execute = program.execute

    async def intercepted(*command, **options):
        return await answer(command, partial(execute, *command, **options))

    monkeypatch.setattr(program, "execute", intercepted)


def test_a_retry_is_recorded_once_although_its_answer_was_lost(simulation, producer, monkeypatch):
    put(simulation, producer, "raise 1", "sleep 5")
    worker = Worker(simulation, 2, retry_seconds=1)
    lost = []

    async def lose_first_answer(command, send):
        outcome = await send()
        if "ZADD" in command and not lost:
            lost.append(command)
            return Unknown(reason="lost")
        return outcome

    intercept(monkeypatch, worker.program, lose_first_answer)
    simulation.wait(7)

    assert (len(lost), worker.ended) == (1, ["raise 1", "sleep 5"])
    assert keys_of_items(simulation) == []


def test_an_ending_that_is_refused_holds_up_no_other(simulation, producer, monkeypatch):
    put(simulation, producer, "raise 1", *"abcd")
    worker = Worker(simulation, 3)

    async def refuse_delays(command, send):
        is_delay = ("ZADD", "q/#later") in pairwise(command)
        return Refused(reason="OOM") if is_delay else await send()

    intercept(monkeypatch, worker.program, refuse_delays)
    simulation.wait(2)

    assert simulation.run(producer.store, producer.length) == 1
    assert worker.began.count(("raise 1", 1)) == 1
    simulation.wait(11)
    assert worker.began.count(("raise 1", 1)) == 2


def test_a_long_text_that_cannot_be_read_uses_up_no_attempt(simulation, producer, monkeypatch):
    put(simulation, producer, "long " + 5000 * "x", "short")
    worker = Worker(simulation, attempts=1)
    is_slow = True

    async def lose_long_reply(command, send):
        return Unknown(reason="slow") if is_slow and command[0] == "GET" else await send()

    intercept(monkeypatch, worker.program, lose_long_reply)
    simulation.wait(3)
    assert worker.ended == ["short"]
    is_slow = False
    simulation.wait(5)

    assert (len(worker.ended), keys_of_items(simulation)) == (2, [])


def test_a_full_store_refuses_puts_and_lets_jobs_end_in_every_way(simulation, producer):
    put(simulation, producer, "a", "raise 1", "raise 9")
    fill_store(simulation, extra_bytes=10_000)

    worker = Worker(simulation, 2, attempts=2, retry_seconds=0.1)
    simulation.wait(1)

    assert (worker.ended, len(errors_of_failed_items(simulation))) == (["a", "raise 1"], 1)
    for delay_seconds in (0, 5):
        for queue in (producer, AsyncQueue(producer.store, key="rq:unacked")):
            with pytest.raises(CommandError, match="exceed its quota"):
                put(simulation, queue, '{"jid":1}', delay_seconds=delay_seconds)


# -- starting and stopping -------------------------------------------------------------------------


def test_stop_waits_for_the_running_job_and_takes_no_other(simulation, producer):
    put(simulation, producer, "sleep 2", "next")
    worker = Worker(simulation)
    simulation.wait(0.2)

    worker.stop()

    assert worker.ended == ["sleep 2"]
    assert drain(simulation, producer) == ["next"]


def test_after_the_timeout_of_stop_a_job_keeps_its_item(simulation, producer):
    (number,) = put(simulation, producer, "sleep 30")
    worker = Worker(simulation, lease_seconds=2)
    simulation.wait(0.2)

    assert not simulation.run(worker.program, partial(worker.queue.stop, timeout_seconds=1))

    assert take(simulation, producer, 20) is None
    assert simulation.run(worker.program, partial(worker.queue.stop, timeout_seconds=20))
    assert (worker.ended, status(simulation, producer, number)) == (["sleep 30"], None)


def test_an_item_that_is_claimed_during_stop_is_put_back(simulation, producer, monkeypatch):
    put(simulation, producer, "a")
    worker = Worker(simulation)

    async def stop_during_claim(command, send):
        if "ZRANGESTORE" in command:
            worker.program.start(worker.queue.stop)
        return await send()

    intercept(monkeypatch, worker.program, stop_during_claim)
    simulation.wait(0.5)

    assert (worker.began, drain(simulation, producer)) == ([], ["a"])


def test_stop_gives_up_on_an_outage_after_a_lease(simulation, producer, caplog):
    put(simulation, producer, "sleep 3")
    worker = Worker(simulation, lease_seconds=2)
    simulation.wait(0.2)
    worker.program.cut_off_until = inf

    worker.stop()

    assert "has ended, but may be repeated" in caplog.text
    assert drain(simulation, producer) == ["sleep 3"]


def test_a_worker_ends_when_its_store_is_closed(simulation, producer, monkeypatch):
    put(simulation, producer, "sleep 1")
    worker = Worker(simulation)
    simulation.wait(0.2)

    async def raise_closed(_command, _send):
        raise ClosedError("this store is closed")

    intercept(monkeypatch, worker.program, raise_closed)
    simulation.wait(3)

    assert not worker.program.tasks


def test_a_job_that_the_exit_of_its_process_breaks_uses_up_no_attempt(
    simulation, producer, monkeypatch
):
    put(simulation, producer, "a")

    def job(_item):
        monkeypatch.setattr(REGISTRY, "is_ending", True)
        raise RuntimeError("can't create new thread at interpreter shutdown")

    queue = new_queue(simulation, attempts=1)
    queue.start(job)
    simulation.wait(0.1)
    simulation.run(queue.store, queue.stop)

    assert drain(simulation, producer) == ["a"]


def test_an_item_whose_thread_cannot_start_is_put_back(simulation, producer, monkeypatch, caplog):
    worker = Worker(simulation)
    simulation.wait(0.1)
    new_job = worker.program.new_job

    def refuse_slots(work):
        if isinstance(work, partial):
            raise RuntimeError("can't start new thread")  # noqa: TRY004
        return new_job(work)

    with monkeypatch.context() as patch:
        patch.setattr(worker.program, "new_job", refuse_slots)
        put(simulation, producer, "a")
        simulation.wait(2)
    simulation.wait(1)

    assert (worker.began, caplog.text.count("thread did not start")) == ([("a", 1)], 1)


@pytest.mark.parametrize(
    "use, error, message",
    [
        (lambda make: make().start(lambda: None), TypeError, r"take the arguments \(item\)"),
        (lambda make: make().start(print, 0), ValueError, "concurrency must be a whole number"),
        (lambda make: make().start(), TypeError, "has no tasks: import them first"),
        (lambda make: make(time_limit_seconds=0), ValueError, "time_limit_seconds must be above 0"),
        (lambda _: Retry("soon"), TypeError, "seconds must be a number"),
        (lambda make: make(attempts=0), ValueError, "attempts must be a whole number"),
        (lambda make: make(retry_seconds=-1), ValueError, "retry_seconds must be 0 or more"),
        (lambda make: [q.start(print) for q in [make()] * 2], RuntimeError, "has a job already"),
    ],
)
def test_bad_arguments_are_refused_at_once(simulation, use, error, message):
    with pytest.raises(error, match=message):
        use(partial(new_queue, simulation))
