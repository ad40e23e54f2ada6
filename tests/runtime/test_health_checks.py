"""A server's health checks: replication lag, counts of recent events, and disk space."""

from collections import Counter
from pathlib import Path

from harness.virtual.monitored_server import MonitoredServer

from multipaxos.chain.messages import Envelope, Sync
from multipaxos.runtime.node.health.measurements import WINDOW_SECONDS, RecentCounts, disk_space_at


def bootstrap(server: MonitoredServer) -> MonitoredServer:
    server.driver.start()  # A sole server decides link 0 as soon as its protocol starts.
    assert server.replica.instance == 1
    return server


def sync_at_link(server: MonitoredServer, link: int, *, chain: str | None = None) -> Envelope:
    return Envelope(
        cluster=server.cluster,
        chain_id=server.replica.chain_id if chain is None else chain,
        instance=link,
        sender="B",
        receiver="A",
        message=Sync(votes_from=0),  # B may vote on every link.
    )


def test_a_server_that_does_not_reach_a_link_is_behind() -> None:
    server = bootstrap(MonitoredServer())
    server.health.poll()
    server.reactor.advance(100)
    server.health.record_position(sync_at_link(server, 9))

    server.health.poll()
    initial_lag = server.metric_values()["behind_seconds"]
    for link in range(10, 70):
        server.health.record_position(sync_at_link(server, link))
        server.reactor.advance(1)
        server.health.poll()

    assert initial_lag == 0
    assert server.metric_values()["behind_seconds"] == 60


def test_a_server_that_is_always_a_little_late_is_not_behind() -> None:
    """Under load a follower never has the newest link, but it soon reaches each earlier one."""
    server = bootstrap(MonitoredServer())
    for link in range(10, 70):
        server.health.record_position(sync_at_link(server, link))
        server.health.poll()
        server.reactor.advance(1)
        server.replica.instance = link - 2
        server.health.poll()

        assert server.health.behind_seconds <= 3


def test_links_of_another_chain_do_not_count_as_lag() -> None:
    server = bootstrap(MonitoredServer())
    server.health.record_position(sync_at_link(server, 900, chain="another"))
    server.health.poll()
    server.health.poll()
    server.reactor.advance(100)

    assert server.health.behind_seconds == 0


def test_counts_are_reported_for_one_window() -> None:
    server = MonitoredServer()
    counts = Counter(slow=5)
    recent = RecentCounts(counts, server.reactor.seconds)
    increases = []
    for increase in (3, 1, 0, 0):
        counts["slow"] += increase
        increases.append(recent.recent_increase()["slow"])
        server.reactor.advance(WINDOW_SECONDS)
        recent.poll()

    assert increases == [3, 4, 1, 0]


def test_the_size_of_a_state_includes_all_its_files(tmp_path: Path) -> None:
    """The next state file takes room while it is being written."""
    (tmp_path / "A.state").write_bytes(bytes(1000))
    (tmp_path / "A.state.new").write_bytes(bytes(500))
    (tmp_path / "B.state").write_bytes(bytes(5000))

    space = disk_space_at(tmp_path / "A.state")

    assert space is not None
    assert space.state_bytes == 1500
    assert 0 < space.free_bytes <= space.size_bytes
    assert disk_space_at(tmp_path / "nowhere" / "A.state") is None
