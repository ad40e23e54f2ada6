"""Membership changes on real servers, and recovery after a majority is permanently lost."""

import asyncio
import json
import socket
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner
from harness.live.cluster import SHORT_TIMEOUT_SETTINGS, WAIT_SECONDS_MAX
from harness.live.resizable_cluster import BackgroundWriter, ResizableCluster

from multipaxos import cli, connect
from multipaxos.chain.links import Code
from multipaxos.chain.settings import Settings
from multipaxos.chain.successor_chains import SuccessorChain
from multipaxos.client import Client, CommandError, RefusedError
from multipaxos.client.discovery.chain_record import chain_file_path, encode_successor
from multipaxos.client.sessions import reconfiguration
from multipaxos.configuration.config import Config
from multipaxos.embedding import ReplicatedValue
from multipaxos.instruments.cli.server_harness import loopback_servers, wait_until

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ResizableCluster]:
    """Yield a key-value cluster whose only member is server A."""
    cluster = ResizableCluster(tmp_path, "ABCDE", "--state-machine", "dictionary", "--elect-master")
    try:
        cluster.start("A", config_uids="A")
        yield cluster
    finally:
        cluster.close()


def test_growing_to_five_members_and_shrinking_under_load_loses_no_write(
    cluster: ResizableCluster,
) -> None:
    """The removed servers include the master, and the only server that the client was given."""
    writer = BackgroundWriter(str(cluster.servers["A"].client))
    writer.wait_for_more()
    for uid, config_uids in (("B", "AB"), ("C", "ABC"), ("D", "ABCD"), ("E", "ABCDE")):
        cluster.add_member(uid, config_uids=config_uids)
        writer.wait_for_more()

    master = cluster.master()
    removed = ("A", "B" if master == "A" else master)
    for uid in removed:
        code, output = cluster.run_cli("members", "remove", uid, config_uids="ABCDE")
        assert code == 0, output
        assert cluster.processes[uid].terminate() == 0
        writer.wait_for_more()
    writer.stop()

    remaining = [uid for uid in "ABCDE" if uid not in removed]
    with connect(
        str(cluster.servers[remaining[0]].client), timeout_seconds=WAIT_SECONDS_MAX
    ) as store:
        assert [member.uid for member in store.members()] == remaining
        stored = store.get_many(*(f"n{number}" for number in writer.acknowledged))
    assert stored == [str(number) for number in writer.acknowledged]
    assert cluster.master() in remaining


def assert_unsafe_recoveries_are_refused(cluster: ResizableCluster) -> None:
    """Try to recover while B is only frozen, and while A has an obsolete chain."""
    with socket.create_server(cluster.servers["B"].peer.endpoint):
        code, output = cluster.run_cli("recover", "--accept-loss", config_uids="ABC")
    assert (code, "something still accepts connections at B" in output) == (1, True)

    chain = json.loads(cluster.run_cli("status", "--json", "A", config_uids="ABC")[1])["A"]["chain"]
    chain_file = chain_file_path(cluster.write_config_for("ABC"))
    chain_file.write_text(encode_successor(SuccessorChain("later", chain, 10**15)))
    code, output = cluster.run_cli("recover", "--accept-loss", config_uids="ABC")
    chain_file.unlink()
    assert (code, "the chain of A was given up" in output) == (1, True)


