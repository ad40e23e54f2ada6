"""Stops a server or our Redis proxy when Twisted reports an unhandled exception."""

from collections.abc import Callable
from traceback import walk_tb
from typing import cast

from twisted.logger import ILogObserver, LogEvent, LogLevel, globalLogBeginner

from multipaxos.runtime.operations.exit_deadline import arm_exit_watchdog

_SOCKET_SETUP = (
    "twisted.internet.tcp.Port.doRead",
    "twisted.internet.tcp.Connection.setTcpNoDelay",
)
"""
The functions that may report an error if the other end has already reset a new connection.

Depending on the system, accept() then fails or gives no address, or the socket refuses options.
"""


def stop_on_unhandled_errors(stop: Callable[[BaseException | None], None]) -> None:
    """
    Call *stop* with each unexpected exception that Twisted reports, or with None if it has none.

    The process cannot continue, because an event is left half done. Call this before the reactor
    does anything: without an observer, Twisted writes its log to the original standard error.
    """

    def observe(event: LogEvent) -> None:
        if event.get("log_level") is not LogLevel.critical:
            return
        # Twisted's ports and its reactor report through log.err(), which uses the older key.
        failure = event.get("log_failure") or event.get("failure")
        if failure is not None and _is_socket_setup_error(failure.value):
            return
        # The stop itself may fail unnoticed, so first make sure that the process exits.
        arm_exit_watchdog()
        error = None if failure is None else failure.value
        stop(error)

    globalLogBeginner.beginLoggingTo(
        [cast("ILogObserver", observe)], redirectStandardIO=False, discardBuffer=True
    )


def _is_socket_setup_error(error: BaseException) -> bool:
    """Return whether *error* was raised while Twisted set up a socket, outside our code."""
    functions = [
        f"{frame.f_globals.get('__name__')}.{frame.f_code.co_qualname}"
        for frame, _ in walk_tb(error.__traceback__)
    ]
    is_ours = any(name.startswith("multipaxos.") for name in functions)
    return not is_ours and any(name in _SOCKET_SETUP for name in functions)
