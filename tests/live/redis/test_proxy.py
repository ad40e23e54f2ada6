"""
``multipaxos proxy`` forwards Redis clients to the cluster, and hides failovers from them.

Here it runs as a real process, between redis-py and servers that require TLS and a password.
"""

import json
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest
import redis
from harness.certificates import CertificateAuthority
from harness.live.cluster import UIDS, WAIT_SECONDS_MAX, LiveCluster, stop_and_check_servers
from redis.backoff import NoBackoff
from redis.retry import Retry

from multipaxos.instruments.cli.server_harness import loopback_servers, wait_until

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

NO_RETRY_OPTIONS: dict[str, Any] = {
    "retry": Retry(NoBackoff(), 0),
    "socket_timeout": WAIT_SECONDS_MAX,
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    directory = tmp_path_factory.mktemp("proxy")
    cluster = LiveCluster(directory, master=True)
    CertificateAuthority(directory).issue("server")
    (directory / "password").touch(0o600)
    (directory / "password").write_text("secret")
    cluster.config_path.write_text(
        f'client_password_file = "password"\n{cluster.config_path.read_text()}'
        '[tls]\ncertificate_file = "server.crt"\nkey_file = "server.key"\nca_file = "ca.crt"\n'
    )
    try:
        cluster.start(*UIDS, options=["--quiet"])
        yield cluster
    finally:
        stop_and_check_servers(cluster.all_processes)


@contextmanager
def running_proxy(cluster: LiveCluster, *options: str) -> Iterator[Any]:
    command = [sys.executable, "-m", "multipaxos", "proxy", "--config", str(cluster.config_path)]
    command += ["--log-format", "json", "--timeout", "60", *options]
    # The tests may run under nohup.
    previous_handler = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    signal.signal(signal.SIGHUP, previous_handler)
    with process:
        try:
            yield process
        finally:
            process.kill()


def wait_for_log_event(process: Any, event: str) -> str:
    """Wait for a line of the log about *event*, and return its text."""
    return next(
        str(record["text"])
        for record in map(json.loads, process.stdout)
        if record["event"] == event
    )


def test_a_unix_socket_is_taken_over_only_from_a_dead_proxy(cluster: LiveCluster) -> None:
    path = str(cluster.directory / "s")
    with running_proxy(cluster, "--listen", path) as first:
        wait_for_log_event(first, "start")
        with running_proxy(cluster, "--listen", path) as second:
            assert "Address already in use" in second.stdout.read()
            assert second.wait() == 2

    with running_proxy(cluster, "--listen", path) as third:
        wait_for_log_event(third, "start")
        with redis.Redis(unix_socket_path=path, password="secret", **NO_RETRY_OPTIONS) as client:
            assert client.set("a", "b")
        for password in (None, "wrong"):
            unauthenticated = redis.Redis(
                unix_socket_path=path, password=password, **NO_RETRY_OPTIONS
            )
            with unauthenticated, pytest.raises(redis.AuthenticationError):
                unauthenticated.get("a")


def test_the_proxy_logs_an_untrusted_server_certificate(
    cluster: LiveCluster, tmp_path: Path
) -> None:
    wrong_ca_options = ["--tls-ca-file", str(CertificateAuthority(tmp_path).file)]

    with running_proxy(
        cluster, "--listen", str(cluster.directory / "t"), *wrong_ca_options
    ) as process:
        while "certificate" not in wait_for_log_event(process, "not ready"):
            pass


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells what is still in transit")
def test_a_slow_reader_gets_its_whole_reply_from_a_stopping_proxy(cluster: LiveCluster) -> None:
    """If its next command met a closed socket, the system would discard the rest of the reply."""
    # Get two free addresses. The names P and Q are arbitrary.
    listen, metrics = (server.client for server in loopback_servers("PQ").values())
    options = ("--listen", str(listen), "--metrics", str(metrics))
    element = b"x" * 30_000
    with running_proxy(cluster, *options) as process, socket.socket() as slow:
        wait_for_log_event(process, "start")
        with redis.Redis(*listen.endpoint, password="secret", **NO_RETRY_OPTIONS) as client:
            client.rpush("q", element)
        slow.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        with socket.create_connection(listen.endpoint) as idle, slow.makefile("rb") as replies:
            slow.connect(listen.endpoint)
            slow.sendall(b"AUTH secret\r\nLPOP q\r\n")
            assert replies.readline() + replies.readline() == b"+OK\r\n$30000\r\n"

            process.send_signal(signal.SIGHUP)  # Begins a graceful shutdown.
            assert not idle.recv(1)
            with suppress(OSError):  # This reply comes after the proxy's pass over connections.
                urlopen(f"http://{metrics}/healthz").close()
            slow.sendall(b"PING\r\n")

            assert replies.read(len(element)) == element
        assert (wait_for_log_event(process, "stop"), process.wait()) == ("has stopped", 0)


def test_increments_apply_exactly_once_while_masters_pause_and_crash(cluster: LiveCluster) -> None:
    listen, metrics = (server.client for server in loopback_servers("PQ").values())
    counts: list[Any] = []

    def count() -> None:
        while not client.exists("end"):
            counts.append(client.incr("n"))

    def wait_for_progress() -> None:
        goal = len(counts) + 30
        assert wait_until(lambda: len(counts) > goal or counting.done(), seconds=WAIT_SECONDS_MAX)

    with (
        ThreadPoolExecutor() as threads,
        running_proxy(cluster, "--listen", str(listen), "--metrics", str(metrics)) as process,
        redis.Redis(*listen.endpoint, password="secret", **NO_RETRY_OPTIONS) as client,
    ):
        wait_for_log_event(process, "start")
        counting = threads.submit(count)
        execute = client.execute_command
        wait_for_progress()
        master_name = execute("INFO")["uid"]
        (frozen := cluster.processes[master_name]).pause()
        wait_for_progress()
        frozen.resume()
        cluster.kill(execute("INFO")["uid"])
        wait_for_progress()
        client.set("end", 1)
        counting.result()
        with urlopen(f"http://{metrics}/metrics") as page:
            metrics_text = page.read().decode()
        process.terminate()

        assert counts == [*range(1, len(counts) + 1)]
        assert "multipaxos_proxy_timeouts_total 0.0" in metrics_text
        assert (wait_for_log_event(process, "stop"), process.wait()) == ("has stopped", 0)


def test_control_characters_reach_the_log_escaped(cluster: LiveCluster) -> None:
    """A client chooses the name of an unknown command, so the logged text is untrusted."""
    address = loopback_servers("P")["P"].client
    with running_proxy(cluster, "--listen", str(address)) as process:
        wait_for_log_event(process, "start")
        with (
            redis.Redis(*address.endpoint, password="secret", **NO_RETRY_OPTIONS) as client,
            pytest.raises(redis.ResponseError),
        ):
            client.execute_command("\x1b[2J\a")

        assert wait_for_log_event(process, "refused").startswith(r"refused \x1b[2J\x07 ")
