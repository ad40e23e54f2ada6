"""``Observers`` passes each protocol event to every observer that has a method for it."""

from typing import Any

from multipaxos.runtime.monitoring.observers import Observers


class TimerFiredObserver:
    """Logs each fired timer under its own name."""

    def __init__(self, name: str, log: list[str]) -> None:
        self.name = name
        self.log = log

    def timer_fired(self, timer: object) -> None:
        self.log.append(f"{self.name} fired {timer}")


class TimerObserver(TimerFiredObserver):
    """Also logs each timer that is set."""

    def timer_set(self, timer: object, seconds: object) -> None:
        self.log.append(f"{self.name} set {timer} {seconds}")


def test_observers_are_called_in_order() -> None:
    """A server lists its event recorder first, in case a later observer fails."""
    log: list[str] = []
    observers: Any = Observers(TimerFiredObserver("first", log), TimerObserver("second", log))

    # The timer's name is arbitrary.
    observers.timer_fired("sync")
    observers.timer_set("sync", 1)

    assert log == ["first fired sync", "second fired sync", "second set sync 1"]


def test_an_event_without_an_observer_is_ignored() -> None:
    log: list[str] = []
    observers: Any = Observers(TimerFiredObserver("only", log))

    observers.sent("an envelope")
    observers.timer_set("sync", 1)
    observers.halted("a reason")

    assert log == []


def test_one_listener_is_called_directly() -> None:
    listener = TimerObserver("one", [])
    observers: Any = Observers(TimerFiredObserver("other", []), listener)

    assert observers.timer_set == listener.timer_set