@pytest.mark.release
def test_recovery_continues_from_one_survivor(
    cluster: ResizableCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    for uid, config_uids in (("B", "AB"), ("C", "ABC")):
        cluster.add_member(uid, config_uids=config_uids)
    with connect(str(cluster.servers["A"].client), timeout_seconds=WAIT_SECONDS_MAX) as store:
        store.set("paid", "yes")

    code, output = cluster.run_cli("recover", "--accept-loss", config_uids="ABC")
    assert code == 1
    assert "which is enough of A, B, C to continue without loss" in output
    assert force_new_cluster_refusal(cluster, "A").startswith("A, B, C answer, which is enough")
    assert cluster.run_cli("status", "--check", "A", config_uids="ABC")[0] == 0
    for uid in "BC":
        cluster.processes[uid].kill()
    assert_unsafe_recoveries_are_refused(cluster)
    assert cluster.run_cli("status", config_uids="ABC")[0] == 0
    assert cluster.run_cli("status", "--check", config_uids="ABC")[0] == 3
    monkeypatch.setattr(reconfiguration, "PROBE_TIMEOUT_SECONDS_MAX", 0.1)
    options = [f"--config={cluster.write_config_for('ABC')}", f"--timeout={WAIT_SECONDS_MAX}"]
    refused = CliRunner().invoke(cli.main, ["members", "remove", "C", *options])
    assert refused.exit_code == 1
    assert "B does not answer; C does not answer. Restart the members that do not" in refused.output
    code, output = cluster.run_cli("recover", config_uids="ABC")
    assert code == 3
    assert "every link from" in output
    code, output = cluster.run_cli(
        "recover", "--accept-loss", "--via", str(cluster.servers["A"].client), config_uids="ABC"
    )
    assert code == 0, output
    assert "If there is a cluster key, change it" in output
    cluster.processes["A"].kill()
    cluster.start("A", config_uids="A")

    with connect(str(cluster.servers["A"].client), timeout_seconds=WAIT_SECONDS_MAX) as store:
        assert store.get("paid") == "yes"
        store.set("after", "all")
    old_member = cluster.start_without_waiting("B", config_uids="ABC")
    assert wait_until(lambda: old_member.exit_code is not None, seconds=WAIT_SECONDS_MAX)
    assert old_member.exit_code == 1
    advice = f"'multipaxos members add B --config {cluster.write_config_for('ABC')}'"
    assert advice in " ".join(old_member.lines)

    for file in (cluster.directory / "state").glob("B*"):
        file.rename(cluster.directory / file.name)
    cluster.start("B", config_uids="ABC")
    code, output = cluster.run_cli("members", "add", "B", config_uids="ABC")
    assert code == 0, output

    cluster.start("D", config_uids="ABD")
    code, output = cluster.run_cli(
        "members", "replace", "B", "D", *cluster.address_options("D"), config_uids="A"
    )
    assert code == 0, output
    with connect(str(cluster.servers["D"].client), timeout_seconds=WAIT_SECONDS_MAX) as store:
        assert store.get_many("paid", "after") == ["yes", "all"]
        assert [member.uid for member in store.members()] == ["A", "D"]


def test_recovery_from_a_removed_server_is_refused(cluster: ResizableCluster) -> None:
    """A removed server that was left running lacks every write since its removal."""
    cluster.add_member("B", config_uids="AB")
    assert cluster.run_cli("members", "remove", "B", config_uids="AB")[0] == 0
    assert wait_until(
        lambda: "removed" in cluster.run_cli("status", "B", config_uids="AB")[1],
        seconds=WAIT_SECONDS_MAX,
    )
    cluster.processes["A"].kill()

    code, output = cluster.run_cli("recover", "--accept-loss", config_uids="AB")

    assert (code, "B was removed from the cluster" in output) == (1, True)
    assert cluster.run_cli("recover", "--force", config_uids="AB")[0] == 3


def test_servers_rejoin_despite_outdated_configuration_files(cluster: ResizableCluster) -> None:
    """B returns at another address; then A, whose file lists only itself, loses its disk."""
    state = cluster.directory / "state"
    cluster.add_member("B", config_uids="AB")
    cluster.add_member("C", config_uids="AC")
    assert cluster.run_cli("members", "remove", "B", config_uids="A")[0] == 0
    cluster.processes["B"].kill()
    for file in state.glob("B*"):
        file.unlink()
    cluster.servers["B"] = replace(cluster.servers["E"], uid="B")
    cluster.add_member("B", config_uids="AB")
    with connect(str(cluster.servers["B"].client), timeout_seconds=WAIT_SECONDS_MAX) as store:
        store.set("paid", "yes")

    cluster.processes["A"].kill()
    cluster.options += ("--state-dir", str(cluster.directory / "new disk"))
    # An empty server waits this long to hear of an existing cluster before it bootstraps a new
    # cluster. The test machine may be busy.
    cluster.settings["founding_grace_seconds"] = WAIT_SECONDS_MAX
    cluster.start("A", config_uids="A")

    with connect(str(cluster.servers["A"].client), timeout_seconds=WAIT_SECONDS_MAX) as store:
        assert store.get("paid") == "yes"


def force_new_cluster_refusal(cluster: ResizableCluster, uid: str) -> str:
    """Return why server *uid* refuses to force a new cluster, once it has probed its peers."""
    reasons: list[str] = []

    def has_probed_peers() -> bool:
        client = cluster.servers[uid].client
        with Client([(client.host, client.port)]) as connection:
            chain = connection.status()["chain"]
            with pytest.raises(RefusedError) as refused:
                connection.go_on_alone(chain, timeout_seconds=WAIT_SECONDS_MAX)
        reasons.append(str(refused.value))
        return refused.value.code is not Code.BUSY

    assert wait_until(has_probed_peers, seconds=WAIT_SECONDS_MAX), reasons[-1]
    return reasons[-1]


def test_an_embedded_server_lists_and_changes_the_members(tmp_path: Path) -> None:
    servers = loopback_servers("AB")
    config = Config(
        cluster="live", servers={"A": servers["A"]}, settings=Settings(**SHORT_TIMEOUT_SETTINGS)
    )  # type: ignore[arg-type]
    peer = str(servers["B"].peer)
    client = str(servers["B"].client)

    async def main() -> None:
        options = {"directory": tmp_path, "timeout_seconds": WAIT_SECONDS_MAX}
        async with ReplicatedValue("A", config, **options) as store:  # type: ignore[arg-type]
            assert [member.uid for member in await store.members()] == ["A"]
            await store.set("", "x")
            with pytest.raises(CommandError, match="the peer address must be"):
                await store.add_member("C", peer="nowhere", client=client, force=True)
            await store.add_member("B", peer=peer, client=client)
            assert [member.votes for member in await store.members()] == [True, False]
            # B is "expected": it was added, but does not vote yet.
            with pytest.raises(CommandError, match="B is expected already"):
                await store.add_member("B", peer=peer, client=client)
            await store.remove_member("B")
            await store.set_rule("sessions_max", 2000)
            replicated_settings = await store.rules()
            assert replicated_settings["sessions_max"] == 2000
            assert await store.get() == "x"

    asyncio.run(main())


def test_the_members_command_skips_a_server_without_state(cluster: ResizableCluster) -> None:
    cluster.start("B", config_uids="BC")
    via = f"{cluster.servers['B'].client},{cluster.servers['A'].client}"

    code, output = cluster.run_cli("members", "--via", via, config_uids="A")

    assert (code, output.splitlines()[1].split()[:3]) == (0, ["A", "a", "member"])
