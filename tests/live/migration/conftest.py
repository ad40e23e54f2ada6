"""Fixtures for the sources and targets of ``multipaxos migrate``, which copies Redis data."""

import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from redis import Redis
from tests.live.migration.servers import endpoint_of, running_redis, wait_for

from multipaxos.instruments.cli.server_harness import free_ports
from multipaxos.testing import temporary_store


@pytest.fixture
def redis(tmp_path: Path) -> Iterator[Any]:
    """Return a client of a Redis."""
    with running_redis(tmp_path) as client:
        yield client


@pytest.fixture
def other_redis(tmp_path: Path) -> Iterator[Any]:
    """Return a client of a second Redis."""
    with running_redis(tmp_path) as client:
        yield client


@pytest.fixture
def cluster() -> Iterator[Any]:
    """Yield a Redis client of a multipaxos cluster with one server."""
    with temporary_store() as store:
        host, port = store.addresses[0].rsplit(":", 1)
        with Redis(host, int(port), protocol=2) as client:
            yield client


@pytest.fixture
def proxy(cluster: Any) -> Iterator[str]:
    """Yield the URL of our Redis proxy, which forwards commands to *cluster*."""
    (port,) = free_ports(1, socket.SOCK_STREAM)
    command = [sys.executable, "-m", "multipaxos", "proxy", "--listen", f"127.0.0.1:{port}"]
    command += ["--via", "{}:{}".format(*endpoint_of(cluster))]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            with Redis("127.0.0.1", port, protocol=2) as client:
                wait_for(client.ping)
            yield f"redis://127.0.0.1:{port}"
        finally:
            process.kill()
