"""Several observers of one driver."""

from typing import Any

from multipaxos.runtime.monitoring.observers import Observers


class TimerFiredObserver:
    """Writes down what it is told, together with its own name."""

    def __init__(self, name: str, log: list[str]) -> None:
        """Write to *log*."""
        self.name = name
        self.log = log

    def timer_fired(self, timer: object) -> None:
        """Write it down."""
        self.log.append(f"{self.name} fired {timer}")


class TimerObserver(TimerFiredObserver):
    """Listens to timers that are set, too."""

    def timer_set(self, timer: object, seconds: object) -> None:
        """Write it down."""
        self.log.append(f"{self.name} set {timer} {seconds}")


def test_observers_are_called_in_order() -> None:
    """The trace comes first, in case a later observer fails."""
    log: list[str] = []
    observers: Any = Observers(TimerFiredObserver("first", log), TimerObserver("second", log))

    observers.timer_fired("sync")
    observers.timer_set("sync", 1)

    assert log == ["first fired sync", "second fired sync", "second set sync 1"]


def test_an_event_without_an_observer_is_ignored() -> None:
    """An observer has the methods that it needs."""
    log: list[str] = []
    observers: Any = Observers(TimerFiredObserver("only", log))

    observers.sent("an envelope")
    observers.timer_set("sync", 1)
    observers.halted("a reason")

    assert log == []


def test_one_listener_is_called_directly() -> None:
    """A single listener costs no extra call."""
    listener = TimerObserver("one", [])
    observers: Any = Observers(TimerFiredObserver("other", []), listener)

    assert observers.timer_set == listener.timer_set
