"""Tests of the alarms that a server reports about itself, as messages by alarm name."""

from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from harness.virtual.cluster import Cluster
from harness.virtual.monitored_server import MonitoredServer

from multipaxos.chain.links import RequestID
from multipaxos.chain.messages import Envelope, Sync
from multipaxos.runtime.codec import encode_envelope
from multipaxos.runtime.node.health.alarms import is_nearly_full
from multipaxos.runtime.node.health.measurements import RECENT_REFUSAL_SECONDS, DiskSpace
from multipaxos.runtime.peers.receiving import DropReason


def bootstrapped_server(directory: Path) -> MonitoredServer:
    """Return a server that has bootstrapped ("founded") a cluster of its own."""
    server = MonitoredServer(directory=directory)
    server.driver.start()
    server.reactor.pump([server.replica.settings.founding_grace_seconds] * 2)
    return server


def test_a_healthy_server_has_no_alarm(tmp_path: Path) -> None:
    assert bootstrapped_server(tmp_path).alarms() == {}
    assert MonitoredServer(servers=3, directory=tmp_path).alarms() == {}


def test_a_state_near_its_quota_or_the_memory_limit_raises_an_alarm(tmp_path: Path) -> None:
    server = bootstrapped_server(tmp_path)
    # The "0" is the version of the settings that this change expects.
    server.driver.submit(RequestID("c", 1), ("MULTIPAXOS", "RULES", "SET", "0", "quota_mib", "1"))
    server.driver.submit(RequestID("c", 2), ("SET", "k", "x" * 800_000))
    assert server.alarms() == {}

    server.driver.submit(RequestID("c", 3), ("SET", "k", "x" * 900_000))
    assert [*server.alarms()] == ["MultipaxosQuotaNearlyReached"]
    assert server.metric_values()["quota_bytes"] == 2**20
    assert server.metric_values()["quota_used_bytes"] == 900_129
    server.requests.admission.headroom.state_bytes_max = 2**20

    message = "has a state of 900,129 bytes, and memory for one of 1.0 MiB"
    assert (
        server.alarms()["MultipaxosMemoryNearlyFull"]
        == f"{message}; database 0 is the largest, with 900,129 bytes"
    )


def test_lag_raises_an_alarm_with_its_duration(tmp_path: Path) -> None:
    server = bootstrapped_server(tmp_path)
    ahead = Envelope(
        cluster="main",
        chain_id=server.replica.chain_id,
        instance=9,
        sender="B",
        receiver="A",
        message=Sync(votes_from=0),  # B may vote on every link.
    )
    server.health.poll()
    server.health.record_position(ahead)
    server.health.poll()
    server.reactor.advance(30)
    assert server.alarms() == {}

    server.reactor.advance(60)

    assert server.alarms() == {
        "MultipaxosServerBehind": (
            "is behind: the others had a link 90 s ago that it has not reached"
        )
    }


def test_repeated_slow_saves_raise_an_alarm(tmp_path: Path) -> None:
    """A single slow save raises no alarm, because a checkpoint may take a moment."""
    server = bootstrapped_server(tmp_path)
    alarms = []
    for number in range(1, 4):
        server.disk.before_next_save = partial(server.stall, 0.6)
        server.driver.submit(RequestID("ann", number), ("SET", "x"))
        alarms.append(server.alarms())

    assert alarms[:2] == [{}, {}]
    assert alarms[2].keys() == {"MultipaxosSlowSaves"}
    assert alarms[2]["MultipaxosSlowSaves"].startswith("saves slowly: 3 of its last ")


def test_differing_states_raise_an_alarm(tmp_path: Path) -> None:
    server = MonitoredServer(servers=2, directory=tmp_path)
    other = MonitoredServer(servers=2, directory=tmp_path)
    server.replica.digests.append(1)
    other.replica.digests.append(2)

    def receive_digest(digest: int) -> dict[str, str]:
        sync = Sync(votes_from=0, digest=(0, digest))
        envelope = Envelope(
            cluster="main", chain_id="", instance=0, sender="B", receiver="A", message=sync
        )
        server.replica.receive_sync(envelope, sync)
        return server.alarms()

    assert receive_digest(2) == {
        "MultipaxosStatesDiffer": "has a different state from B, though they applied the same links"
    }
    assert receive_digest(1) == {}


def test_the_clock_drift_of_an_unresponsive_peer_is_forgotten(tmp_path: Path) -> None:
    """The peer may have been removed because of its clock."""
    server = bootstrapped_server(tmp_path)
    server.sample_peer_clock("C", rate=1.05)

    server.sample_peer_clock("B", minutes=31)

    assert server.alarms() == {}


