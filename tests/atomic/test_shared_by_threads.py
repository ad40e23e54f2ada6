"""Threads that change one key stand in line, and share their commits."""

import threading
from concurrent.futures import ThreadPoolExecutor, wait
from types import SimpleNamespace

import pytest
from harness.live.programs import wait_for
from tests.atomic.test_calls import atomic_incrementer

from multipaxos import NotReachableError, RefusedError, ReplicatedDict, UnknownOutcomeError
from multipaxos.machines.pipelines import TRANSACTION
from multipaxos.objects.atomic import thread_runner

FOLLOWERS = 6


def make_busy(store, key):
    """Let the next call on *key* stand in line, as after a conflict."""
    runner = store._atomic_runner  # noqa: SLF001

    def busy_once(_call):
        del runner._busy_keys  # noqa: SLF001
        return [key]

    runner._busy_keys = busy_once  # noqa: SLF001


class Line:
    """A line for the key ``n``. Its first call stays in its attempt until :meth:`open`."""

    def __init__(self, store, threads):
        self.store = store
        self.runner = store._atomic_runner  # noqa: SLF001 - for its lines and its clock
        self.numbers = ReplicatedDict(store, "", type=int, allow_overlap=True)
        self.commits = []
        self.on_commit = lambda: None
        self._threads = threads
        self._gate = threading.Event()
        execute = self.runner._execute  # noqa: SLF001

        def record_commit(command, seconds):
            if command[0] == TRANSACTION:
                self.commits.append(command)
                self.on_commit()
            return execute(command, seconds)

        self.runner._execute = record_commit  # noqa: SLF001
        make_busy(store, "n")
        is_leading = threading.Event()
        self.first = self.join(lambda: (is_leading.set(), self._gate.wait()))
        is_leading.wait()

    def join(self, action=lambda: None):
        """Let a thread add 1 to ``n`` and call *action*. Return its future, once it is in line."""

        def add():
            number = self.numbers["n"] = self.numbers.get("n", 0) + 1
            action()
            return number

        return self.call(add)

    def call(self, function):
        length = len(self.waiting)
        future = self._threads.submit(self.store.atomic(function))
        wait_for("the line to grow", lambda: len(self.waiting) > length)
        return future

    @property
    def waiting(self):
        return [*self.runner._lines.get("n", ())]  # noqa: SLF001

    def open(self):
        self._gate.set()

    def let_time_run_out(self):
        now = self.runner._now  # noqa: SLF001
        self.runner._now = lambda: now() + self.store.timeout_seconds  # noqa: SLF001
        for call in self.waiting:
            call.wake()


@pytest.fixture
def line(store, monkeypatch):
    monkeypatch.setattr(thread_runner, "RUNNING_SECONDS_MAX", store.timeout_seconds)
    with ThreadPoolExecutor(1 + FOLLOWERS) as threads:
        line = Line(store, threads)
        yield line
        line.open()
    wait_for("the worker to end", lambda: not line.runner._lines)  # noqa: SLF001


def test_the_threads_in_line_share_one_commit_in_their_order(line):
    futures = [line.join() for _ in range(FOLLOWERS)]

    line.open()

    assert [future.result() for future in (line.first, *futures)] == [*range(1, FOLLOWERS + 2)]
    assert len(line.commits) == 2


def test_each_function_runs_in_the_thread_of_its_caller(line):
    futures = []
    seen = []
    for _ in range(FOLLOWERS):
        threads = set()
        seen.append(threads)

        def add(threads=threads):
            threads.add(threading.current_thread())
            line.numbers["n"] = line.numbers.get("n", 0) + 1

        futures.append(line.call(add))
    line.open()

    assert [future.result() for future in futures] == [None] * FOLLOWERS
    assert [len(threads) for threads in seen] == [1] * FOLLOWERS


def test_an_exception_reaches_only_its_caller(line):
    futures = [line.join(), line.join(lambda: 1 / 0), line.join()]

    line.open()

    assert type(futures[1].exception()) is ZeroDivisionError
    assert (futures[0].result(), futures[2].result(), line.numbers["n"]) == (2, 3, 3)


def test_a_function_that_turns_out_to_list_keys_runs_alone(line):
    before = line.join()
    listing = line.call(lambda: (line.numbers.get("n"), line.numbers.copy()))
    after = line.join()

    line.open()

    number, items = listing.result()
    assert items == {"n": number}
    assert (before.result(), after.result()) == (2, 3)


