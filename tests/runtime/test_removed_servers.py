"""
Tests what happens when a server returns that is no longer a member of its cluster.

Either the server was removed, or a survivor forced a new cluster with a new chain (a recovery).
"""

from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner
from harness.virtual.cluster import Cluster
from typing_extensions import override

from multipaxos.cli import main
from multipaxos.configuration.cluster_key import ClusterKey, read_keys, read_retired
from multipaxos.configuration.config import built_in_config, format_server_tables, load_config
from multipaxos.runtime.node.health import alarms
from multipaxos.runtime.node.health.quorum_loss import RecoveryRefusedError
from multipaxos.runtime.options import ServerOptions
from multipaxos.runtime.peers.encryption import PeerEncryption
from multipaxos.runtime.peers.receiving import DropReason
from multipaxos.runtime.peers.removal_notices import RemovalNotice, sign_notice
from multipaxos.runtime.peers.resolver import SocketAddress
from multipaxos.runtime.ports import StorageError
from multipaxos.runtime.server import Server

SERVERS = built_in_config(4).servers
NOT_A_MEMBER_ERROR = "-CLUSTERDOWN not done: this server is not a member of the cluster"


class EncryptedCluster(Cluster):
    """Servers that exchange datagrams. Each has a folder with its configuration, key and state."""

    allows_server_halts = True

    def __init__(self, folder: Path) -> None:
        CliRunner().invoke(main, ["keygen", str(folder / "first.key")])
        super().__init__(folder)
        assert self.ask("SET key before", "A") == "OK"

    @override
    def start(self, uids: str, configured_uids: str = "ABC") -> None:
        """Start the servers *uids* with a configuration that lists *configured_uids*."""
        for uid in uids:
            server_directory = self.directory / uid
            if not server_directory.exists():
                server_directory.mkdir(0o700)
                (server_directory / "cluster.key").touch(0o600)
                (server_directory / "cluster.key").write_bytes(
                    (self.directory / "first.key").read_bytes()
                )
            head = 'cluster = "main"\ncluster_key_file = "cluster.key"\n'
            (server_directory / "cluster.toml").write_text(
                head + format_server_tables(map(SERVERS.__getitem__, configured_uids))
            )
        super().start(uids)

    def rotate_key(self, uids: str) -> None:
        """Perform both steps of a key rotation on the servers *uids*."""
        path = self.directory / uids[0] / "cluster.key"
        for _ in range(2):
            CliRunner().invoke(main, ["keygen", str(path), "--next", "--force"])
            for uid in uids[1:]:
                (self.directory / uid / "cluster.key").write_bytes(path.read_bytes())
            self.run(2)

    def force_new_cluster(self) -> None:
        """Stop B and C, and make A the only member of a new cluster."""
        self.stop("BC")
        survivor = self.servers["A"]
        chain_id = survivor.replica.chain_id
        while survivor.replica.chain_id == chain_id:
            self.run(1)
            with suppress(RecoveryRefusedError):
                survivor.force_new_cluster(chain_id)

    def change_members(self, *arguments: str) -> None:
        membership = self.servers["A"].replica.snapshot.charter
        assert membership is not None
        verb, *rest = arguments
        # `since` is the link of the last membership change, and guards against concurrent changes.
        command = f"MULTIPAXOS MEMBERS {verb} {membership.since} {' '.join(rest)}"
        assert not isinstance(self.ask(command, "A"), Exception)
        self.run(3)

    @override
    def _options(self, uid: str) -> ServerOptions:
        config = load_config(self.directory / uid / "cluster.toml")
        return ServerOptions(config=config, uid=uid, directory=self.directory / uid, is_master=True)

    @override
    def _connect_to_network(self, server: Server) -> None:
        vars(server.messenger.udp)["send"] = partial(self._send, server.uid)

    def _send(self, sender: str, datagram: bytes, _receiver: str, address: SocketAddress) -> None:
        def arrive() -> None:
            for uid, server in self.servers.items():
                if SERVERS[uid].peer.endpoint == address and uid not in self.cannot_receive:
                    server.messenger.receive([(datagram, SERVERS[sender].peer.endpoint)])

        self.reactor.callLater(self.hop_seconds, arrive)


@pytest.fixture
def cluster(tmp_path: Path) -> EncryptedCluster:
    return EncryptedCluster(tmp_path)


# --------------------------------------------------------------------------------------- two chains


