"""Tests that an idle proxy rarely pings, and that its clients do not suffer from that."""

from collections import Counter

import pytest
from harness.virtual.cluster import Cluster
from harness.virtual.proxy import ProxyHarness
from tests.proxy.test_failover import FAULTS, fail_current_server

from multipaxos.chain import proxy_sessions
from multipaxos.proxy import server_connection
from multipaxos.proxy.server_connection import ServerConnection

WAITS = ("BLPOP q 0", "SUBSCRIBE news", "CLIENT SETNAME worker")


@pytest.fixture
def pings(monkeypatch: pytest.MonkeyPatch) -> Counter[object]:
    """Count the pings to each server."""
    counts = Counter[object]()
    send = ServerConnection.send

    def counting_send(connection: ServerConnection, messages: list[object]) -> None:
        counts[connection.server] += messages.count(server_connection.Ping())
        send(connection, messages)

    monkeypatch.setattr(ServerConnection, "send", counting_send)
    return counts


@pytest.fixture
def rare_pings(monkeypatch: pytest.MonkeyPatch) -> None:
    """Rule out that an idle proxy happens to ping at the right moment."""
    monkeypatch.setattr("multipaxos.proxy.upstream.IDLE_PING_SECONDS", 60)
    monkeypatch.setattr("multipaxos.proxy.upstream.STANDBY_PING_SECONDS", 60)


def test_an_idle_proxy_rarely_pings(
    cluster: Cluster, harness: ProxyHarness, pings: Counter[object]
) -> None:
    harness.connect("SET k v")

    cluster.run(10)

    *to_followers, to_master = sorted(pings.values())
    assert to_master <= 5
    assert max(to_followers) <= 1


@pytest.mark.parametrize("command", WAITS)
def test_for_a_waiting_client_only_the_master_is_pinged_often(
    cluster: Cluster, harness: ProxyHarness, pings: Counter[object], command: str
) -> None:
    harness.connect(command)

    cluster.run(10)

    *to_followers, to_master = sorted(pings.values())
    assert to_master >= 30
    assert max(to_followers) <= 1


def test_all_servers_are_pinged_often_while_a_request_is_in_flight(
    cluster: Cluster, harness: ProxyHarness, pings: Counter[object]
) -> None:
    harness.connect().repeat("INCR", "n")

    cluster.run(1)

    assert len(pings) == 3
    assert min(pings.values()) >= 3


@pytest.mark.usefixtures("rare_pings")
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("command", ["INCR n", "GET n", "INFO"])
def test_the_first_call_after_a_rest_soon_finds_the_new_master(
    cluster: Cluster, harness: ProxyHarness, fault: str, command: str
) -> None:
    client = harness.connect()
    cluster.run(1)
    fail_current_server(cluster, harness, fault)
    cluster.run(2)

    client.send(command.split())
    cluster.run(0.25)

    (reply,) = client.read()
    assert not str(reply).startswith("-")


@pytest.mark.usefixtures("rare_pings")
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("command", WAITS)
def test_a_waiting_client_follows_the_new_master_at_once(
    cluster: Cluster, harness: ProxyHarness, fault: str, command: str
) -> None:
    harness.connect(command)
    cluster.run(2)

    fail_current_server(cluster, harness, fault)
    cluster.run_until(lambda: cluster.master)
    cluster.run(0.3)

    assert harness.current_server == cluster.master


@pytest.mark.usefixtures("rare_pings")
def test_a_name_that_is_set_after_an_unnoticed_failover_reaches_the_new_master(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    client = harness.connect()
    fail_current_server(cluster, harness, "frozen")
    cluster.run(2)

    client.send(("CLIENT", "SETNAME", "worker"))
    cluster.run(0.25)

    assert " name=worker " in cluster.ask("CLIENT LIST")


@pytest.mark.usefixtures("rare_pings")
def test_a_write_succeeds_although_the_proxy_has_missed_many_links(
    cluster: Cluster, harness: ProxyHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A request names the newest link that the proxy knows, and is refused if that is too old."""
    monkeypatch.setattr(proxy_sessions, "SESSIONS_MAX", 2)
    client = harness.connect()
    for _ in range(4):
        other = ProxyHarness(cluster)
        cluster.run(0.3)
        other.ask("INCR n")

    client.send(("INCR", "n"))
    cluster.run(0.25)

    assert client.read() == [5]
