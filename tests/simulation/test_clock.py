"""Tests the simulator's virtual time, and the servers' clocks, which can drift and pause."""

import math
from functools import partial

import pytest

from multipaxos.instruments.simulation.clock import PauseGate, SimulatedClock, VirtualTime


def test_calls_run_in_time_order_and_then_in_scheduling_order() -> None:
    time = VirtualTime()
    order: list[str] = []
    for name, at in (("c", 2.0), ("a", 1.0), ("b", 1.0)):
        time.call_at(at, partial(order.append, name))

    time.run_until(5)

    assert order == ["a", "b", "c"]
    assert time.now == 5


def test_each_call_sees_its_scheduled_time() -> None:
    time = VirtualTime()
    seen: list[float] = []

    def first() -> None:
        seen.append(time.now)
        time.call_at(time.now + 0.5, lambda: seen.append(time.now))

    time.call_at(1.0, first)
    time.call_at(2.0, lambda: seen.append(time.now))
    time.run_until(3)

    assert seen == [1.0, 1.5, 2.0]


def test_a_cancelled_action_does_not_run() -> None:
    time = VirtualTime()
    scheduled = time.call_at(1.0, lambda: pytest.fail("cancelled"))

    scheduled.cancelled = True

    assert not time.step()
    assert time.now == 0.0


def make_clock(
    time: VirtualTime, *, rate: float = 1.0, gate: PauseGate | None = None
) -> SimulatedClock:
    """Return a clock that shows 100 now."""
    return SimulatedClock(time, rate=rate, origin_seconds=100.0, gate=gate or PauseGate())


def test_a_fast_clock_shows_more_seconds_and_calls_earlier() -> None:
    time = VirtualTime()
    clock = make_clock(time, rate=1.25)
    called_at: list[tuple[float, float]] = []

    clock.call_later(10, lambda: called_at.append((time.now, clock.seconds())))
    time.run_until(20)

    assert called_at == [(8.0, 110.0)]
    assert clock.seconds() == 125.0


@pytest.mark.parametrize("rate", [0.99, 0.9973, 1.0, 1.0031, 1.01, 3.0])
def test_no_call_is_early_on_its_own_clock(rate: float) -> None:
    time = VirtualTime()
    clock = SimulatedClock(time, rate=rate, origin_seconds=123_456.789, gate=PauseGate())
    late_by: list[float] = []

    def call(delay_seconds: float) -> None:
        deadline = clock.seconds() + delay_seconds
        clock.call_later(delay_seconds, lambda: late_by.append(clock.seconds() - deadline))

    for number in range(1, 500):
        call(number / 37)
    time.run_until(1000)

    assert len(late_by) == 499
    assert all(0 <= late < 1e-6 for late in late_by)


def test_a_rate_change_reschedules_calls_without_a_clock_jump() -> None:
    time = VirtualTime()
    clock = make_clock(time)
    called_at: list[float] = []
    clock.call_later(10, lambda: called_at.append(time.now))
    time.run_until(5)

    clock.set_rate(2.0)

    assert clock.seconds() == 105.0
    time.run_until(20)
    assert called_at == [7.5]
    assert clock.rate == 2.0


def test_a_cancelled_clock_call_does_not_run() -> None:
    time = VirtualTime()
    clock = make_clock(time)
    cancel = clock.call_later(1, lambda: pytest.fail("cancelled"))
    clock.call_later(2, lambda: pytest.fail("cancelled with all"))

    cancel()
    cancel()
    clock.cancel_all()

    time.run_until(10)
    assert not time.step(math.inf)


def test_a_resumed_process_gets_its_queued_events() -> None:
    time = VirtualTime()
    gate = PauseGate()
    clock = make_clock(time, gate=gate)
    seen: list[tuple[str, float]] = []
    clock.call_later(1, lambda: seen.append(("timer", clock.seconds())))
    gate.is_paused = True
    time.run_until(3)
    gate.run(lambda: seen.append(("message", clock.seconds())))

    assert seen == []
    gate.resume()

    assert seen == [("message", 103.0), ("timer", 103.0)]


def test_a_timer_due_during_a_pause_can_still_be_cancelled() -> None:
    time = VirtualTime()
    gate = PauseGate()
    clock = make_clock(time, gate=gate)
    cancel = clock.call_later(1, lambda: pytest.fail("cancelled while it waited"))
    gate.is_paused = True
    time.run_until(3)
    gate.run(cancel)

    gate.resume()


def test_a_dead_process_gets_no_queued_events() -> None:
    gate = PauseGate()
    gate.is_paused = True
    gate.run(lambda: pytest.fail("of the dead process"))
    gate.run_timer(lambda: pytest.fail("of the dead process"))

    gate.reset()
    gate.resume()


def test_a_stall_happens_at_the_requested_clock_read() -> None:
    """Only reads of the clock during an event count."""
    time = VirtualTime()
    clock = make_clock(time)
    clock.stall_at_reading(2, lambda: time.run_until(7))
    clock.seconds()
    clock.is_handling_event = True

    readings = [clock.seconds(), clock.seconds(), clock.seconds()]

    assert readings == [100.0, 107.0, 107.0]


def test_fire_now_runs_a_call_immediately_and_only_once() -> None:
    time = VirtualTime()
    clock = make_clock(time)
    called_at: list[float] = []
    clock.call_later(5, lambda: called_at.append(time.now))

    clock.fire_now(clock.last_call_id)

    time.run_until(10)
    assert called_at == [0.0]
