"""A firewall that blocks TCP between the servers is reported before a large write needs TCP."""

import pytest
from harness.virtual.cluster import UIDS, Cluster
from harness.virtual.monitored_server import samples
from tests.runtime.fake_sockets import FakeReactor, MessengerHarness, envelope_to_a
from tests.runtime.test_blocked_tcp import sends_datagrams

from multipaxos.configuration.address import Address
from multipaxos.runtime.monitoring.metrics_and_health import ServerMonitor
from multipaxos.runtime.peers.tcp_checks import INTERVAL_SECONDS, SILENCE_SECONDS

ALARM = "MultipaxosTcpBlocked"


class FirewalledCluster(Cluster):
    """Server A really checks TCP. Connections to the ``closed_ports`` time out."""

    def __init__(self, closed_ports):
        self.closed_ports = closed_ports
        self.sockets = FakeReactor()
        super().__init__(options={"metrics": Address(host="127.0.0.1", port=9101)})

    def _connect_to_network(self, server):
        super()._connect_to_network(server)
        if server.uid == "A":
            self.reactor.connectTCP = self._connect
            server.messenger.tcp_checks.start(self.reactor, "127.0.0.1")

    def _connect(self, host, port, factory, *, timeout, **options):
        attempt = self.sockets.connectTCP(host, port, factory, timeout, **options)
        if port in self.closed_ports:
            self.reactor.callLater(timeout, attempt.fail)
        elif UIDS[port - 7101] in self.servers:
            factory.buildProtocol(None)
        else:
            attempt.fail()


def test_the_log_the_status_and_the_metrics_name_the_server_and_its_port(caplog):
    cluster = FirewalledCluster({7102})
    server = cluster.server
    ServerMonitor(server, server.back_end, server.metrics)

    cluster.run(30 - cluster.reactor.seconds())

    message = "cannot reach B on port 7102 by TCP"
    assert message in caplog.text
    assert server.status().to_dict()["alarms"][ALARM].startswith(message)
    assert samples(server.metrics)["peer_tcp_blocked{B,7102}"] == 1
    assert server.why_not_ready() is None


def test_the_alarm_ends_once_the_port_is_open():
    cluster = FirewalledCluster({7102, 7103})
    cluster.run(20)
    assert "B on port 7102 or C on port 7103" in cluster.server.alarms()[ALARM]

    cluster.closed_ports.clear()
    cluster.run(INTERVAL_SECONDS)

    assert cluster.server.alarms() == {}


def test_the_alarm_stays_when_a_large_write_has_silenced_the_peers():
    cluster = FirewalledCluster({7102, 7103})
    cluster.run(20)

    cluster.cut_off.add("A")
    cluster.run(2 * INTERVAL_SECONDS)

    assert ALARM in cluster.server.alarms()


@pytest.mark.parametrize("down_seconds", [1, 3, 8, 15])
def test_a_server_that_keeps_restarting_is_not_blamed_on_a_firewall(down_seconds):
    cluster = FirewalledCluster(set())

    for _ in range(8):
        cluster.stop("B")
        cluster.run(down_seconds)
        assert ALARM not in cluster.server.alarms()
        cluster.start("B")
        cluster.run(0.5)


def test_a_server_that_returns_behind_a_firewall_is_checked_at_once():
    cluster = FirewalledCluster(set())
    cluster.stop("B")
    cluster.closed_ports.add(7102)
    cluster.run(SILENCE_SECONDS)

    cluster.start("B")
    cluster.run(15)

    assert ALARM in cluster.server.alarms()


def test_an_open_port_is_tried_once_in_each_interval():
    cluster = FirewalledCluster(set())

    cluster.run(2.5 * INTERVAL_SECONDS)

    assert [attempt.address[1] for attempt in cluster.sockets.attempts].count(7102) == 3


def test_a_peer_that_large_messages_have_found_blocked_raises_the_alarm_too():
    cluster = FirewalledCluster(set())

    cluster.server.messenger.blocked_tcp.peers.add("C")

    assert "cannot reach C " in cluster.server.alarms()[ALARM]


@pytest.fixture
def server():
    server = MessengerHarness()
    server.messenger.tcp_checks.peer_heard("B")
    return server


def test_failed_checks_do_not_cut_a_peer_off(server):
    for _ in range(3):
        server.receive(envelope_to_a())
        server.last_attempt.fail()
        server.reactor.advance(INTERVAL_SECONDS)
        server.messenger.tcp_checks.peer_heard("B")

    assert server.messenger.tcp_checks.blocked_peers == {"B"}
    assert sends_datagrams(server)
    assert server.dropped == []


def test_one_failure_is_not_reported(server):
    server.last_attempt.fail()

    assert server.messenger.tcp_checks.blocked_peers == set()


def test_a_server_that_stops_leaves_no_check_behind(server):
    server.messenger.close()
    server.messenger.tcp_checks.peer_heard("B")

    assert [attempt.is_stopped for attempt in server.reactor.attempts] == [True]
