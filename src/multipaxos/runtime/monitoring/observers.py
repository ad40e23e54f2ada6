"""Fans a driver's events out to several observers; an event without listeners costs nothing."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial

Call = Callable[..., None]


class Observers:
    """
    Forwards the events of a driver to *observers*, in order.

    Each may implement any subset of the methods of :class:`~multipaxos.runtime.driver.Observer`.
    """

    def __init__(self, *observers: object) -> None:
        """Look up each event's listeners in advance."""
        listeners = partial(calls_of, observers=observers)
        self.delivered: Call = together(listeners("delivered"))
        self.sent: Call = together(listeners("sent"))
        self.saved: Call = together(listeners("saved"))
        self.happened: Call = together(listeners("happened"))
        self.timer_set: Call = together_with_two(listeners("timer_set"))
        self.timer_cancelled: Call = together(listeners("timer_cancelled"))
        self.timer_fired: Call = together(listeners("timer_fired"))
        self.answered: Call = together(listeners("answered"))
        self.halted: Call = together(listeners("halted"))


def calls_of(name: str, observers: Iterable[object]) -> list[Call]:
    """Return the methods called *name* of those *observers* that have one."""
    return [getattr(observer, name) for observer in observers if hasattr(observer, name)]


def together(calls: Sequence[Call]) -> Call:
    """Return a function that calls each of *calls* with its one argument, in order."""
    if len(calls) <= 1:
        return calls[0] if calls else _do_nothing
    first, rest = calls[0], together(calls[1:])

    # A loop, or calls with *arguments, would take twice as long.
    def call_each(argument: object) -> None:
        first(argument)
        rest(argument)

    return call_each


def together_with_two(calls: Sequence[Call]) -> Call:
    """Return a function that calls each of *calls* with its two arguments, in order."""
    if len(calls) == 1:
        return calls[0]

    def call_each(first: object, second: object) -> None:
        for call in calls:
            call(first, second)

    return call_each


def _do_nothing(_: object) -> None:
    pass
