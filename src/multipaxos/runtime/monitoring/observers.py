"""Passes the protocol's events on to several observers, such as a trace and the metrics."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial

Listener = Callable[..., None]


class Observers:
    """
    Forwards each of the protocol's events to all *observers*, in order.

    Each observer may implement any subset of the methods of
    :class:`~multipaxos.runtime.driver.Observer`.
    """

    def __init__(self, *observers: object) -> None:
        """Find the listeners of each event in advance, so that events cost little."""
        listeners = partial(calls_of, observers=observers)
        self.delivered: Listener = together(listeners("delivered"))
        self.sent: Listener = together(listeners("sent"))
        self.saved: Listener = together(listeners("saved"))
        self.happened: Listener = together(listeners("happened"))
        self.timer_set: Listener = together_with_two(listeners("timer_set"))
        self.timer_cancelled: Listener = together(listeners("timer_cancelled"))
        self.timer_fired: Listener = together(listeners("timer_fired"))
        self.answered: Listener = together(listeners("answered"))
        self.halted: Listener = together(listeners("halted"))


def calls_of(name: str, observers: Iterable[object]) -> list[Listener]:
    """Return the methods called *name* of those *observers* that have one."""
    return [getattr(observer, name) for observer in observers if hasattr(observer, name)]


def together(calls: Sequence[Listener]) -> Listener:
    """Return a function that takes one argument and passes it to each of *calls*, in order."""
    if len(calls) <= 1:
        return calls[0] if calls else _do_nothing
    first, rest = calls[0], together(calls[1:])

    # The calls are nested for speed. A loop, or a variable argument list, would take twice as long.
    def call_each(argument: object) -> None:
        first(argument)
        rest(argument)

    return call_each


def together_with_two(calls: Sequence[Listener]) -> Listener:
    """Return a function that takes two arguments and passes them to each of *calls*, in order."""
    if len(calls) == 1:
        return calls[0]

    def call_each(first: object, second: object) -> None:
        for call in calls:
            call(first, second)

    return call_each


def _do_nothing(_: object) -> None:
    pass
