"""A client notices nothing when the server hands its connection off to the I/O worker."""

import socket
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest
from harness.live.cluster import WAIT_SECONDS_MAX, LiveCluster
from harness.virtual.clients import request

from multipaxos.front_end.commands.resp import bulk
from multipaxos.front_end.port.hand_off import UNPIPELINED_BEFORE_HAND_OFF
from multipaxos.instruments.cli.server_harness import wait_until

pytestmark = [
    pytest.mark.live,
    pytest.mark.usefixtures("forked"),
    pytest.mark.skipif(sys.platform != "linux", reason="the worker needs Linux"),
]


class BusyClient:
    """A connection to server A."""

    def __init__(self, cluster: LiveCluster) -> None:
        address = cluster.config.servers["A"].client
        self.socket = socket.create_connection((address.host, address.port), WAIT_SECONDS_MAX)
        self.replies = self.socket.makefile("rb")
        self._descriptors = Path(f"/proc/{cluster.processes['A'].pid}/fdinfo")

    def expect(self, sent: bytes, reply: bytes) -> None:
        """Send *sent*, and assert that the server answers with *reply*."""
        self.socket.sendall(sent)
        assert self.replies.read(len(reply)) == reply

    def write_until_handed_off(self) -> None:
        """Write until the I/O worker has taken over the connection."""

        def is_handed_off() -> bool:
            for _ in range(UNPIPELINED_BEFORE_HAND_OFF + 2):
                self.expect(request("SET", "k", "v"), b"+OK\r\n")
            with suppress(FileNotFoundError):
                # fdinfo has "tfd:" for an epoll instance that watches something. The main loop's
                # always does, and the worker's only once it has a connection.
                descriptions = (path.read_text() for path in self._descriptors.iterdir())
                return sum("tfd:" in description for description in descriptions) == 2
            return False

        assert wait_until(is_handed_off, seconds=WAIT_SECONDS_MAX)

    def close(self) -> None:
        self.replies.close()
        self.socket.close()


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LiveCluster]:
    """Run three servers."""
    cluster = LiveCluster(tmp_path, master=True, settings={})
    try:
        cluster.start("A", options=["--quiet"])
        cluster.start("B", "C", options=["--quiet"])
        cluster.wait_until_serving("A", "B", "C")
        yield cluster
    finally:
        cluster.close()


def test_a_handed_off_connection_supports_all_commands(cluster: LiveCluster) -> None:
    large_value = "x" * 1_000_000
    with closing(BusyClient(cluster)) as client:
        for sent, reply in [
            (request("INCR", "n") * 2 + b"PING\r\n", b":1\r\n:2\r\n+PONG\r\n"),
            (request("SET", "long", large_value), b"+OK\r\n"),
            (request("MGET", *["long"] * 5), b"*5\r\n" + bulk(large_value) * 5),
            (request("SET", "bytes", b"\xff\r\n"), b"+OK\r\n"),
            (request("GET", "bytes"), bulk(b"\xff\r\n")),
            (request("MULTI"), b"+OK\r\n"),
        ]:
            client.write_until_handed_off()
            client.expect(sent, reply)
        client.expect(request("INCR", "n"), b"+QUEUED\r\n")
        client.expect(request("EXEC"), b"*1\r\n:3\r\n")

        client.write_until_handed_off()
        cluster.kill("B", "C")
        client.socket.sendall(request("INCR", "n"))
        assert b"too few servers answer" in client.replies.readline()
        client.socket.shutdown(socket.SHUT_WR)
        assert client.replies.read() == b""
