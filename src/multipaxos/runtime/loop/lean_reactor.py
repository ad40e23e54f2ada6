"""The reactor of a process that runs nothing but a server."""

import select
import sys
from typing import Any

from typing_extensions import override

TLS = "OpenSSL"
REACTOR = "twisted.internet.reactor"


def import_reactor() -> Any:
    """
    Return the reactor of this process: on Linux a lean one, unless another is installed already.

    Importing Twisted's TLS support takes as long as importing the rest of the server. Only a server
    with a certificate needs it, and imports it separately, before or after this call.
    """
    is_spared = TLS not in sys.modules
    if is_spared:
        # None makes the import fail, and Twisted continues without TLS.
        sys.modules[TLS] = None  # type: ignore[assignment]
    try:
        if hasattr(select, "epoll") and REACTOR not in sys.modules:
            _install_lean_reactor()
        from twisted.internet import reactor  # noqa: PLC0415 - importing installs it
    finally:
        if is_spared:
            del sys.modules[TLS]
    return reactor


def _install_lean_reactor() -> None:
    from twisted.internet.epollreactor import EPollReactor  # noqa: PLC0415 - see import_reactor
    from twisted.internet.main import installReactor  # noqa: PLC0415

    class LeanReactor(EPollReactor):
        """Serves sockets without naming each in a logging context, which takes seven calls."""

        @override
        def doIteration(self, timeout: float | None) -> None:
            """Wait for sockets, at most *timeout* seconds, and serve them."""
            sockets = self._selectables
            for descriptor, event in self._poller.poll(timeout, len(sockets)):
                # Serving one socket may close another. Errors are caught and logged below.
                if descriptor in sockets:
                    self._doReadOrWrite(sockets[descriptor], descriptor, event)  # type: ignore[no-untyped-call]

    installReactor(LeanReactor())  # type: ignore[no-untyped-call]
