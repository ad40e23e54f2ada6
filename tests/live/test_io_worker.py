"""A client notices nothing when an I/O worker serves its connection."""

import os
import signal
import socket
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest
from tests.live.cluster import WAIT_SECONDS_MAX, LiveCluster
from tests.runtime.clients import request

from multipaxos.instruments.cli.processes import wait_until
from multipaxos.runtime.redis.commands.resp import bulk
from multipaxos.runtime.redis.port.connection import SIMPLE_IN_A_ROW

pytestmark = [
    pytest.mark.live,
    pytest.mark.usefixtures("forked"),
    pytest.mark.skipif(sys.platform != "linux", reason="workers need Linux"),
]


class BusyClient:
    """A connection to server A, and the processes of that server's *io_workers*."""

    def __init__(self, cluster: LiveCluster) -> None:
        address, parent = cluster.config.servers["A"].client, cluster.processes["A"].pid
        self.socket = socket.create_connection((address.host, address.port), WAIT_SECONDS_MAX)
        self.replies = self.socket.makefile("rb")
        self.io_workers = [each for each in Path("/proc").glob("[0-9]*") if is_child(each, parent)]

    def expect(self, sent: bytes, reply: bytes) -> None:
        """Send bytes, and demand this *reply*."""
        self.socket.sendall(sent)
        assert self.replies.read(len(reply)) == reply

    def get_handed_off(self) -> None:
        """Write until an I/O worker has the connection: a third socket beside its two channels."""

        def is_handed_off() -> bool:
            for _ in range(SIMPLE_IN_A_ROW + 2):
                self.expect(request("SET", "k", "v"), b"+OK\r\n")
            return all(sum(map(Path.is_socket, each.glob("fd/*"))) >= 3 for each in self.io_workers)

        assert wait_until(is_handed_off, seconds=WAIT_SECONDS_MAX)

    def close(self) -> None:
        """Disconnect."""
        self.replies.close()
        self.socket.close()


def is_child(process: Path, parent: int) -> bool:
    """Tell whether *parent* started *process*."""
    try:
        return b"\nPPid:\t%d\n" % parent in (process / "status").read_bytes()
    except OSError:
        return False


@pytest.fixture
def cluster(tmp_path: Path, io_workers: int) -> Iterator[LiveCluster]:
    """Run three servers, of which A has so many *io_workers* as processes."""
    cluster = LiveCluster(tmp_path, master=True, settings={})
    try:
        cluster.start("A", options=["--quiet", f"--io-workers={io_workers}"])
        cluster.start("B", "C", options=["--quiet"])
        cluster.wait_until_all_vote("A", "B", "C")
        yield cluster
    finally:
        cluster.end()


@pytest.mark.parametrize("io_workers", [0, 1])
def test_a_handed_off_connection_supports_all_commands(cluster: LiveCluster) -> None:
    """Pipelines, transactions, any bytes and long replies work; a lost majority is reported."""
    long = "x" * 1_000_000
    with closing(BusyClient(cluster)) as client:
        for sent, reply in [
            (request("INCR", "n") * 2 + b"PING\r\n", b":1\r\n:2\r\n+PONG\r\n"),
            (request("SET", "long", long), b"+OK\r\n"),
            (request("MGET", *["long"] * 5), b"*5\r\n" + bulk(long) * 5),
            (request("SET", "bytes", b"\xff\r\n"), b"+OK\r\n"),
            (request("GET", "bytes"), bulk(b"\xff\r\n")),
            (request("MULTI"), b"+OK\r\n"),
        ]:
            client.get_handed_off()
            client.expect(sent, reply)
        client.expect(request("INCR", "n"), b"+QUEUED\r\n")
        client.expect(request("EXEC"), b"*1\r\n:3\r\n")

        client.get_handed_off()
        cluster.kill("B", "C")
        client.socket.sendall(request("INCR", "n"))
        assert b"too few servers answer" in client.replies.readline()
        client.socket.shutdown(socket.SHUT_WR)
        assert client.replies.read() == b""


@pytest.mark.parametrize("io_workers", [1])
def test_a_server_outlives_its_worker(cluster: LiveCluster) -> None:
    """The worker's clients are disconnected, and can connect again."""
    with closing(BusyClient(cluster)) as client:
        client.get_handed_off()
        (worker,) = client.io_workers
        os.kill(int(worker.name), signal.SIGKILL)
        with suppress(ConnectionError):
            assert client.replies.read() == b""

    with closing(BusyClient(cluster)) as client:
        client.get_handed_off()
        client.expect(request("GET", "k"), bulk("v"))