@pytest.mark.slow
@pytest.mark.parametrize("key_changes", [0, 1, 8])
def test_after_a_recovery_the_old_majority_stops_before_it_decides_anything(
    cluster: EncryptedCluster, key_changes: int
) -> None:
    link = cluster.servers["A"].replica.instance
    cluster.force_new_cluster()
    for _ in range(key_changes):
        cluster.rotate_key("A")
    cluster.stop("A")
    cluster.start("A", configured_uids="A")

    cluster.start("BC")
    cluster.run(1)

    assert cluster.halted.keys() == {"B", "C"}
    assert "was given up" in cluster.halted["B"]
    assert cluster.servers["B"].replica.instance <= link
    assert cluster.ask("GET key", "A") == "before"


def test_old_servers_stay_stopped_until_their_removal_records_are_deleted(
    cluster: EncryptedCluster,
) -> None:
    cluster.force_new_cluster()
    cluster.start("BC")
    cluster.run(1)
    cluster.stop("ABC")

    cluster.start("BC")
    assert str(cluster.ask("MULTIPAXOS STALE GET key", "B")) == NOT_A_MEMBER_ERROR
    cluster.run(1)

    assert cluster.halted.keys() == {"B", "C"}
    cluster.stop("BC")
    for path in cluster.directory.glob("*/*.dismissed"):
        path.unlink()
    cluster.start("BC")
    assert cluster.ask("GET key", "B") == "before"


def test_an_old_server_without_its_state_file_can_be_added_again(cluster: EncryptedCluster) -> None:
    """A removal record applies only to the chain that the server had at the time."""
    cluster.force_new_cluster()
    cluster.start("B")
    cluster.run(1)
    cluster.stop("B")
    (cluster.directory / "B/B.state").unlink()

    cluster.start("B", configured_uids="AB")
    cluster.run(2)
    assert cluster.servers["B"].phase == "waits to be added"
    cluster.change_members("ADD", "B", str(SERVERS["B"].peer), str(SERVERS["B"].client))
    cluster.stop("B")
    cluster.start("B", configured_uids="AB")

    assert cluster.ask("GET key", "B") == "before"


def test_a_damaged_removal_record_prevents_the_start(cluster: EncryptedCluster) -> None:
    """If the server ignored the record, it would serve the old chain again."""
    cluster.stop("B")
    (cluster.directory / "B/B.dismissed").write_text("{")

    with pytest.raises(StorageError, match="Start the server without state"):
        cluster.start("B")


