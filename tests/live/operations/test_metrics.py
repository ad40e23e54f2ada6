"""The HTTP endpoints of real servers: Prometheus metrics, ``/healthz`` and ``/readyz``."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from http.client import HTTPConnection
from pathlib import Path

import pytest
from harness.live.cluster import SHORT_TIMEOUT_SETTINGS, UIDS, WAIT_SECONDS_MAX, LiveCluster
from prometheus_client.parser import text_string_to_metric_families as parse

from multipaxos.configuration.address import Address
from multipaxos.configuration.config import Config
from multipaxos.instruments.cli.server_harness import (
    ServerProcess,
    free_ports,
    terminate_all,
    wait_until,
    write_config,
)

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]


@contextmanager
def running_cluster_with_metrics(directory: Path) -> Iterator[LiveCluster]:
    cluster = LiveCluster(directory, master=False)
    servers = {
        uid: replace(server, metrics=Address(host="127.0.0.1", port=port))
        for (uid, server), port in zip(
            cluster.config.servers.items(), free_ports(3, socket.SOCK_STREAM), strict=True
        )
    }
    cluster.config = Config(cluster="live", servers=servers)
    write_config(cluster.config_path, cluster.config, SHORT_TIMEOUT_SETTINGS)
    try:
        cluster.start(*UIDS)
        cluster.wait_until_serving(*UIDS)
        yield cluster
    finally:
        cluster.close()


def metrics_address(cluster: LiveCluster, uid: str) -> Address:
    address = cluster.config.servers[uid].metrics
    assert address is not None
    return address


def http_get(address: Address, path: str) -> tuple[int, str]:
    connection = HTTPConnection(address.host, address.port, timeout=WAIT_SECONDS_MAX)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


def scrape_metrics(address: Address) -> dict[str, float]:
    """Return each sample's value, keyed by its name and label values."""
    status, text = http_get(address, "/metrics")
    assert status == 200
    return {
        f"{sample.name} {' '.join(sample.labels.values())}".strip(): sample.value
        for family in parse(text)
        for sample in family.samples
    }


def test_the_metrics_match_what_clients_saw(tmp_path: Path) -> None:
    with running_cluster_with_metrics(tmp_path) as cluster:
        address = metrics_address(cluster, "A")
        first = cluster.propose("A", "first").link  # The link that holds this write via server A.
        before = scrape_metrics(address)

        links = [cluster.propose("A", f"value {number}").link for number in range(10)]

        after = scrape_metrics(address)

    def increase(name: str) -> float:
        return after[name] - before[name]

    assert after["multipaxos_link_in_progress"] == links[-1] + 1
    assert increase("multipaxos_links_resolved_total") == links[-1] - first
    assert increase("multipaxos_requests_total SET chosen") == 10
    assert increase("multipaxos_request_seconds_count write") == 10
    assert increase("multipaxos_messages_sent_total Accept") >= 20
    assert increase("multipaxos_messages_received_total Accepted") >= 10
    assert increase("multipaxos_save_seconds_count") >= 20
    assert 0 < after["multipaxos_peer_silence_seconds B"] < WAIT_SECONDS_MAX


def test_a_server_is_ready_only_while_it_reaches_a_majority(tmp_path: Path) -> None:
    with running_cluster_with_metrics(tmp_path) as cluster:
        addresses = {uid: metrics_address(cluster, uid) for uid in UIDS}

        def is_ready(uid: str) -> bool:
            return http_get(addresses[uid], "/readyz") == (200, "ok\n")

        for uid in UIDS:
            assert wait_until(lambda uid=uid: is_ready(uid), seconds=WAIT_SECONDS_MAX)  # type: ignore[misc]
        cluster.kill("B", "C")

        assert wait_until(lambda: not is_ready("A"), seconds=WAIT_SECONDS_MAX)
        status, reason = http_get(addresses["A"], "/readyz")
        assert status == 503
        assert reason.endswith("it needs 1 more of B, C\n")
        assert http_get(addresses["A"], "/healthz") == (200, "ok\n")
        assert scrape_metrics(addresses["A"])["multipaxos_ready"] == 0

        cluster.start("B")
        assert wait_until(lambda: is_ready("A"), seconds=WAIT_SECONDS_MAX)
        assert wait_until(lambda: is_ready("B"), seconds=WAIT_SECONDS_MAX)


def test_the_metrics_option_overrides_the_configuration(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, master=False)
    port, configured_port = free_ports(2, socket.SOCK_STREAM)
    configured = replace(
        cluster.config.server("A"), metrics=Address(host="127.0.0.1", port=configured_port)
    )
    servers = {**cluster.config.servers, "A": configured}
    write_config(
        cluster.config_path, Config(cluster="live", servers=servers), SHORT_TIMEOUT_SETTINGS
    )
    option = ["--metrics", f"127.0.0.1:{port}"]
    processes = [ServerProcess("A", [*cluster.options, *option])]
    try:
        assert wait_until(lambda: processes[0].is_ready, seconds=WAIT_SECONDS_MAX)
        assert any(f"HTTP 127.0.0.1:{port} for metrics" in line for line in processes[0].lines)
        assert http_get(Address(host="127.0.0.1", port=port), "/healthz")[0] == 200
        status, reason = http_get(Address(host="127.0.0.1", port=port), "/readyz")
        assert (status, reason[:22]) == (503, "it has no memory yet, ")

        processes.append(ServerProcess("B", [*cluster.options, *option]))
        assert wait_until(lambda: processes[1].exit_code is not None, seconds=WAIT_SECONDS_MAX)
        assert processes[1].exit_code == 2
        output = "\n".join(processes[1].lines)
        assert f"cannot listen on TCP 127.0.0.1:{port}: Address already in use" in output
        assert is_port_closed(configured_port)
    finally:
        terminate_all(processes)


def is_port_closed(port: int) -> bool:
    try:
        http_get(Address(host="127.0.0.1", port=port), "/")
    except ConnectionRefusedError:
        return True
    return False


GARBAGE = {
    "a length of 5,000 digits": b"GET / HTTP/1.1\r\nContent-Length: " + b"9" * 5000 + b"\r\n\r\n",
    "a body": b"POST /metrics HTTP/1.1\r\nContent-Length: 3\r\n\r\nabc",
    "no HTTP": bytes(range(256)) * 400,
}


def test_garbage_at_the_http_port_does_not_stop_the_server(tmp_path: Path) -> None:
    with running_cluster_with_metrics(tmp_path) as cluster:
        address = metrics_address(cluster, "A")
        for garbage in GARBAGE.values():
            with socket.create_connection((address.host, address.port), timeout=60) as connection:
                connection.sendall(garbage)
                try:
                    while connection.recv(4096):
                        pass
                except ConnectionResetError:
                    pass  # It was closed before everything was read.

        assert http_get(address, "/healthz") == (200, "ok\n")
        assert cluster.propose("A", "still here").link > 0
