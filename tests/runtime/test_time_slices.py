"""Tests the scheduler that runs long tasks (generators) in short time slices on the event loop."""

from collections.abc import Callable, Generator
from typing import Any

from harness.virtual.reactor import VirtualReactor

from multipaxos.loop.time_slices import GIVE_WAY_SECONDS, JOBS_MAX, SLICE_SECONDS, TimeSlicer


class ManualReactor:
    """An event loop that the test iterates. Only the tasks advance its clock."""

    def __init__(self) -> None:
        self.now = 0.0
        self.scheduled: list[Callable[[], object]] = []

    def seconds(self) -> float:
        return self.now

    def callLater(self, delay: float, action: Callable[[], object]) -> Any:  # noqa: N802
        """Schedule *action* for the next iteration."""
        assert delay == 0
        self.scheduled.append(action)

    def iterate(self, times: int = 1) -> None:
        """Run *times* iterations of the event loop."""
        for _ in range(times):
            scheduled, self.scheduled = self.scheduled, []
            for action in scheduled:
                action()


def work(
    name: str, steps: int, reactor: ManualReactor, log: list[str]
) -> Generator[None, None, str]:
    """Use up a whole time slice in each of *steps*, and log *name* each time."""
    for _ in range(steps):
        log.append(name)
        reactor.now += SLICE_SECONDS
        yield
    return f"{name} is done"


def test_tasks_run_round_robin() -> None:
    reactor = ManualReactor()
    slicer = TimeSlicer(reactor)
    log: list[str] = []
    for name, steps in (("a", 2), ("b", 1)):
        slicer.begin(work(name, steps, reactor, log), log.append)

    assert log == []
    reactor.iterate()
    assert log == ["a"]
    reactor.iterate(4)

    assert log == ["a", "b", "a", "b is done", "a is done"]
    assert reactor.scheduled == []


def test_short_steps_share_a_slice() -> None:
    """Returning to the event loop after each step would cost more than the step itself."""
    reactor = ManualReactor()
    done: list[int] = []

    def count() -> Generator[None, None, int]:
        for _ in range(100):
            yield
        return 100

    TimeSlicer(reactor).begin(count(), done.append)
    reactor.iterate()

    assert done == [100]


def test_few_tasks_run_at_a_time() -> None:
    """A task that has not started holds no memory."""
    reactor = ManualReactor()
    slicer = TimeSlicer(reactor)
    log: list[str] = []
    cancel_first, *_, cancel_last = [
        slicer.begin(work(str(number), 3, reactor, log), log.append)
        for number in range(JOBS_MAX + 2)
    ]

    reactor.iterate(2 * JOBS_MAX)
    assert log == 2 * [str(number) for number in range(JOBS_MAX)]
    cancel_first()
    cancel_last()
    reactor.iterate(100)

    cancelled = "0"
    never_started = str(JOBS_MAX + 1)
    assert log.count(cancelled) == 2
    assert never_started not in log
    assert [line for line in log if "done" in line] == [
        f"{number} is done" for number in range(1, JOBS_MAX + 1)
    ]


def test_cancelling_the_last_task_leaves_nothing_scheduled() -> None:
    reactor = ManualReactor()
    log: list[str] = []

    cancel = TimeSlicer(reactor).begin(work("a", 1, reactor, log), log.append)
    cancel()
    reactor.iterate()

    assert log == []
    assert reactor.scheduled == []


def test_a_less_urgent_task_gives_way_only_while_the_other_runs() -> None:
    reactor = VirtualReactor()
    urgent = TimeSlicer(reactor)
    patient = TimeSlicer(reactor, gives_way_to=urgent)
    log: list[str] = []

    def work_in_slices(name: str, steps: int) -> Generator[None, None, None]:
        for _ in range(steps):
            log.append(name)
            reactor.rightNow += 1.01 * SLICE_SECONDS
            yield

    urgent.begin(work_in_slices("u", 30), lambda _: None)
    patient.begin(work_in_slices("p", 30), lambda _: None)
    while patient.has_jobs:
        reactor.call_next()

    assert 2 <= "".join(log).rstrip("p").count("p") <= 6
    assert reactor.seconds() < 60 * 1.01 * SLICE_SECONDS + 2 * GIVE_WAY_SECONDS