def test_clock_drift_raises_an_alarm(tmp_path: Path) -> None:
    """Each clock may be off by 1 %, so a difference of 1.5 % is tolerated."""
    server = bootstrapped_server(tmp_path)
    server.sample_peer_clock("B", rate=1.015)
    assert server.alarms() == {}

    server.sample_peer_clock("C", rate=1 / 1.03)

    assert server.alarms() == {
        "MultipaxosClocksDrift": (
            "has a clock that runs 2.9% faster than that of C, and the allowed drift of each is "
            "1.0%"
        )
    }


def test_an_unusable_changed_file_raises_an_alarm(tmp_path: Path) -> None:
    """The server keeps running, but would fail to restart."""
    server = bootstrapped_server(tmp_path)
    server.key_reloader.reload_error = "cluster_key_file: line 2 of keys is no key"

    assert server.alarms() == {
        "MultipaxosFilesRefused": (
            "could not reload a changed file: cluster_key_file: line 2 of keys is no key"
        )
    }
    assert server.metric_values()["files_refused"] == 1


@pytest.mark.parametrize(
    "days, message",
    [
        (14.5, None),
        (5.5, "serves a certificate that expires in 5 days"),
        (-1, "serves a certificate that has expired"),
    ],
)
def test_an_expiring_certificate_raises_an_alarm(
    tmp_path: Path, days: float, message: str | None
) -> None:
    server = bootstrapped_server(tmp_path)
    expires_at = datetime.now(UTC) + timedelta(days=days)
    server.node.certificate = SimpleNamespace(expires_at=expires_at, reload_error=None)

    assert server.alarms().get("MultipaxosCertificateEnds") == message


def test_many_messages_refused_through_misconfiguration_raise_an_alarm(tmp_path: Path) -> None:
    server = bootstrapped_server(tmp_path)
    server.messenger.refused[DropReason.UNREACHABLE] += 500
    server.messenger.refused[DropReason.OTHER_CLUSTER] += 3
    assert server.alarms() == {}

    for _ in range(40):
        server.messenger.report_drop(
            DropReason.UNKNOWN_KEY, "D has another key", ("10.0.0.4", 7101)
        )
    server.health.poll()

    message = "refuses messages: unknown key (40 times, last from 10.0.0.4:7101)"
    assert server.alarms() == {"MultipaxosMessagesRefused": message}
    server.stall(RECENT_REFUSAL_SECONDS)
    assert server.alarms() == {}, "it ends with the refusals, as after a change of the key"


@pytest.mark.parametrize(
    "free, size, state, is_full",
    [
        (9e9, 20e9, 5e9, True),
        (4e9, 1e12, 1e6, True),
        (20e9, 1e12, 1e6, False),
        (5e8, 1e9, 1e6, False),
        (4e7, 1e9, 1e6, True),
    ],
)
def test_the_full_disk_threshold_depends_on_disk_size_and_state_size(
    free: float, size: float, state: float, *, is_full: bool
) -> None:
    """A large disk has ample space even when almost full, and a small disk is small on purpose."""
    space = DiskSpace(free_bytes=int(free), size_bytes=int(size), state_bytes=int(state))

    assert is_nearly_full(space) is is_full


def test_a_nearly_full_disk_raises_an_alarm(tmp_path: Path) -> None:
    server = bootstrapped_server(tmp_path)
    with server.options.state_path.open("wb") as file:
        file.truncate(2**43)  # The file is sparse.

    assert "a state of 8,192.0 GiB" in server.alarms()["MultipaxosDiskNearlyFull"]


class SmallPacketsOnly(Cluster):
    """A cluster whose network drops large messages."""

    bytes_max = 1400

    def send(self, envelope: Envelope) -> None:
        if len(encode_envelope(envelope)) <= self.bytes_max:
            super().send(envelope)


@pytest.mark.parametrize("is_master", [True, False])
def test_a_link_that_stays_undecided_is_reported(caplog, is_master) -> None:
    """The server stays ready, because a restart would not help."""
    cluster = SmallPacketsOnly()
    uid = cluster.master if is_master else cluster.followers[0]
    server = cluster.servers[uid]
    cluster.run(15)
    cluster.connect(uid, f"SET key {'x' * 2000}")
    cluster.run(9)
    assert server.alarms() == {}

    cluster.run(3)

    assert "has tried to decide link" in server.alarms()["MultipaxosNobodyDecides"]
    assert f"server {uid}: has tried to decide link" in caplog.text
    assert server.why_not_ready() is None
    cluster.bytes_max = 10_000
    cluster.run(5)
    assert server.alarms() == {}


@pytest.mark.parametrize("is_bootstrapped", [True, False])
def test_the_log_names_the_ports_of_a_peer_that_does_not_respond(caplog, is_bootstrapped) -> None:
    """A firewall problem is most likely at the first start."""
    caplog.set_level("INFO", "multipaxos")
    cluster = Cluster(starts=is_bootstrapped)
    cluster.cut_off.add("C")
    if not is_bootstrapped:
        cluster.start("ABC")

    cluster.run(15)

    assert "ports 7101, 7103 must be open for UDP and TCP" in caplog.text
    assert "has tried to decide" not in caplog.text
