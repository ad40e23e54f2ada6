"""Opens the TCP ports of a server, or of our Redis proxy."""

import socket
from typing import Any

from twisted.internet.error import CannotListenError

from multipaxos.configuration.config import Address
from multipaxos.loop.keepalive import Keepalive
from multipaxos.loop.reactor import Reactor
from multipaxos.runtime.peers.resolver import look_up_listen_address
from multipaxos.runtime.ports import NotStartedError
from multipaxos.system.calls import require_socket_option

BACKLOG = 4096
"""The listen backlog: thousands of clients may connect at once."""


def listen_tcp(reactor: Reactor, address: Address, factory: Any, keepalive: Keepalive) -> Any:
    """Serve *factory* at *address*; return the listening port, or raise NotStartedError."""
    try:
        _, (host, port) = look_up_listen_address(address)
        listener = reactor.listenTCP(port, factory, backlog=BACKLOG, interface=host)
    except (OSError, CannotListenError) as error:
        raise NotStartedError(
            f"cannot listen on TCP {address}: {describe_listen_error(error)}"
        ) from error
    keepalive.watch_port(listener)
    return listener


def describe_listen_error(error: OSError | CannotListenError) -> str:
    """Return the operating system's reason why listening failed."""
    cause = error.socketError if isinstance(error, CannotListenError) else error
    try:
        require_socket_option(socket.SOL_SOCKET, "SO_REUSEADDR")
    except OSError as refusal:
        cause = refusal
    if isinstance(cause, OSError) and cause.strerror:
        return cause.strerror
    return str(cause)
