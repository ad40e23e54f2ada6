"""Servers that were given up or removed, and return: whole servers with keys, in virtual time."""

import json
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
from multipaxos.runtime.node import alarms
from multipaxos.runtime.node.quorum_loss import RecoveryRefusedError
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

    may_halt = True

    def __init__(self, folder: Path) -> None:
        """Start A, B and C, and write a value."""
        CliRunner().invoke(main, ["keygen", str(folder / "first.key")])
        super().__init__(folder)
        assert self.ask("SET key before", "A") == "OK"

    @override
    def start(self, uids: str, configured_uids: str = "ABC") -> None:
        """Start the servers *uids* with a configuration that *configured_uids* these."""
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
        """Take both steps of a change of the key, on the hosts *uids*."""
        path = self.directory / uids[0] / "cluster.key"
        for _ in range(2):
            CliRunner().invoke(main, ["keygen", str(path), "--next", "--force"])
            for uid in uids[1:]:
                (self.directory / uid / "cluster.key").write_bytes(path.read_bytes())
            self.run(2)

    def force_new_cluster(self) -> None:
        """Give up B and C, and let A go on alone."""
        self.stop("BC")
        survivor = self.servers["A"]
        chain_id = survivor.replica.chain_id
        while survivor.replica.chain_id == chain_id:
            self.run(1)
            with suppress(RecoveryRefusedError):
                survivor.force_new_cluster(chain_id)

    def change_members(self, *arguments: str) -> None:
        """Change the members."""
        charter = self.servers["A"].replica.snapshot.charter
        assert charter is not None
        verb, *rest = arguments
        command = f"MULTIPAXOS MEMBERS {verb} {charter.since} {' '.join(rest)}"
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
def hosts(tmp_path: Path) -> EncryptedCluster:
    """Return three servers that serve."""
    return EncryptedCluster(tmp_path)


# --------------------------------------------------------------------------------------- two chains


@pytest.mark.slow
@pytest.mark.parametrize("key_changes", [0, 1, 8])
def test_after_a_recovery_the_old_majority_stops_before_it_decides_anything(
    hosts: EncryptedCluster, key_changes: int
) -> None:
    """Also if the survivor has restarted, no longer lists them, and has another key."""
    link = hosts.servers["A"].replica.instance
    hosts.force_new_cluster()
    for _ in range(key_changes):
        hosts.rotate_key("A")
    hosts.stop("A")
    hosts.start("A", configured_uids="A")

    hosts.start("BC")
    hosts.run(1)

    assert hosts.halted.keys() == {"B", "C"}
    assert "was given up" in hosts.halted["B"]
    assert hosts.servers["B"].replica.instance <= link
    assert hosts.ask("GET key", "A") == "before"


def test_old_servers_stay_stopped_until_their_removal_records_are_deleted(
    hosts: EncryptedCluster,
) -> None:
    """The survivor is away at their next start. Their state is whole."""
    hosts.force_new_cluster()
    hosts.start("BC")
    hosts.run(1)
    hosts.stop("ABC")

    hosts.start("BC")
    assert str(hosts.ask("MULTIPAXOS STALE GET key", "B")) == NOT_A_MEMBER_ERROR
    hosts.run(1)

    assert hosts.halted.keys() == {"B", "C"}
    hosts.stop("BC")
    for path in hosts.directory.glob("*/*.dismissed"):
        path.unlink()
    hosts.start("BC")
    assert hosts.ask("GET key", "B") == "before"


def test_an_old_server_without_its_state_file_can_be_added_again(hosts: EncryptedCluster) -> None:
    """What it was told concerns only the chain that it had."""
    hosts.force_new_cluster()
    hosts.start("B")
    hosts.run(1)
    hosts.stop("B")
    (hosts.directory / "B/B.state").unlink()

    hosts.start("B", configured_uids="AB")
    hosts.run(2)
    assert hosts.servers["B"].phase == "waits to be added"
    hosts.change_members("ADD", "B", str(SERVERS["B"].peer), str(SERVERS["B"].client))
    hosts.stop("B")
    hosts.start("B", configured_uids="AB")

    assert hosts.ask("GET key", "B") == "before"


def test_a_damaged_removal_record_prevents_the_start(hosts: EncryptedCluster) -> None:
    """The server would serve the old chain again."""
    hosts.stop("B")
    (hosts.directory / "B/B.dismissed").write_text("{")

    with pytest.raises(StorageError, match="Start the server without state"):
        hosts.start("B")


