"""Opens sockets within a timeout that includes the lookup of the host's name."""

import socket
import threading
from typing import Any

from multipaxos.client.servers import Endpoint
from multipaxos.system.clock import boot_seconds


def open_in_time(server: Endpoint, seconds: float) -> socket.socket:
    """
    Return a connection to *server*; OSError unless there is one within *seconds*.

    The timeout of :func:`socket.create_connection` leaves out the lookup, which takes longest just
    when the network fails.
    """
    deadline = boot_seconds() + seconds
    addresses = _look_up(server, seconds)
    failure: OSError = TimeoutError()
    while addresses and (left := deadline - boot_seconds()) > 0:
        share = left / len(addresses)
        try:
            return socket.create_connection((addresses.pop(0), server[1]), share)
        except OSError as error:
            failure = error
    raise failure


def _look_up(server: Endpoint, seconds: float) -> list[str]:
    """Return the addresses of *server*; none if the answer takes longer than *seconds*."""
    found: list[Any] = []

    def ask(flags: int = 0) -> None:
        try:
            found[:] = socket.getaddrinfo(*server, type=socket.SOCK_STREAM, flags=flags)
        except (OSError, UnicodeError) as error:
            found[:] = [error]

    ask(socket.AI_NUMERICHOST)
    if isinstance(found[0], Exception):
        found.clear()
        thread = threading.Thread(target=ask, daemon=True)
        try:
            thread.start()
            thread.join(seconds)
        except RuntimeError:
            ask()  # Python starts no thread while it exits.
    if found and isinstance(found[0], Exception):
        raise found[0]
    return [socket.getnameinfo(one[4], socket.NI_NUMERICHOST)[0] for one in found]
