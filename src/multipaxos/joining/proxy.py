"""Runs a replica's proxy, with the options that follow from the arguments of ``join``."""

import socket
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from typing_extensions import override

from multipaxos.joining.settings import Settings
from multipaxos.joining.tls import DerivedContext, servers_of
from multipaxos.proxy.access import Access
from multipaxos.proxy.account import Guard
from multipaxos.proxy.process import ProxyOptions, ProxyProcess

TIMEOUT_SECONDS = 30.0
REFUSED = {
    "FLUSHALL": "NOPERM FLUSHALL would also delete the dicts and locks in database 0: use FLUSHDB"
}
TERMINATED_IN_USE = (
    "was terminated while processes still use it, so a worker that is stopping may lose tasks. "
    "Signal only the program: under systemd, set KillMode=process in each of its units"
)


class JoinedProxyProcess(ProxyProcess):
    """A proxy that warns if a signal ends it while it *is_used*."""

    def __init__(self, options: ProxyOptions, is_used: Callable[[], bool]) -> None:
        """Take over the listening socket in *options*."""
        super().__init__(options)
        self._is_used = is_used

    @override
    def _finish(self) -> None:
        if not self._proxy.is_stopping and self._is_used():
            self._log.alert("terminated", TERMINATED_IN_USE)
        super()._finish()


def serve(
    directory: Path, order: Mapping[str, Any], listener: socket.socket, is_used: Callable[[], bool]
) -> int:
    """Serve the clients of *listener* with the settings in *order*; return the exit code."""
    settings = Settings.from_order(directory, order)
    access = Access(
        servers=servers_of(settings), tls=DerivedContext(settings, *order["keys"]), own=()
    )
    options = ProxyOptions(
        access=access,
        reread=lambda: access,
        listen=settings.proxy_address,
        listener=listener,
        guard=Guard(passwords=tuple(map(str.encode, order["passwords"])), refused=REFUSED),
        metrics=None,
        timeout_seconds=TIMEOUT_SECONDS,
        log_format="json",
        ends_with_input=False,
    )
    process = JoinedProxyProcess(options, is_used)
    process.run()
    return process.exit_code
