"""
Tests that all health reports are correct under every network partition of three servers.

An unhealthy server must also release its waiting clients: a waiter (blocked in BLPOP), a Pub/Sub
subscriber, and a watcher (which streams key changes with MULTIPAXOS WATCH).
"""

import json
from collections.abc import Iterator
from itertools import combinations, permutations
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from harness.virtual.cluster import UIDS, Cluster

from multipaxos.chain.messages import Envelope, IAmAt, WhereAreYou
from multipaxos.chain.settings import Settings
from multipaxos.cli.status import alarm_lines
from multipaxos.client.member_list import parse_member_list
from multipaxos.embedding.supervisor import EmbeddedSupervisor
from multipaxos.front_end.requests.interface import STALLED
from multipaxos.patroni.health import fault_tolerance_warning
from multipaxos.runtime.monitoring.metrics import Metrics
from multipaxos.runtime.monitoring.metrics_and_health import ServerMonitor
from multipaxos.runtime.operations.service_manager import ServiceManager
from multipaxos.system.memory import Headroom

DETECTION_SECONDS = 6
"""The time within which a server detects a partition."""
DISCONNECT_SECONDS = 5
"""The additional time within which an unhealthy server releases its waiting clients."""


def distinct_partitions(*, has_master: bool) -> Iterator[str]:
    """Yield each set of blocked routes, such as "A>B,C>A", up to symmetry. A is the master."""
    routes = list(permutations(UIDS, 2))
    orders = [order for order in permutations(UIDS) if order[0] == "A" or not has_master]
    renamings = [str.maketrans("ABC", "".join(order)) for order in orders]
    for count in range(len(routes) + 1):
        for partition in combinations(map(">".join, routes), count):
            if all(
                [*partition] <= sorted(route.translate(renaming) for route in partition)
                for renaming in renamings
            ):
                yield ",".join(partition)


class ObservedServer:
    """One server, with a waiter, a subscriber, a watcher and its monitors."""

    def __init__(self, cluster: Cluster, uid: str) -> None:
        self.cluster = cluster
        self.uid = uid
        self.server = cluster.servers[uid]
        self.waiter = cluster.connect(uid, f"BLPOP jobs-{uid} 0")
        self.subscriber = cluster.connect(uid, "SUBSCRIBE news")
        watch = f"MULTIPAXOS WATCH {self.server.instance} 0 watched"
        self.watcher = cluster.connect(uid, watch)
        self.warnings: list[str] = []
        event_loop: Any = SimpleNamespace(call_later=cluster.reactor.callLater)
        # This reports outages to an application that runs the server in its own process.
        EmbeddedSupervisor(self.server, event_loop, self.warnings.append, restart=None)

    def health_reports(self) -> dict[str, bool]:
        """Return whether each report says that the server is healthy."""
        server = self.server
        call = self.cluster.connect(self.uid).ask
        monitor = ServerMonitor(server, server.back_end, Metrics(server.machine))
        gauges = {family.name: family.samples for family in monitor.collect()}
        status = json.loads(call("MULTIPAXOS", "STATUS"))
        info = call("INFO")
        role = call("ROLE")
        reports = {
            "readyz": monitor.why_not_ready() is None,
            "metrics": gauges["multipaxos_ready"][0].value == 1,
            "status": status["phase"] == "serving",
            "alarms": "MultipaxosServerMissing" not in status["alarms"]
            and server.phase != "removed",
            "INFO": "phase:serving" in info,
            "Sentinel": call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", server.cluster) is not None,
            "Sentinel's flags": "master" in call("SENTINEL", "MASTER", server.cluster),
            "systemd": self._service_status().startswith("Serving"),
        }
        # Even a healthy follower reports the master as down if it receives nothing from it.
        if server.why_not_ready() is not None:
            reports["ROLE"] = role[0] == "master" or "connected" in role
            reports["INFO's role"] = "role:master" in info or "master_link_status:up" in info
        return reports

    def clients_served(self) -> dict[str, bool]:
        """Return whether each client was served or rejected. None may still be waiting."""
        popped = self.waiter.read()
        pushes = self.watcher.read()
        has_change = any(push[0] == "change" for push in pushes)
        has_message = ["message", "news", "hello"] in self.subscriber.read()
        assert popped, "the waiter waits"
        assert has_message or not self.subscriber.transport.is_open(), "the subscriber waits"
        assert has_change or not self.watcher.transport.is_open(), (
            f"the watcher waits: {pushes[:3]}"
        )
        return {
            "waiter": popped == [[f"jobs-{self.uid}", "job"]],
            "subscriber": self.subscriber.transport.is_open(),
            "watcher": self.watcher.transport.is_open(),
            "embedded": not self.warnings,
        }

    def patroni_warns(self) -> bool:
        """Return whether our plugin for Patroni (PostgreSQL HA) warns of low fault tolerance."""
        members = parse_member_list(self.cluster.ask("MULTIPAXOS MEMBERS CHECK", self.uid))
        return bool(fault_tolerance_warning(members, probe_seconds=3.0, configured_uids=UIDS))

    def _service_status(self) -> str:
        statuses: list[str] = []
        manager: Any = ServiceManager({"NOTIFY_SOCKET": "unused"}, pid=1, warn=pytest.fail)
        manager._notify = statuses.append  # noqa: SLF001
        manager.set_status = statuses.append
        manager.monitor_server(self.server, SimpleNamespace(callLater=lambda *_: None))
        return statuses[-1]


