"""
The base class of the client's I/O backends. A backend has a clock and at most one connection.

The blocking client and the asyncio client share their logic, which is written as coroutines. With
the asyncio backend, those coroutines suspend as usual. The blocking backend blocks the thread, so
the coroutines never suspend, and :func:`blocking` can run them without an event loop.
"""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine
from functools import wraps
from inspect import Signature, getmembers, signature, unwrap
from typing import Any, Concatenate, ParamSpec, TypeAlias, TypeVar, cast

import hiredis

from multipaxos.client.errors import ClosedError, NoReplyError, NotReachableError, ProtocolError
from multipaxos.client.servers import Endpoint
from multipaxos.client.transport.tls_errors import describe_tls_error, is_tls_failure
from multipaxos.system.clock import boot_seconds
from multipaxos.system.forking import reset_after_fork

A = TypeVar("A")
P = ParamSpec("P")

RECEIVE_BYTES = 65_536
PATIENCE_SECONDS = 0.1
"""How often a wait that may be given up early asks whether to go on."""
REPLY_BYTES_PER_SECOND_MIN = 64 * 1024
"""
Each piece of a reply earns the time that it would take at this rate.

So a reply that arrives at least this quickly never runs out of time, but a trickle does. The rate
is low, because many replies may share one slow link.
"""

Extend: TypeAlias = Callable[[float], float]
"""Takes the seconds that a piece of a reply has earned, and returns the reply's new deadline."""

INCOMPLETE = object()
"""The parser returns this while a reply is incomplete."""


def blocking(
    method: Callable[Concatenate[Any, P], Awaitable[A]],
) -> Callable[Concatenate[Any, P], A]:
    """Wrap an async *method* as an ordinary one. *method* may block, but must never suspend."""

    @wraps(method)
    def run(self: Any, /, *arguments: P.args, **options: P.kwargs) -> A:
        try:
            coroutine = method(self, *arguments, **options)
        except TypeError as error:  # Wrong arguments. Python's message would name the async class.
            raise TypeError(_signature_error_message(type(self), run, error)) from None
        try:
            cast("Coroutine[Any, Any, A]", coroutine).send(None)
        except StopIteration as stop:
            result: A = stop.value
            return result
        raise AssertionError("blocking code awaits only what is done at once")

    return run


def _signature_error_message(owner: type, method: Callable[..., Any], error: TypeError) -> str:
    """Reword *error* to use the name that *method* has in *owner*, and append its signature."""
    _, *parameters = signature(method).parameters.values()
    public = [
        parameter.replace(annotation=parameter.empty)
        for parameter in parameters
        if not parameter.name.startswith("_")
    ]
    names = (name for name, member in getmembers(owner) if member is method)
    name = f"{owner.__name__}.{next(names, method.__name__)}"
    return (
        f"{str(error).replace(unwrap(method).__qualname__, name)}. Call {name}{Signature(public)}"
    )


run_blocking: Callable[[Awaitable[A]], A] = blocking(lambda coroutine: coroutine)
"""Runs a coroutine that never suspends, and returns its result."""


