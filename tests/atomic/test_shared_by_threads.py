"""Threads that change one key stand in line, and share their commits."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness.live.programs import wait_for

from multipaxos import RefusedError, ReplicatedDict, UnknownOutcomeError
from multipaxos.machines.pipelines import TRANSACTION

FOLLOWERS = 6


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
        self.runner._shared_key = "n"  # noqa: SLF001 - as after a conflict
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
        return self.runner._lines.get("n", ())  # noqa: SLF001

    def open(self):
        self._gate.set()

    def let_time_run_out(self):
        now = self.runner._now  # noqa: SLF001
        self.runner._now = lambda: now() + self.store.timeout_seconds  # noqa: SLF001
        for call in [*self.waiting]:
            call.wake()


@pytest.fixture
def line(store):
    with ThreadPoolExecutor(1 + FOLLOWERS) as threads:
        line = Line(store, threads)
        yield line
        line.open()
    assert not line.waiting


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
    leader, follower = line.join(), line.join()

    def outlast_follower():
        if len(line.commits) == 2:
            line.let_time_run_out()
            follower.exception()

    line.on_commit = outlast_follower
    line.open()

    assert isinstance(follower.exception(), UnknownOutcomeError)
    assert leader.exception() is None or isinstance(leader.exception(), UnknownOutcomeError)


def test_a_function_that_hangs_holds_the_leader_only_until_its_timeout(line):
    may_return = threading.Event()
    leader = line.join(line.let_time_run_out)
    hanging = line.join(may_return.wait)

    line.open()

    assert isinstance(leader.exception(), RefusedError)
    may_return.set()
    assert isinstance(hanging.exception(), RefusedError)
    assert line.numbers["n"] == 1


def test_the_main_thread_commits_for_nobody_else(line):
    """A signal could interrupt it, and leave the others without an outcome."""
    futures = []

    def join_behind_main_thread():
        wait_for("the main thread", lambda: len(line.waiting) == 2)
        futures.extend([line.join(), line.join()])
        line.open()

    helper = threading.Thread(target=join_behind_main_thread)
    helper.start()
    line.store.atomic(lambda: line.numbers.update(n=line.numbers.get("n", 0) + 1))()
    helper.join()

    assert [future.result() for future in futures] == [3, 4]
    assert len(line.commits) == 3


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