def assert_healthy(cluster: Cluster, observed: list[ObservedServer], healthy: set[str]) -> None:
    """Assert that the *healthy* servers say so and serve, and that the others do neither."""

    def assert_all(uid: str, reports: dict[str, bool]) -> None:
        assert reports == dict.fromkeys(reports, uid in healthy), f"at {uid}"

    cluster.run(DETECTION_SECONDS)
    for server in observed:
        assert_all(server.uid, server.health_reports())
    for uid in sorted(healthy)[:1]:
        pushes = (f"RPUSH jobs-{member} job" for member in UIDS)
        for command in ("PUBLISH news hello", "SET watched 1", *pushes):
            cluster.ask(command, uid)
    cluster.run(DISCONNECT_SECONDS)
    for server in observed:
        assert_all(server.uid, server.clients_served())
    for uid in UIDS:
        replies = cluster.ask(f"SET k {uid}", uid), cluster.ask("GET k", uid)
        if uid in healthy:
            assert replies == ("OK", uid)
        else:
            assert all(reply.startswith("-CLUSTERDOWN") for reply in replies)


@pytest.mark.slow
@pytest.mark.parametrize(
    "has_master, partition",
    [
        (master, partition)
        for master in (True, False)
        for partition in distinct_partitions(has_master=master)
    ],
)
def test_a_server_is_healthy_if_a_peer_answers_it(
    tmp_path: Path, has_master: bool, partition: str
) -> None:
    with Cluster(tmp_path, has_master=has_master) as cluster:
        names = "".join([cluster.master, *cluster.followers])
        routes = partition.translate(str.maketrans("ABC", names)).split(",") if partition else []
        observed = [ObservedServer(cluster, uid) for uid in UIDS]
        cluster.run()
        blocked = cluster.blocked = {(route[0], route[-1]) for route in routes}
        answered = [a for a, b in permutations(UIDS, 2) if not blocked & {(a, b), (b, a)}]

        assert_healthy(cluster, observed, set(answered))

        for server in observed:
            assert server.patroni_warns() == (answered.count(server.uid) < 2)
        blocked.clear()
        cluster.run(1.5)
        assert all(all(server.health_reports().values()) for server in observed)