class IOBackend(ABC):
    """
    A connection to one server at a time, with a clock.

    The function *clock* returns the current time, by default in seconds since the machine booted.
    All deadlines refer to that clock.

    Only one caller may use a backend at a time. Any thread or task may close the backend, which
    interrupts that caller.
    """

    def __init__(self, *, clock: Callable[[], float] = boot_seconds) -> None:
        self.clock = clock
        self._connection: Any = None
        """A socket or a pair of asyncio streams; None while there is no connection."""
        self._parser = hiredis.Reader(notEnoughData=INCOMPLETE)
        self._closed = self.new_event()
        """An event that is set once the backend is closed permanently."""
        reset_after_fork(self)

    async def open(self, server: Endpoint, deadline: float) -> None:
        """Connect to *server*, replacing any connection. Raises NotReachableError, ClosedError."""
        self.disconnect()
        self._raise_if_closed()
        try:
            self._connection = await self._dial(server, self._seconds_until(deadline))
        except (OSError, UnicodeError) as error:
            raise NotReachableError(
                describe_error(error), is_about_tls=is_tls_failure(error)
            ) from error
        self._parser = hiredis.Reader(notEnoughData=INCOMPLETE)
        self._raise_if_closed()  # The backend may have been closed while it connected.

    async def send(self, request: bytes, deadline: float) -> None:
        """
        Send *request*.

        Raises NotReachableError if nothing was sent, and NoReplyError if a part of it may have
        been.
        """
        try:
            connection = self._require_connection()
            seconds = self._seconds_until(deadline)
        except OSError as error:
            raise NotReachableError(describe_error(error)) from error
        try:
            await self._write(connection, request, seconds)
        except OSError as error:
            self.disconnect()
            raise NoReplyError(describe_error(error)) from error

    async def receive(
        self,
        deadline: float,
        should_wait: Callable[[], bool] | None = None,
        extend: Extend | None = None,
        *,
        is_resumable: bool = False,
    ) -> Any:
        """
        Return the next reply. An error reply is returned as a hiredis.ReplyError, not raised.

        If *should_wait* is given, it is called every PATIENCE_SECONDS of silence. Once it returns
        false, the wait ends as if the deadline had passed.

        If *extend* is given, it is called after each piece that leaves the reply incomplete.

        Raises NoReplyError if the connection breaks or the deadline passes, and ProtocolError for
        an invalid reply. In these cases the connection is closed, so that a late reply cannot be
        mistaken for the answer to the next request. But with *is_resumable*, a timeout leaves the
        connection open, and the next call continues the same reply.
        """
        received = b""
        try:
            while (reply := self._parser.gets()) is INCOMPLETE:
                if received and extend is not None:
                    deadline = extend(len(received) / REPLY_BYTES_PER_SECOND_MIN)
                connection = self._require_connection()
                seconds = self._seconds_until(deadline)
                if should_wait is not None:
                    seconds = min(seconds, PATIENCE_SECONDS)
                try:
                    received = await self._read(connection, seconds)
                except TimeoutError:
                    if should_wait is not None and should_wait():
                        received = b""
                        continue
                    raise
                if not received:
                    raise ConnectionResetError(0, "the server closed the connection")
                self._parser.feed(received)
        except OSError as error:
            if not (is_resumable and isinstance(error, TimeoutError)):
                self.disconnect()
            raise NoReplyError(describe_error(error)) from error
        except hiredis.ProtocolError as error:
            self.disconnect()
            raise ProtocolError(f"the server speaks another protocol: {error}") from error
        return reply

    def buffered_reply(self) -> Any:
        """Return the next reply if it is already in the parser's buffer, or else INCOMPLETE."""
        try:
            return self._parser.gets()
        except hiredis.ProtocolError:
            return INCOMPLETE  # The next call of receive() hits the same error, and raises it.

    async def pause(self, seconds: float) -> None:
        """Wait *seconds*, or until the backend is closed."""
        await self.wait(self._closed, seconds)

    def disconnect(self) -> None:
        """Close the connection, if there is one."""
        connection, self._connection = self._connection, None
        if connection is not None:
            self._close_connection(connection)

    def close(self) -> None:
        """Close the backend permanently. Any call in progress fails as its connection is closed."""
        self._closed.set()
        self.disconnect()

    def after_fork(self) -> None:
        """Recreate the *_closed* event after a fork; the old one belongs to the parent process."""
        was_closed = self._closed.is_set()
        self._closed = self.new_event()
        if was_closed:
            self._closed.set()

    @abstractmethod
    def is_open(self) -> bool:
        """Return whether the connection is usable, as far as this end knows."""

    @abstractmethod
    def new_event(self) -> Any:
        """Return a new ``threading.Event`` or ``asyncio.Event``, whichever this backend uses."""

    @abstractmethod
    async def wait(self, event: Any, seconds: float) -> None:
        """Wait until *event* is set, but at most *seconds*."""

    @abstractmethod
    async def _dial(self, server: Endpoint, seconds: float) -> Any:
        """Return a connection to *server* within *seconds*, or raise OSError."""

    @abstractmethod
    async def _write(self, connection: Any, request: bytes, seconds: float) -> None:
        """Write all of *request* within *seconds*, or raise OSError."""

    @abstractmethod
    async def _read(self, connection: Any, seconds: float) -> bytes:
        """Return some bytes within *seconds*, or b"" if the server has closed. Raises OSError."""

    @abstractmethod
    def _close_connection(self, connection: Any) -> None:
        """Close *connection*."""

    def _raise_if_closed(self) -> None:
        if self._closed.is_set():
            self.disconnect()
            raise ClosedError("this store is closed")

    def _require_connection(self) -> Any:
        if (connection := self._connection) is None:
            raise ConnectionResetError(0, "the connection is closed")
        return connection

    def _seconds_until(self, deadline: float) -> float:
        seconds = deadline - self.clock()
        if seconds <= 0:
            raise TimeoutError
        return seconds


def describe_error(error: Exception) -> str:
    """Return a readable message for *error*."""
    if isinstance(error, TimeoutError):
        return "no answer in time"
    return describe_tls_error(error) or getattr(error, "strerror", None) or str(error)
