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
        listeners = partial(find_listeners, observers=observers)
        self.delivered: Listener = fan_out(listeners("delivered"))
        self.sent: Listener = fan_out(listeners("sent"))
        self.saved: Listener = fan_out(listeners("saved"))  # The state was written to disk.
        self.happened: Listener = fan_out(listeners("happened"))  # Such as a vote or a decision.
        self.timer_set: Listener = fan_out_two_arguments(listeners("timer_set"))
        self.timer_cancelled: Listener = fan_out(listeners("timer_cancelled"))
        self.timer_fired: Listener = fan_out(listeners("timer_fired"))
        self.answered: Listener = fan_out(listeners("answered"))  # A client's request.
        self.halted: Listener = fan_out(listeners("halted"))


def find_listeners(name: str, observers: Iterable[object]) -> list[Listener]:
    """Return the methods called *name* of those *observers* that have one."""
    return [getattr(observer, name) for observer in observers if hasattr(observer, name)]


def fan_out(listeners: Sequence[Listener]) -> Listener:
    """Return a function that takes one argument and passes it to each of *listeners*, in order."""
    if len(listeners) <= 1:
        return listeners[0] if listeners else _do_nothing
    first = listeners[0]
    rest = fan_out(listeners[1:])

    # The calls are nested for speed. A loop, or a variable argument list, would take twice as long.
    def call_each(argument: object) -> None:
        first(argument)
        rest(argument)

    return call_each


def fan_out_two_arguments(listeners: Sequence[Listener]) -> Listener:
    """Return a function that passes its two arguments to each of *listeners*, in order."""
    if len(listeners) == 1:
        return listeners[0]

    def call_each(first: object, second: object) -> None:
        for listener in listeners:
            listener(first, second)

    return call_each


def _do_nothing(_: object) -> None:
    pass