def test_a_server_that_gets_answers_but_no_links_is_not_healthy(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A firewall may pass small UDP datagrams, but block TCP connections for large messages."""
    stuck, send = cluster.followers[0], cluster.send
    observed = [ObservedServer(cluster, uid) for uid in UIDS]
    cluster.run()

    def send_no_link(envelope: Envelope) -> None:
        if envelope.receiver != stuck or isinstance(envelope.message, WhereAreYou | IAmAt):
            send(envelope)

    monkeypatch.setattr(cluster, "send", send_no_link)
    cluster.ask("SET k v")
    cluster.run(2)

    assert_healthy(cluster, observed, {*UIDS} - {stuck})
    assert cluster.servers[stuck].why_not_ready() == STALLED


def test_a_server_that_missed_the_last_link_fetches_it_and_stays_healthy() -> None:
    """An idle cluster without a master sends nothing but probes for a long time."""
    rare_anti_entropy = Settings(sync_seconds=600, compare_seconds=600)
    cluster = Cluster(has_master=False, settings=rare_anti_entropy)
    behind = cluster.servers["C"]
    cluster.cannot_receive.add("C")
    cluster.ask("SET k v", "A")
    cluster.cannot_receive.clear()
    assert behind.instance < cluster.servers["A"].instance

    for _ in range(2 * DETECTION_SECONDS):
        cluster.run(1)
        assert behind.why_not_ready() is None

    assert behind.instance == cluster.servers["A"].instance


def test_a_follower_that_receives_nothing_does_not_announce_itself_as_master(
    cluster: Cluster,
) -> None:
    """Sentinel clients would move to the follower, and nothing would redirect them back."""
    follower = cluster.followers[0]
    client = cluster.connect(follower, "SUBSCRIBE +switch-master")
    cluster.run()

    cluster.cannot_receive.add(follower)
    cluster.run(DETECTION_SECONDS + DISCONNECT_SECONDS)

    assert client.read() == [["subscribe", "+switch-master", 1]]
    assert not client.transport.is_open()


def test_a_follower_that_learns_of_the_master_through_a_peer_keeps_reporting_it(
    cluster: Cluster,
) -> None:
    """The follower sees the lease lapse between renewals, but Sentinel clients must not move."""
    master, (follower, _) = cluster.master, cluster.followers
    query = f"SENTINEL GET-MASTER-ADDR-BY-NAME {cluster.servers[master].cluster}"
    address = cluster.ask(query, follower)
    cluster.blocked = {(master, follower)}
    cluster.run(DETECTION_SECONDS)

    for _ in range(30):
        cluster.run(0.1)
        assert cluster.ask(query, follower) == address


@pytest.mark.parametrize("subcommand, role", [("REPLICAS", "slave"), ("SENTINELS", "sentinel")])
def test_sentinel_flags_a_follower_that_is_cut_off(
    cluster: Cluster, subcommand: str, role: str
) -> None:
    server = cluster.servers["A"]
    isolated = max(cluster.followers)

    def flags() -> str:
        entries = cluster.ask(f"SENTINEL {subcommand} {server.cluster}", "A")
        address = str(server.client_addresses()[isolated])
        fields = next(entry for entry in entries if address in entry)
        return fields[fields.index("flags") + 1]

    cluster.blocked = {(isolated, uid) for uid in UIDS}
    cluster.run(DETECTION_SECONDS)
    assert flags() == f"s_down,{role}"
    cluster.blocked.clear()
    cluster.run(1.5)
    assert flags() == role


def test_status_names_two_servers_that_do_not_answer_each_other(cluster: Cluster) -> None:

    def warnings() -> list[str]:
        statuses = {uid: server.status() for uid, server in cluster.servers.items()}
        return [line.plain for line in alarm_lines(statuses, width=200)]

    cluster.blocked = {("C", "A")}
    cluster.run(DETECTION_SECONDS)
    assert warnings() == [
        "A and C do not answer each other: check UDP and TCP between their peer ports."
    ]
    cluster.blocked.clear()
    cluster.run(1.5)
    assert warnings() == []


@pytest.mark.parametrize("has_master, is_master", [(True, True), (True, False), (False, False)])
def test_a_removed_server_is_not_healthy(tmp_path: Path, has_master: bool, is_master: bool) -> None:
    with Cluster(tmp_path, has_master=has_master) as cluster:
        removed = cluster.master if is_master else cluster.followers[0]
        observed = [ObservedServer(cluster, uid) for uid in UIDS]
        cluster.run()

        charter = cluster.servers[removed].replica.snapshot.charter
        assert charter is not None
        cluster.ask(f"MULTIPAXOS MEMBERS REMOVE {charter.since} {removed}")

        assert_healthy(cluster, observed, {*UIDS} - {removed})
        assert cluster.servers[removed].why_not_ready() == "it was removed from the cluster"


def test_a_server_that_is_short_of_memory_applies_what_the_others_decide(cluster: Cluster) -> None:
    memory_bytes = 4000
    cluster.servers["B"].requests.admission.headroom = Headroom(memory_bytes, lambda _: 0)

    cluster.ask("SET k " + "x" * 2001, "A")
    cluster.ask("APPEND k x", "C")
    cluster.run()

    assert "has no room" in str(cluster.ask("APPEND k x", "B"))
    assert len(cluster.servers["B"].replica.snapshot.value["k"]) == 2002
