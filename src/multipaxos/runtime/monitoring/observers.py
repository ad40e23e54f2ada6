"""Fans a driver's events out to several observers; an event without listeners costs nothing."""

from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from typing import Any

Call = Callable[..., None]


class Observers:
    """
    Forwards the events of a driver to *observers*, in order.

    Each may implement any subset of the methods of :class:`~multipaxos.runtime.driver.Observer`.
    """

    def __init__(self, *observers: object, idle: Collection[object] = ()) -> None:
        """Look up each event's listeners in advance, except the methods in *idle*."""
        listeners = partial(calls_of, observers=observers, idle=idle)
        self.delivered: Call = together(listeners("delivered"))
        self.sent: Call = together(listeners("sent"))
        self.saved: Call = together(listeners("saved"))
        self.happened: Call = together(listeners("happened"))
        self.timer_set: Call = together_with_two(listeners("timer_set"))
        self.timer_cancelled: Call = together(listeners("timer_cancelled"))
        self.timer_fired: Call = together(listeners("timer_fired"))
        self.answered: Call = together(listeners("answered"))
        self.halted: Call = together(listeners("halted"))


def calls_of(
    name: str, observers: Iterable[object], *, idle: Collection[object] = ()
) -> tuple[Call, ...]:
    """
    Return the methods called *name* of those *observers* that have one.

    Methods in *idle*, which are known to do nothing, are skipped.
    """
    found: list[Call] = []
    for observer in observers:
        method: Any = getattr(observer, name, None)
        if method is not None and getattr(type(observer), name, None) not in idle:
            found.append(method)
    return tuple(found)


def together(calls: Sequence[Call]) -> Call:
    """Return a function that calls each of *calls* with its one argument, in order."""
    if len(calls) == 1:
        return calls[0]

    # Calls with *arguments take twice as long.
    def call_each(argument: object) -> None:
        for call in calls:
            call(argument)

    return call_each if calls else _do_nothing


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
