"""Runs a replica's proxy, with the options that follow from the arguments of ``join``."""

import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from multipaxos.joining.settings import Settings
from multipaxos.joining.tls import DerivedContext, servers_of
from multipaxos.proxy.access import Access
from multipaxos.proxy.account import Guard
from multipaxos.proxy.process import ProxyOptions, ProxyProcess

TIMEOUT_SECONDS = 30.0
REFUSED = {
    "FLUSHALL": "NOPERM FLUSHALL would also delete the dicts and locks in database 0: use FLUSHDB"
}


def serve(directory: Path, order: Mapping[str, Any], listener: socket.socket) -> int:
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
    process = ProxyProcess(options)
    process.run()
    return process.exit_code
