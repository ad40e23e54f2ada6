"""Finds out whether a port is taken, and chooses the ports of a test run's private cluster."""

import errno
import socket
from contextlib import suppress
from pathlib import Path
from secrets import randbelow

from multipaxos.configuration.address import ConfigError
from multipaxos.joining.directory import LINGER_SECONDS
from multipaxos.joining.peer_list import PEER_PORT_OFFSET, PROXY_PORT_OFFSET
from multipaxos.system.files import atomic_file

RELEASE_SECONDS = LINGER_SECONDS + 2
"""The server and the proxy of a program that has just ended keep their ports for this long."""
FIRST_TEST_PORT = 12_000
"""All ports of tests lie below the ephemeral range that systems use for outgoing connections."""
PORT_BLOCKS = 20
"""The number of port ranges to choose from. Each has client, peer and Redis proxy ports."""
PORT_ATTEMPTS = 100


def is_port_taken(host: str, port: int) -> bool:
    """Return whether some program has the TCP *port*. This sends it nothing."""
    try:
        socket.create_server((host, port)).close()
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False


def load_or_reserve_port(directory: Path) -> int:
    """Return the port of the private cluster in *directory*. The first process to ask picks it."""
    path = directory / "port"
    if not path.exists():
        with suppress(FileExistsError), atomic_file(path, replaces=False) as file:
            file.write(b"%d" % _reserve_port())
    return int(path.read_bytes())


def _reserve_port() -> int:
    """Return a free TCP port. Binding the same UDP port reserves it against other test runs."""
    offsets = (0, PEER_PORT_OFFSET, PROXY_PORT_OFFSET)
    for _ in range(PORT_ATTEMPTS):
        block = FIRST_TEST_PORT + len(offsets) * PEER_PORT_OFFSET * randbelow(PORT_BLOCKS)
        port = block + randbelow(PEER_PORT_OFFSET)
        with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as reservation:
            for offset in offsets:
                socket.create_server(("127.0.0.1", port + offset)).close()
            reservation.bind(("127.0.0.1", port))
            reservation.detach()  # It stays open until this process ends.
            return port
    raise ConfigError("no ports are free on loopback")
