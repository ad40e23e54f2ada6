"""A Twisted reactor with less overhead per event, for a process that runs only a server."""

import select
import sys
from typing import Any

from typing_extensions import override

TLS_MODULE = "OpenSSL"
REACTOR_MODULE = "twisted.internet.reactor"
PRIVATE_NAMES = (
    *("_selectables", "_poller", "_doReadOrWrite", "_disconnectSelectable"),
    *("_pendingTimedCalls", "_newTimedCalls", "_stopped", "threadCallQueue"),
)
"""What our reactor uses of Twisted's internals. If a release lacks one, Twisted's own loop runs."""
WAIT_SECONDS_MAX = 86_400
"""
A poll timeout below this many seconds is taken to be the exact time until the next timer.

A longer timeout may not be exact, because Twisted shortens very long ones to what epoll accepts.
"""


def import_reactor() -> Any:
    """
    Return the Twisted reactor of this process.

    On Linux, if no reactor is installed yet, first install our own, which saves about 7 % of the
    processor time of an unbatched client write.

    Twisted's TLS support is left out, because importing it takes as long as importing the rest of
    the server. A server that has a certificate imports the TLS support separately, before or after
    this call.
    """
    skips_tls = TLS_MODULE not in sys.modules
    if skips_tls:
        # An entry of None in sys.modules makes importing OpenSSL fail, so Twisted loads without its
        # TLS support.
        sys.modules[TLS_MODULE] = None  # type: ignore[assignment]
    try:
        if hasattr(select, "epoll") and REACTOR_MODULE not in sys.modules:
            _install_lean_reactor()
        elif hasattr(select, "poll") and REACTOR_MODULE not in sys.modules:
            # On macOS, Twisted would choose select(), which drops descriptors from 1,024 on.
            from twisted.internet import pollreactor  # noqa: PLC0415 - Windows lacks it

            pollreactor.install()  # type: ignore[no-untyped-call]
        from twisted.internet import reactor  # noqa: PLC0415 - importing installs it
    finally:
        if skips_tls:
            del sys.modules[TLS_MODULE]
    return reactor


def _install_lean_reactor() -> None:
    from twisted.internet.epollreactor import EPollReactor  # noqa: PLC0415 - see import_reactor
    from twisted.internet.main import installReactor  # noqa: PLC0415

    class LeanReactor(EPollReactor):
        """
        Polls sockets in a loop of its own, and returns to Twisted's main loop only when necessary.

        It returns for timers, for calls from other threads, and when the reactor stops. An
        exception from a socket's reader reaches the main loop, which logs it.
        """

        @override
        def doIteration(self, timeout: float | None) -> None:
            """Serve sockets for *timeout* seconds, or until something else is to be done."""
            sockets = self._selectables
            calls = self._pendingTimedCalls
            poll = self._poller.poll
            seconds = self.seconds
            readable = select.EPOLLIN
            has_near_timer = calls and (timeout or 0) < WAIT_SECONDS_MAX
            while True:
                for descriptor, event in poll(timeout):
                    if descriptor not in sockets:
                        continue  # Serving one socket may close another.
                    if event != readable:
                        self._doReadOrWrite(sockets[descriptor], descriptor, event)  # type: ignore[no-untyped-call]
                    elif why := (reader := sockets[descriptor]).doRead():
                        self._disconnectSelectable(reader, why, isRead=True)  # type: ignore[no-untyped-call]
                if (
                    self._newTimedCalls
                    or self.threadCallQueue
                    or self._stopped
                    or not has_near_timer
                ):
                    return
                timeout = calls[0].time - seconds()
                if timeout <= 0:
                    return

    lean = LeanReactor()  # type: ignore[no-untyped-call]
    if not all(hasattr(lean, name) for name in PRIVATE_NAMES):
        lean.__class__ = EPollReactor  # type: ignore[assignment]
    installReactor(lean)  # type: ignore[no-untyped-call]
