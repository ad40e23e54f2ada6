"""Runs a replica's proxy, with the options that follow from the arguments of ``join``."""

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
    """A proxy that warns if a signal ends it while it *is_used*."""

    def __init__(self, options: ProxyOptions, is_used: Callable[[], bool]) -> None:
        """Take over the listening socket in *options*."""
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
    """Serve the clients of *listener* with the settings in *launch_config*; return the exit code."""
    settings = JoinSettings.from_launch_config(directory, launch_config)
    access = ConnectionSettings(
        servers=build_server_list(settings),
        tls=SharedSecretTlsConnector(settings, *launch_config["keys"]),
        own_credentials=(),
    )
    options = ProxyOptions(
        settings=access,
        reread=lambda: access,
        listen=settings.proxy_address,
        listener=listener,
        restrictions=ClientRestrictions(
            passwords=tuple(map(str.encode, launch_config["passwords"])),
            forbidden_commands=REFUSED_COMMANDS,
        ),
        metrics=None,
        timeout_seconds=TIMEOUT_SECONDS,
        log_format="json",
        ends_with_input=False,
    )
    process = JoinedProxyProcess(options, is_used)
    process.run()
    return process.exit_code