def test_a_recovered_cluster_notifies_the_former_servers(
    hosts: EncryptedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    """Its only member is new, so they do not know where it is. They log who has called."""
    hosts.force_new_cluster()
    hosts.start("D", configured_uids="AD")
    hosts.change_members("REPLACE", "A", "D", str(SERVERS["D"].peer), str(SERVERS["D"].client))
    hosts.stop("A")
    hosts.rotate_key("D")
    hosts.start("BC")
    hosts.run(5)
    assert not hosts.halted

    (hosts.directory / "D/cluster.former").write_text(
        f"{SERVERS['B'].peer}\n{SERVERS['C'].peer} # C"
    )
    hosts.run(2)

    assert hosts.halted.keys() == {"B", "C"}
    hosts.stop("B")
    hosts.start("B")
    hosts.run(1)
    assert caplog.text.count(f"server B: stops because {SERVERS['D'].peer} said") == 2
    assert f"delete {hosts.directory / 'B/B.dismissed'}" in caplog.text
    assert "Clients that have used that chain refuse this one" in caplog.text


def test_a_recovery_is_not_logged_as_refused(
    hosts: EncryptedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    """The server refuses it until it has asked the others, and the command asks again."""
    hosts.stop("BC")
    recover = f"MULTIPAXOS RECOVER {hosts.server.replica.chain_id}"
    assert hosts.ask(recover, "A").startswith("-REFUSED it asks the other members first")
    hosts.run(4)

    assert hosts.ask(recover, "A") == hosts.server.replica.chain_id
    assert "refused" not in caplog.text


def test_an_old_server_that_does_not_stop_raises_an_alarm(hosts: EncryptedCluster) -> None:
    """It may run an earlier release. The alarm ends with it."""
    hosts.force_new_cluster()
    assert "MultipaxosTwoChains" not in hosts.servers["A"].alarms()
    hosts.cannot_receive.add("B")

    hosts.start("B")
    hosts.run(2)

    alarm = hosts.servers["A"].alarms()["MultipaxosTwoChains"]
    assert (
        f"B at 127.0.0.1 keeps {hosts.servers['B'].replica.chain_id}: there are two chains" in alarm
    )
    hosts.stop("B")
    hosts.run(11)
    assert "MultipaxosTwoChains" not in hosts.servers["A"].alarms()


def test_messages_and_removal_notices_under_a_retired_key_are_dropped(
    hosts: EncryptedCluster,
) -> None:
    """Whoever has kept it must be able to do nothing."""
    (old,) = read_keys(hosts.directory / "first.key")
    assert old is not None
    hosts.rotate_key("ABC")
    server, source = hosts.servers["A"], SERVERS["D"].peer.endpoint
    chain = server.replica.chain_id
    notice = RemovalNotice(cluster="main", chain="new", succeeds=chain, link=10**15, births=())
    (retired,) = read_retired(hosts.directory / "A/cluster.key")
    encrypted = [
        PeerEncryption("main", "D", (key,)).encrypt(b"{}", "A")[0]
        for key in (old, ClusterKey(retired))
    ]
    before = server.messenger.refused[DropReason.UNKNOWN_KEY]

    forged = [sign_notice(notice, [retired]), sign_notice(notice, []), *encrypted]
    server.messenger.receive([(message, source) for message in forged])

    assert old.secret.hex() not in (hosts.directory / "A/cluster.key").read_text()
    assert server.messenger.refused[DropReason.UNKNOWN_KEY] == before + len(forged)
    current_secrets = [key.removal_notice_secret for key in server.messenger.encryption.keys if key]
    server.messenger.receive(
        [(sign_notice(msgspec.structs.replace(notice, cluster="other"), current_secrets), source)]
    )
    assert not hosts.halted
    server.messenger.receive([(sign_notice(notice, current_secrets), source)])
    hosts.run(1)
    assert "A" in hosts.halted


# ---------------------------------------------------------------------------------- removed servers


@pytest.mark.parametrize("is_key_changed", [False, True])
def test_a_removed_server_serves_no_data(hosts: EncryptedCluster, is_key_changed: bool) -> None:
    """Not even after its next start, when nobody is there to tell it again."""
    hosts.stop("C")
    hosts.change_members("REMOVE", "C")
    hosts.ask("SET key after", "A")
    if is_key_changed:
        hosts.rotate_key("AB")
    hosts.start("C")
    hosts.run(3)

    hosts.stop("ABC")
    hosts.start("C")

    for command in ("STALE GET key", "HISTORY 9", "BACKUP STALE", "WATCH 0 0 key"):
        assert str(hosts.ask(f"MULTIPAXOS {command}", "C")) == NOT_A_MEMBER_ERROR
    assert str(hosts.ask("GET key", "C")) == NOT_A_MEMBER_ERROR
    status = json.loads(hosts.servers["C"].status())
    assert (status["phase"], status["value"]) == ("removed", None)
    assert b"after" not in (hosts.directory / "C/C.state").read_bytes()


def test_a_transaction_at_a_removed_server_reads_nothing(hosts: EncryptedCluster) -> None:
    """A stale read needs no link there either."""
    hosts.change_members("REMOVE", "C")
    client = hosts.connect("C")

    replies = [client.ask(*line.split()) for line in ("MULTI", "MULTIPAXOS STALE GET key", "EXEC")]

    assert "before" not in str(replies)


@pytest.mark.slow
@pytest.mark.parametrize("uid", ["C", "D"])
def test_a_non_member_shows_in_the_status_and_only_later_as_an_alarm(
    hosts: EncryptedCluster, uid: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One that was removed, or is about to be added, is part of a routine change."""
    monkeypatch.setattr(alarms, "NON_MEMBER_SECONDS", 40)
    if uid == "C":
        hosts.change_members("REMOVE", "C")
    else:
        hosts.start("D", configured_uids="ABCD")
    member = hosts.servers["A"]

    hosts.run(30)

    assert json.loads(member.status())["outsiders"] == [{"uid": uid, "host": "127.0.0.1"}]
    assert member.alarms().keys() <= {"MultipaxosDiskNearlyFull"}
    hosts.run(15)
    assert f"{uid} at 127.0.0.1" in member.alarms()["MultipaxosOutsiderCalls"]
    hosts.stop(uid)
    hosts.run(11)
    assert json.loads(member.status())["outsiders"] == []
