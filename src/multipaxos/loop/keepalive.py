"""
Closes a connection if the host at its other end has vanished without closing it.

TCP keepalive detects this on an idle connection. But it does not work while sent data is
unacknowledged: in that case, Linux retransmits the data for a quarter of an hour. The option
TCP_USER_TIMEOUT would shorten that time, but it would also drop a live client that merely pauses
reading. So we regularly ask the kernel which connections get no acknowledgements.

Detection takes up to a minute. Before Linux 6.15, it takes up to six minutes if the client had
stopped reading.
"""

import socket
import struct
import sys
from collections.abc import Callable
from typing import Any

from multipaxos.configuration.address import Address
from multipaxos.loop.reactor import Scheduler, Timeout
from multipaxos.system.calls import optional_call

IDLE_SECONDS = 20
"""How long a connection must be silent before the kernel probes it."""
PROBE_SECONDS = 10
"""The interval between two probes."""
PROBES = 3
"""The number of unanswered probes after which the kernel gives up."""
UNACKNOWLEDGED_SECONDS = 45
"""
How long a host must have acknowledged nothing before it counts as gone. In addition, it must have
left at least ``PROBES`` probes or retransmissions unanswered.
"""
POLL_SECONDS = 3.0
"""
The interval at which the connections are checked.

It is short enough to find a vanished host before the kernel gives up on it. That matters because
only the connections that we close ourselves are logged.
"""
TCP_RTO_MAX_MS = 44
"""
The number that identifies Linux's socket option of this name. Python has no constant for it.

The option exists since Linux 6.15. We use it to limit the interval at which TCP probes a client
that has stopped reading.
"""

_OPTIONS = [
    (getattr(socket, name), value)
    for name, value in {
        "TCP_KEEPIDLE": IDLE_SECONDS,
        "TCP_KEEPALIVE": IDLE_SECONDS,  # This is what macOS calls TCP_KEEPIDLE.
        "TCP_KEEPINTVL": PROBE_SECONDS,
        "TCP_KEEPCNT": PROBES,
    }.items()
    if hasattr(socket, name)
]
_TCP_INFO = struct.Struct("2xBB52xI")
"""Three fields of Linux' tcp_info: tcpi_retransmits, tcpi_probes and tcpi_last_ack_recv (ms)."""
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)  # SO_LINGER: enabled, with a timeout of 0.


class Keepalive:
    """
    Watches accepted connections, and closes those whose remote host has vanished.

    It works directly on the sockets, not on Twisted's transports. So it keeps watching a connection
    that is handed over to another kind of transport, as happens with TLS.
    """

    def __init__(self, clock: Scheduler, alert: Callable[..., None]) -> None:
        """Use *alert* to log the connections that we close."""
        self._clock = clock
        self._alert = alert
        self._sockets: dict[int, socket.socket] = {}
        """The watched sockets, by file descriptor."""
        self._poll_timer = Timeout()
        """The timer of the next check. It runs only while there are sockets to watch."""

    def watch_port(self, port: Any) -> None:
        """Watch each connection that Twisted's listening *port* accepts from now on."""
        make_transport = port.transport

        def accepted(handle: socket.socket, *arguments: object) -> object:
            self.add(handle)
            return make_transport(handle, *arguments)

        port.transport = accepted

    def close(self) -> None:
        """Stop watching all connections."""
        self._sockets.clear()
        self._poll_timer.cancel()

    def add(self, handle: socket.socket) -> None:
        """Watch the connected socket *handle*."""
        with optional_call:  # The client may be gone already.
            handle.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in _OPTIONS:
            with optional_call:
                handle.setsockopt(socket.IPPROTO_TCP, option, value)
        if sys.platform == "linux":
            with optional_call:
                handle.setsockopt(socket.IPPROTO_TCP, TCP_RTO_MAX_MS, 1000 * PROBE_SECONDS)
            if not self._sockets:
                self._poll_timer.set(self._clock, POLL_SECONDS, self._close_dead_connections)
            self._sockets[handle.fileno()] = handle

    def _close_dead_connections(self) -> None:
        self._sockets = {
            descriptor: watched
            for descriptor, watched in self._sockets.items()
            if watched.fileno() == descriptor
        }
        closed_peers = []
        for descriptor, handle in tuple(self._sockets.items()):
            with optional_call:
                if _has_vanished(handle):
                    del self._sockets[descriptor]
                    closed_peers.append(handle.getpeername())
                    with optional_call:
                        handle.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
                    # Shutting the socket down is enough. The code that serves this connection will
                    # notice at its next read or write.
                    handle.shutdown(socket.SHUT_RDWR)
        if closed_peers:
            count = len(closed_peers)
            host, port, *_ = closed_peers[0]
            address = str(Address(host=host, port=port))
            subject = f"{count} connections, the first" if count > 1 else "a connection"
            text = f"closes {subject} from {address}: its host no longer answers"
            self._alert("host vanished", text, count=count, address=address)
        if self._sockets:
            self._poll_timer.set(self._clock, POLL_SECONDS, self._close_dead_connections)


def _has_vanished(handle: socket.socket) -> bool:
    tcp_info = handle.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    if len(tcp_info) < _TCP_INFO.size:
        return False  # QEMU gives only four bytes.
    retransmissions, probes, silent_milliseconds = _TCP_INFO.unpack(tcp_info)
    is_silent: bool = silent_milliseconds >= 1000 * UNACKNOWLEDGED_SECONDS
    return is_silent and retransmissions + probes >= PROBES
