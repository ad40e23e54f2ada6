"""Real servers that require TLS work with redis-py, redis-cli, our client library and our CLI."""

import asyncio
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis
import redis.asyncio
from harness.certificates import CertificateAuthority
from harness.live.cluster import UIDS, WAIT_SECONDS_MAX, LiveCluster, stop_and_check_servers
from redis.sentinel import Sentinel

from multipaxos import NotReachableError, connect, connect_async

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

needs_redis_tools = pytest.mark.skipif(
    shutil.which("redis-cli") is None,
    reason="needs Debian's redis-tools: apt-get install redis-tools",
)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    directory = tmp_path_factory.mktemp("tls")
    cluster = LiveCluster(directory, master=True)
    authority = CertificateAuthority(directory)
    authority.issue("server")
    with cluster.config_path.open("a", encoding="utf-8") as file:
        file.write(
            '[tls]\ncertificate_file = "server.crt"\nkey_file = "server.key"\nca_file = "ca.crt"\n'
        )
    try:
        cluster.start(*UIDS, options=["--quiet"])
        with connect(cluster.addresses, tls_ca_file=authority.file, timeout_seconds=60) as store:
            store.set("greeting", "hello")
        yield cluster
    finally:
        stop_and_check_servers(cluster.all_processes)


@pytest.fixture
def ca_file(cluster: LiveCluster) -> str:
    return str(cluster.directory / "ca.crt")


def client_port(cluster: LiveCluster, uid: str = "A") -> int:
    return cluster.config.servers[uid].client.port


def run_cli(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "multipaxos", *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


def test_redis_py_works_over_tls(cluster: LiveCluster, ca_file: str) -> None:
    port = client_port(cluster)
    options: Any = {"ssl": True, "ssl_ca_certs": ca_file, "decode_responses": True}

    async def get() -> object:
        async with redis.asyncio.Redis(port=port, **options) as client:
            return await client.get("greeting")

    with redis.Redis(port=port, **options) as client:
        client.set("large", "x" * 300_000)
        assert client.get("large") == "x" * 300_000
    assert asyncio.run(get()) == "hello"
    sentinel = Sentinel([("127.0.0.1", port)], sentinel_kwargs=options, **options)
    # The Sentinel service name is the cluster's name, "live".
    assert sentinel.master_for("live").get("greeting") == "hello"


@needs_redis_tools
def test_redis_cli_works_over_tls(cluster: LiveCluster, ca_file: str) -> None:
    def redis_cli_get(*options: str) -> str:
        command = ["redis-cli", "-p", str(client_port(cluster)), *options, "GET", "greeting"]
        result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        return result.stdout.strip()

    assert redis_cli_get("--tls", "--cacert", ca_file) == "hello"
    assert redis_cli_get() == "ERR this server takes clients with TLS only"


def test_our_library_works_over_tls(cluster: LiveCluster, ca_file: str) -> None:
    url = f"rediss://127.0.0.1:{client_port(cluster)}"

    async def get() -> object:
        async with connect_async(url, tls_ca_file=ca_file) as store:
            return await store.get("greeting")

    with connect(url, tls_ca_file=ca_file, timeout_seconds=WAIT_SECONDS_MAX) as store:
        assert store.get("greeting") == "hello"
        with store.watch("watched") as changes:
            store.set("watched", "x" * 300_000)
            assert next(changes).value == "x" * 300_000
    assert asyncio.run(get()) == "hello"
    with pytest.raises(NotReachableError, match="it takes clients with TLS only"):
        connect(cluster.addresses, password="secret", timeout_seconds=1)


def test_the_commands_work_over_tls(cluster: LiveCluster, ca_file: str, tmp_path: Path) -> None:
    config = ["--config", str(cluster.config_path)]
    # --via names the server to contact, in place of a configuration file.
    via = ["--via", f"rediss://127.0.0.1:{client_port(cluster, 'B')}"]

    assert run_cli("get", "greeting", *config).stdout == "hello\n"
    assert run_cli("get", "greeting", *via, "--tls-ca-file", ca_file).stdout == "hello\n"
    assert '"link"' in run_cli("status", "--json", *config).stdout
    refused = run_cli("history", *via)  # Unlike get, it does not try again until its timeout.
    assert refused.returncode == 1
    assert "from an unknown CA" in refused.stderr
    missing = run_cli("get", "greeting", *via, "--tls-ca-file", str(tmp_path / "none"))
    assert missing.returncode == 2
    assert missing.stderr == f"Error: Cannot read {tmp_path / 'none'}: No such file or directory\n"


def test_the_benchmark_works_over_tls(cluster: LiveCluster, ca_file: str) -> None:
    via = ["--via", f"rediss://{cluster.addresses}", "--tls-ca-file", ca_file]
    duration_options = ["--seconds", "0.3", "--warm-up", "0.1"]
    client_options = ["--clients", "2", "--pipeline", "4"]
    workload_options = ["--keys", "10", "--value-bytes", "20000", "--reads", "0.5"]

    result = run_cli("bench", *via, *duration_options, *client_options, *workload_options)

    assert result.returncode == 0, result.stderr
