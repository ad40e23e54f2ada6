"""Runs our Redis proxy for ``multipaxos demo``, with a minimal Redis client that never retries."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from io import BufferedRWPair

from multipaxos.cli.framework.entry_point import CliFailureError
from multipaxos.instruments.cli.demo_cluster import WAIT_SECONDS_MAX, DemoCluster, verify
from multipaxos.instruments.cli.server_harness import PROGRAM, free_ports


class CounterClient:
    """Increments a counter over a single *connection*, and checks the replies."""

    def __init__(self, connection: BufferedRWPair) -> None:
        self._connection = connection
        self.sent = 0
        """How many increments were sent."""
        self.verified = 0
        """How many of those increments were answered with the right count."""

    def send(self, count: int) -> None:
        """Send *count* increments, without waiting."""
        self._connection.write(b"INCR count\r\n" * count)
        self._connection.flush()
        self.sent += count

    def check_replies(self) -> None:
        """Fail the demo unless each reply is one more than the last."""
        while self.verified < self.sent:
            self.verified += 1
            reply = self._connection.readline()
            verify(reply == b":%d\r\n" % self.verified, f"increment {self.verified} got {reply!r}")


@contextmanager
def connect_through_proxy(cluster: DemoCluster) -> Iterator[CounterClient]:
    """Run a proxy for *cluster*, and connect to it."""
    (port,) = free_ports(1, socket.SOCK_STREAM)
    command = [*PROGRAM, "proxy", f"--config={cluster.config_path}", f"--listen=127.0.0.1:{port}"]

    def connect() -> socket.socket | None:
        verify(proxy.poll() is None, f"the proxy ended with exit code {proxy.returncode}")
        with suppress(ConnectionRefusedError):
            return socket.create_connection(("127.0.0.1", port), WAIT_SECONDS_MAX)
        return None

    try:
        with (
            subprocess.Popen(
                [*command, f"--timeout={WAIT_SECONDS_MAX}", "--end-with-stdin"],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
            ) as proxy,
            cluster.wait_for(connect, "the proxy did not listen") as connected,
            connected.makefile("rwb") as connection,
        ):
            yield CounterClient(connection)
    except (ConnectionResetError, TimeoutError) as error:
        raise CliFailureError(f"the connection to the proxy failed: {error}") from error