def test_a_thread_stands_in_line_only_until_its_timeout(line):
    future = line.join()

    line.let_time_run_out()

    with pytest.raises(RefusedError, match="wrote nothing: other threads were using 'n'"):
        future.result()
    line.open()
    assert isinstance(line.first.exception(), RefusedError)
    assert line.commits == []


def test_a_thread_whose_time_ends_during_the_commit_is_told_that_it_may_have_written(line):
    futures = [line.join(), line.join()]

    def outlast_callers():
        if len(line.commits) == 2:
            line.let_time_run_out()
            wait(futures)

    line.on_commit = outlast_callers
    line.open()

    assert [type(future.exception()) for future in futures] == [UnknownOutcomeError] * 2


def test_a_function_that_hangs_holds_the_others_only_until_their_timeouts(line):
    is_hanging, may_return = threading.Event(), threading.Event()
    other = line.join()
    hanging = line.join(lambda: (is_hanging.set(), may_return.wait()))
    line.open()
    is_hanging.wait()

    line.let_time_run_out()

    assert isinstance(other.exception(), RefusedError)
    may_return.set()
    assert isinstance(hanging.exception(), RefusedError)
    assert line.numbers["n"] == 1


def test_slow_functions_do_not_wait_for_each_other_before_their_commits(line, monkeypatch):
    """Together they could take longer than their timeouts, and none would be committed."""
    futures = [line.join() for _ in range(FOLLOWERS)]
    monkeypatch.setattr(thread_runner, "RUNNING_SECONDS_MAX", -1)

    line.open()

    assert [future.result() for future in futures] == [*range(2, FOLLOWERS + 2)]
    assert len(line.commits) == 1 + FOLLOWERS


@pytest.mark.parametrize("interruption", [KeyboardInterrupt, TimeoutError])
def test_an_interrupted_caller_disturbs_nobody_else(line, interruption):
    """A signal or a timeout of gevent can raise wherever a caller waits."""
    interrupted, other = line.join(), line.join()

    def interrupt(**_):
        raise interruption

    mailbox = line.runner._mailboxes[line.waiting[1]]  # noqa: SLF001
    real_queue = mailbox.to_caller
    mailbox.to_caller = SimpleNamespace(get=interrupt, put=real_queue.put)
    real_queue.put(None)

    assert type(interrupted.exception()) is interruption
    line.open()
    assert (other.result(), line.numbers["n"]) == (2, 2)


def test_the_same_function_on_another_key_does_not_wait(line):
    add = atomic_incrementer(line.store)
    waiting = line.call(lambda: add("n"))

    assert add("other") == 1
    assert not waiting.done()


def test_a_read_without_an_answer_is_not_blamed_on_other_threads(line):
    future = line.join()
    execute = line.runner._execute  # noqa: SLF001

    def outlast_caller(command, seconds):
        if command[0] == "GET":
            line.let_time_run_out()
            wait([future])
        return execute(command, seconds)

    line.runner._execute = outlast_caller  # noqa: SLF001
    line.open()

    assert isinstance(future.exception(), NotReachableError)


def test_the_calls_of_a_worker_that_is_killed_go_on(line):
    future = line.join()

    def kill_once(_calls):
        del line.runner._run_round  # noqa: SLF001
        raise SystemExit

    line.runner._run_round = kill_once  # noqa: SLF001
    line.open()

    assert (line.first.result(), future.result()) == (1, 2)


def test_a_call_runs_alone_if_no_thread_can_start(store, monkeypatch):
    def refuse(_work):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    add = atomic_incrementer(store)
    assert add("n") == 1
    make_busy(store, "n")
    monkeypatch.setattr(thread_runner, "start_daemon", refuse)

    assert add("n") == 2


def test_a_crowd_of_threads_loses_no_update(store):
    numbers = ReplicatedDict(store, "", type=int, allow_overlap=True)

    @store.atomic
    def add(own_key):
        numbers[own_key] = numbers.get(own_key, 0) + 1
        numbers["n"] = numbers.get("n", 0) + 1
        return numbers["n"]

    with ThreadPoolExecutor(16) as threads:
        results = [*threads.map(add, [f"key {number % 5}" for number in range(200)])]

    assert sorted(results) == [*range(1, 201)]
    assert numbers.copy() == {"n": 200} | {f"key {number}": 40 for number in range(5)}
