"""
The least that a Twisted program must do for a replicated write: receive, sync, and answer.

``floor_server.py FILE HOST PEER_PORT [CLIENT_PORT FOLLOWERS_HOST FOLLOWER_PORT...]``. The leader
parses nothing, and takes whatever arrives from a client for one write. It has no protocol: nothing
is repeated, and nobody is elected.
"""

import os
import sys
from typing import Any

from twisted.internet import reactor as default_reactor
from twisted.internet.protocol import DatagramProtocol, Factory, Protocol
from typing_extensions import override

FILE_BYTES = 2**22
reactor: Any = default_reactor


class Log:
    """A file that is overwritten in a circle, so that a sync changes no metadata."""

    def __init__(self, path: str) -> None:
        self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT)
        self._offset = 0
        os.write(self._descriptor, bytes(FILE_BYTES))
        os.fsync(self._descriptor)

    def save(self, record: bytes) -> None:
        """Make *record* durable."""
        os.pwrite(self._descriptor, record, self._offset)
        os.fdatasync(self._descriptor)
        self._offset = (self._offset + len(record)) % FILE_BYTES


class Peer(DatagramProtocol):
    """Saves a request and answers it; as the leader of *followers*, it waits for one answer."""

    def __init__(self, log: Log, followers: list[tuple[str, int]]) -> None:
        self._log = log
        self._followers = followers
        self._writes = 0
        self._waiting: dict[bytes, Any] = {}

    def propose(self, request: bytes, client: Any) -> None:
        """Send *request* to the followers, and save it meanwhile."""
        self._writes += 1
        number = b"%16d" % self._writes
        self._waiting[number] = client
        for follower in self._followers:
            self._send(number + request, follower)
        self._log.save(request)

    @override
    def datagramReceived(self, datagram: bytes, addr: tuple[str, int]) -> None:
        if not self._followers:
            self._log.save(datagram)
            self._send(datagram[:16], addr)
        elif client := self._waiting.pop(datagram, None):
            client.send(b"+OK\r\n")

    def _send(self, datagram: bytes, address: tuple[str, int]) -> None:
        port: Any = self.transport
        port.getHandle().sendto(datagram, address)


class Client(Protocol):
    """A client of the *leader*."""

    def __init__(self, leader: Peer) -> None:
        self._leader = leader

    @override
    def dataReceived(self, data: bytes) -> None:
        connection: Any = self.transport
        self._leader.propose(data, connection.getHandle())


def main() -> None:
    """Serve until a signal comes."""
    path, host, peer_port, *of_leader = sys.argv[1:]
    peer = Peer(Log(path), [(of_leader[1], int(port)) for port in of_leader[2:]])
    reactor.listenUDP(int(peer_port), peer, interface=host)
    if of_leader:
        factory: Any = Factory()
        factory.protocol = lambda: Client(peer)
        reactor.listenTCP(int(of_leader[0]), factory, backlog=1024, interface="127.0.0.1")
    os.write(sys.stdout.fileno(), b"ready\n")
    reactor.run()


if __name__ == "__main__":
    main()
