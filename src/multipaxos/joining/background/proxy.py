"""
Runs the local Redis proxy whose address an application gets from ``redis_url``.

The proxy is a background process. Database 0 of the cluster holds the Python API's shared dicts and
locks.
"""

import socket
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from typing_extensions import override

from multipaxos.joining.settings import JoinSettings
from multipaxos.joining.tls import SharedSecretTlsConnector, build_server_list
from multipaxos.proxy.connection_settings import ConnectionSettings
from multipaxos.proxy.login_context import ClientRestrictions
from multipaxos.proxy.process import ProxyOptions, ProxyProcess

TIMEOUT_SECONDS = 30.0
REFUSED_COMMANDS = {
    "FLUSHALL": "NOPERM FLUSHALL would also delete the dicts and locks in database 0: use FLUSHDB"
}
TERMINATED_IN_USE_WARNING = (
    "was terminated while processes still use it, so a worker that is stopping may lose tasks. "
    "Signal only the program: under systemd, set KillMode=process in each of its units"
)


class JoinedProxyProcess(ProxyProcess):
    """A proxy that warns if a signal terminates it while the application still uses it."""

    def __init__(self, options: ProxyOptions, is_used: Callable[[], bool]) -> None:
        super().__init__(options)
        self._is_used = is_used

    @override
    def _begin_shutdown(self) -> None:
        if not self._proxy.is_stopping and self._is_used():
            self._log.warning_event("terminated", TERMINATED_IN_USE_WARNING)
        super()._begin_shutdown()


def serve(
    directory: Path,
    launch_config: Mapping[str, Any],
    listener: socket.socket,
    is_used: Callable[[], bool],
) -> int:
    """Run the proxy on *listener* with the settings in *launch_config*; return the exit code."""
    settings = JoinSettings.from_launch_config(directory, launch_config)
    connection_settings = ConnectionSettings(
        servers=build_server_list(settings),
        tls=SharedSecretTlsConnector(settings, *launch_config["keys"]),
        own_credentials=(),  # The proxy needs no login for its health checks.
    )
    options = ProxyOptions(
        settings=connection_settings,
        reread=lambda: connection_settings,  # There are no files to reload.
        listen=settings.proxy_address,
        listener=listener,
        restrictions=ClientRestrictions(
            passwords=tuple(map(str.encode, launch_config["passwords"])),
            forbidden_commands=REFUSED_COMMANDS,
            closes_in_outage=True,
        ),
        metrics=None,
        timeout_seconds=TIMEOUT_SECONDS,
        log_format="json",
        ends_with_input=False,  # Keep running when stdin is closed.
    )
    process = JoinedProxyProcess(options, is_used)
    process.run()
    return process.exit_code