def test_a_recovered_cluster_notifies_the_former_servers(
    cluster: EncryptedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    """The only member is new, so the former servers do not know its address."""
    cluster.force_new_cluster()
    cluster.start("D", configured_uids="AD")
    cluster.change_members("REPLACE", "A", "D", str(SERVERS["D"].peer), str(SERVERS["D"].client))
    cluster.stop("A")
    cluster.rotate_key("D")
    cluster.start("BC")
    cluster.run(5)
    assert not cluster.halted

    (cluster.directory / "D/cluster.former").write_text(
        f"{SERVERS['B'].peer}\n{SERVERS['C'].peer} # C"
    )
    cluster.run(2)

    assert cluster.halted.keys() == {"B", "C"}
    cluster.stop("B")
    cluster.start("B")
    cluster.run(1)
    assert caplog.text.count(f"server B: stops because {SERVERS['D'].peer} said") == 2
    assert f"delete {cluster.directory / 'B/B.dismissed'}" in caplog.text
    assert "Clients that have used that chain refuse this one" in caplog.text


def test_a_recovery_is_not_logged_as_refused(
    cluster: EncryptedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    """The first attempt is routinely refused while the server probes the other members."""
    cluster.stop("BC")
    recover = f"MULTIPAXOS RECOVER {cluster.server.replica.chain_id}"
    assert cluster.ask(recover, "A").startswith("-REFUSED it asks the other members first")
    cluster.run(4)

    assert cluster.ask(recover, "A") == cluster.server.replica.chain_id
    assert "refused" not in caplog.text


def test_an_old_server_that_does_not_stop_raises_an_alarm(cluster: EncryptedCluster) -> None:
    """A server of an earlier release may ignore removal notices."""
    cluster.force_new_cluster()
    assert "MultipaxosTwoChains" not in cluster.servers["A"].alarms()
    cluster.cannot_receive.add("B")

    cluster.start("B")
    cluster.run(2)

    alarm = cluster.servers["A"].alarms()["MultipaxosTwoChains"]
    old_chain_id = cluster.servers["B"].replica.chain_id
    assert f"B at 127.0.0.1 keeps {old_chain_id}: there are two chains" in alarm
    cluster.stop("B")
    cluster.run(11)
    assert "MultipaxosTwoChains" not in cluster.servers["A"].alarms()


def test_messages_and_removal_notices_under_a_retired_key_are_dropped(
    cluster: EncryptedCluster,
) -> None:
    (old,) = read_keys(cluster.directory / "first.key")
    assert old is not None
    cluster.rotate_key("ABC")
    server = cluster.servers["A"]
    source = SERVERS["D"].peer.endpoint
    chain = server.replica.chain_id
    # `succeeds` names the replaced chain, and `births` are incarnation ids.
    notice = RemovalNotice(cluster="main", chain="new", succeeds=chain, link=10**15, births=())
    (retired,) = read_retired(cluster.directory / "A/cluster.key")
    encrypted = [
        PeerEncryption("main", "D", (key,)).encrypt(b"{}", "A")[0]
        for key in (old, ClusterKey(retired))
    ]
    before = server.messenger.refused[DropReason.UNKNOWN_KEY]

    forged = [sign_notice(notice, [retired]), sign_notice(notice, []), *encrypted]
    server.messenger.receive([(message, source) for message in forged])

    assert old.secret.hex() not in (cluster.directory / "A/cluster.key").read_text()
    assert server.messenger.refused[DropReason.UNKNOWN_KEY] == before + len(forged)
    current_secrets = [key.removal_notice_secret for key in server.messenger.encryption.keys if key]
    server.messenger.receive(
        [(sign_notice(msgspec.structs.replace(notice, cluster="other"), current_secrets), source)]
    )
    assert not cluster.halted
    server.messenger.receive([(sign_notice(notice, current_secrets), source)])
    cluster.run(1)
    assert "A" in cluster.halted


# ---------------------------------------------------------------------------------- removed servers


@pytest.mark.parametrize("is_key_changed", [False, True])
def test_a_removed_server_serves_no_data(cluster: EncryptedCluster, is_key_changed: bool) -> None:
    cluster.stop("C")
    cluster.change_members("REMOVE", "C")
    cluster.ask("SET key after", "A")
    if is_key_changed:
        cluster.rotate_key("AB")
    cluster.start("C")
    cluster.run(3)

    cluster.stop("ABC")
    cluster.start("C")

    for command in ("STALE GET key", "HISTORY 9", "BACKUP STALE", "WATCH 0 0 key"):
        assert str(cluster.ask(f"MULTIPAXOS {command}", "C")) == NOT_A_MEMBER_ERROR
    assert str(cluster.ask("GET key", "C")) == NOT_A_MEMBER_ERROR
    status = cluster.servers["C"].status().to_dict()
    assert (status["phase"], status["value"]) == ("removed", None)
    assert b"after" not in (cluster.directory / "C/C.state").read_bytes()


def test_a_transaction_at_a_removed_server_reads_nothing(cluster: EncryptedCluster) -> None:
    cluster.change_members("REMOVE", "C")
    client = cluster.connect("C")

    replies = [client.ask(*line.split()) for line in ("MULTI", "MULTIPAXOS STALE GET key", "EXEC")]

    assert "before" not in str(replies)


@pytest.mark.slow
@pytest.mark.parametrize("uid", ["C", "D"])
def test_a_non_member_shows_in_the_status_and_only_later_as_an_alarm(
    cluster: EncryptedCluster, uid: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(alarms, "NON_MEMBER_SECONDS", 40)
    if uid == "C":
        cluster.change_members("REMOVE", "C")
    else:
        cluster.start("D", configured_uids="ABCD")
    member = cluster.servers["A"]

    cluster.run(30)

    assert member.status().to_dict()["outsiders"] == [{"uid": uid, "host": "127.0.0.1"}]
    assert member.alarms().keys() <= {"MultipaxosDiskNearlyFull"}
    cluster.run(15)
    assert f"{uid} at 127.0.0.1" in member.alarms()["MultipaxosOutsiderCalls"]
    cluster.stop(uid)
    cluster.run(11)
    assert member.status().to_dict()["outsiders"] == []
