"""Fakes of Twisted's reactor and ``epoll``, to run our Redis front end in virtual time."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

from multipaxos.instruments.simulation.clock import SimulatedClock

# ruff: noqa: N802 - Twisted's names

ITERATION_DURATIONS_SECONDS = (0.0, 0.0005, 0.003)
"""
The possible durations of one iteration of the reactor's event loop.

A callback that is scheduled for the next iteration waits this long. So with longer iterations, more
messages can arrive before the callback runs.
"""


class DelayedCall:
    """A scheduled call, with the interface of Twisted's class of this name."""

    def __init__(self, clock: SimulatedClock, seconds: float, action: Callable[[], Any]) -> None:
        """Schedule *action* to be called after a delay of *seconds*, as measured by *clock*."""
        self._clock = clock
        self._action = action
        self._cancel: Callable[[], None] | None = clock.call_later(seconds, self._call)

    def active(self) -> bool:
        """Return whether the call is still pending."""
        return self._cancel is not None

    def cancel(self) -> None:
        """Cancel the call."""
        assert self._cancel is not None, "Twisted cancels only a call that is still to come"
        self._cancel()
        self._cancel = None

    def reset(self, seconds: float) -> None:
        """Move the call to *seconds* from now."""
        self.cancel()
        self._cancel = self._clock.call_later(seconds, self._call)

    def _call(self) -> None:
        self._cancel = None
        self._action()


@dataclass(eq=False)
class SimulatedReactor:
    """An event loop that schedules calls on *clock*. Each iteration takes *iteration_seconds*."""

    clock: SimulatedClock
    iteration_seconds: float

    def seconds(self) -> float:
        """Return the time. Unlike other clock reads, ``peek`` never injects a process pause."""
        return self.clock.peek()

    def callLater(self, delay: float, action: Callable[..., Any], *arguments: Any) -> DelayedCall:
        """Call *action* after *delay* seconds plus the duration of one event loop iteration."""
        return DelayedCall(self.clock, delay + self.iteration_seconds, lambda: action(*arguments))

    def callFromThread(self, action: Callable[[], Any]) -> None:
        """Call *action* in the next iteration of the event loop."""
        self.callLater(0, action)

    def addReader(self, worker: Any) -> None:
        """
        Make *worker* read whenever one of its sockets has data.

        *worker* is an I/O worker: an object that serves simple commands straight from the clients'
        sockets, without Twisted.
        """
        poll: SimulatedEpoll = worker.fileno()
        poll.on_readable = lambda: self.callLater(0, poll.dispatch_read, worker.doRead)

    def removeReader(self, _worker: object) -> None:
        """Do nothing: a reader is removed when it closes, and it then has no sockets to read."""


class PolledSocket(Protocol):
    """A simulated socket. When data arrives, it wakes the *poll* that it is registered with."""

    poll: "SimulatedEpoll | None"

    @property
    def is_readable(self) -> bool:
        """Whether it has unread data, or its peer has closed it."""


class SimulatedEpoll:
    """A stand-in for ``select.epoll``. The object itself serves as its file descriptor."""

    def __init__(self) -> None:
        self.on_readable: Callable[[], object] = lambda: None
        self._sockets: dict[PolledSocket, None] = {}
        self._is_read_scheduled = False

    def fileno(self) -> "SimulatedEpoll":
        """Return this object, which stands in for a file descriptor."""
        return self

    def register(self, socket: PolledSocket, _events: object) -> None:
        """Add *socket* to the sockets that are polled."""
        self._sockets[socket] = None
        socket.poll = self
        self.wake()

    def unregister(self, socket: PolledSocket) -> None:
        """Remove *socket* from the sockets that are polled."""
        del self._sockets[socket]
        socket.poll = None

    def poll(self, _seconds: float, count_max: int) -> list[tuple[PolledSocket, None]]:
        """Return up to *count_max* sockets that can be read."""
        return [(socket, None) for socket in self._sockets if socket.is_readable][:count_max]

    def close(self) -> None:
        """Forget all sockets."""
        self._sockets.clear()

    def wake(self) -> None:
        """If a socket is readable, notify the reactor, unless a notification is already pending."""
        if not self._is_read_scheduled and self.poll(0, 1):
            self._is_read_scheduled = True
            self.on_readable()

    def dispatch_read(self, read: Callable[[], None]) -> None:
        """Call *read*, and schedule another call if a socket is still readable afterwards."""
        self._is_read_scheduled = False
        read()
        self.wake()
