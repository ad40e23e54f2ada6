"""Members that come and go while clients write, and the way back when most are gone for good."""

import asyncio
import json
import socket
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner
from tests.live.cluster import SETTINGS, WAIT_SECONDS_MAX
from tests.live.growing import GrowingCluster, Writer

from multipaxos import cli, connect
from multipaxos.chain.links import Code
from multipaxos.chain.settings import Settings
from multipaxos.chain.succession import Successor
from multipaxos.client import Client, CommandError, RefusedError, reconfiguration
from multipaxos.client.chain_record import beside, text_of
from multipaxos.configuration.config import Config
from multipaxos.embedding import ReplicatedValue
from multipaxos.instruments.cli.processes import loopback_servers, wait_until

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[GrowingCluster]:
    """Return a cluster that keeps a dictionary; server A runs, and is alone."""
    growing = GrowingCluster(tmp_path, "ABCDE", "--state", "dictionary", "--master")
    try:
        growing.start("A", lists="A")
        yield growing
    finally:
        growing.end()


def test_from_one_to_three_to_five_and_back_under_writes(cluster: GrowingCluster) -> None:
    """
    Nothing acknowledged is lost, and a client that knew only the first server goes on.

    Whoever is removed is the master, or the first server: both hand over.
    """
    writer = Writer(str(cluster.servers["A"].client))
    writer.wait_for_more()
    for uid, lists in (("B", "AB"), ("C", "ABC"), ("D", "ABCD"), ("E", "ABCDE")):
        cluster.add(uid, lists=lists)
        writer.wait_for_more()

    master = cluster.master()
    removed = ("A", "B" if master == "A" else master)
    for uid in removed:
        code, said = cluster.run("members", "remove", uid, lists="ABCDE")
        assert code == 0, said
        assert cluster.processes[uid].terminate() == 0
        writer.wait_for_more()
    writer.end()

    left = [uid for uid in "ABCDE" if uid not in removed]
    with connect(str(cluster.servers[left[0]].client), timeout_seconds=WAIT_SECONDS_MAX) as store:
        assert [member.uid for member in store.members()] == left
        kept = store.get_many(*(f"n{number}" for number in writer.acknowledged))
    assert kept == [str(number) for number in writer.acknowledged]
    assert cluster.master() in left


def refuse_mistaken_recoveries(cluster: GrowingCluster) -> None:
    """Try to recover while B is only frozen, and while A has a chain that was given up."""
    with socket.create_server(cluster.servers["B"].peer.endpoint):
        code, said = cluster.run("recover", "--accept-loss", lists="ABC")
    assert (code, "something still takes connections at B" in said) == (1, True)

    chain = json.loads(cluster.run("status", "--json", "A", lists="ABC")[1])["A"]["chain"]
    known = beside(cluster.config_of("ABC"))
    known.write_text(text_of(Successor("later", chain, 10**15)))
    code, said = cluster.run("recover", "--accept-loss", lists="ABC")
    known.unlink()
    assert (code, "the chain of A was given up" in said) == (1, True)


def test_recovery_continues_from_one_survivor(
    cluster: GrowingCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It must be ordered explicitly, and servers of the old chain stay out."""
    for uid, lists in (("B", "AB"), ("C", "ABC")):
        cluster.add(uid, lists=lists)
    with connect(str(cluster.servers["A"].client), timeout_seconds=WAIT_SECONDS_MAX) as store:
        store.set("paid", "yes")

    code, said = cluster.run("recover", "--accept-loss", lists="ABC")
    assert code == 1
    assert "which is enough of A, B, C to continue without loss" in said
    assert refusal_to_go_on_alone(cluster, "A").startswith("A, B, C answer, which is enough")
    assert cluster.run("status", "--check", "A", lists="ABC")[0] == 0
    for uid in "BC":
        cluster.processes[uid].kill()
    refuse_mistaken_recoveries(cluster)
    assert [cluster.run("status", *more, lists="ABC")[0] for more in ([], ["--check"])] == [0, 3]
    monkeypatch.setattr(reconfiguration, "PATIENCE_SECONDS_MAX", 0.1)
    options = [f"--config={cluster.config_of('ABC')}", f"--timeout={WAIT_SECONDS_MAX}"]
    refused = CliRunner().invoke(cli.main, ["members", "remove", "C", *options])
    assert refused.exit_code == 1
    assert "B does not answer; C does not answer. Restart the members that do not" in refused.output
    code, said = cluster.run("recover", lists="ABC")
    assert code == 3
    assert "every link from" in said
    code, said = cluster.run(
        "recover", "--accept-loss", "--via", str(cluster.servers["A"].client), lists="ABC"
    )
    assert code == 0, said
    assert "If there is a cluster key, change it" in said
    cluster.processes["A"].kill()
    cluster.start("A", lists="A")

    with connect(str(cluster.servers["A"].client), timeout_seconds=WAIT_SECONDS_MAX) as store:
        assert store.get("paid") == "yes"
        store.set("after", "all")
    returned = cluster.launch("B", lists="ABC")
    assert wait_until(lambda: returned.exit_code is not None, seconds=WAIT_SECONDS_MAX)
    assert returned.exit_code == 1
    advice = f"'multipaxos members add B --config {cluster.config_of('ABC')}'"
    assert advice in " ".join(returned.lines)

    for file in (cluster.directory / "state").glob("B*"):
        file.rename(cluster.directory / file.name)
    cluster.start("B", lists="ABC")
    code, said = cluster.run("members", "add", "B", lists="ABC")
    assert code == 0, said

    cluster.start("D", lists="ABD")
    code, said = cluster.run("members", "replace", "B", "D", *cluster.where("D"), lists="A")
    assert code == 0, said
    with connect(str(cluster.servers["D"].client), timeout_seconds=WAIT_SECONDS_MAX) as store:
        assert store.get_many("paid", "after") == ["yes", "all"]
        assert [member.uid for member in store.members()] == ["A", "D"]


def test_a_removed_server_is_not_taken_for_the_survivor(cluster: GrowingCluster) -> None:
    """It was left running, and lacks every write since its removal."""
    cluster.add("B", lists="AB")
    assert cluster.run("members", "remove", "B", lists="AB")[0] == 0
    assert wait_until(
        lambda: "removed" in cluster.run("status", "B", lists="AB")[1], seconds=WAIT_SECONDS_MAX
    )
    cluster.processes["A"].kill()

    code, said = cluster.run("recover", "--accept-loss", lists="AB")

    assert (code, "B was removed from the cluster" in said) == (1, True)
    assert cluster.run("recover", "--force", lists="AB")[0] == 3


def test_servers_rejoin_despite_outdated_configuration_files(cluster: GrowingCluster) -> None:
    """B returns at another address; then A, whose file lists only itself, loses its disk."""
    state = cluster.directory / "state"
    cluster.add("B", lists="AB")
    cluster.add("C", lists="AC")
    assert cluster.run("members", "remove", "B", lists="A")[0] == 0
    cluster.processes["B"].kill()
    for file in state.glob("B*"):
        file.unlink()
    cluster.servers["B"] = replace(cluster.servers["E"], uid="B")
    cluster.add("B", lists="AB")
    with connect(str(cluster.servers["B"].client), timeout_seconds=WAIT_SECONDS_MAX) as store:
        store.set("paid", "yes")

    cluster.processes["A"].kill()
    for file in state.glob("A*"):
        file.unlink()
    cluster.settings["founding_grace_seconds"] = WAIT_SECONDS_MAX  # The machine may be busy.
    cluster.start("A", lists="A")

    with connect(str(cluster.servers["A"].client), timeout_seconds=WAIT_SECONDS_MAX) as store:
        assert store.get("paid") == "yes"


def refusal_to_go_on_alone(cluster: GrowingCluster, uid: str) -> str:
    """Return why *uid* does not go on alone, once it has asked the others."""
    found: list[str] = []

    def has_asked() -> bool:
        client = cluster.servers[uid].client
        with Client([(client.host, client.port)]) as connection:
            chain = connection.status()["chain"]
            with pytest.raises(RefusedError) as refused:
                connection.go_on_alone(chain, timeout_seconds=WAIT_SECONDS_MAX)
        found.append(str(refused.value))
        return refused.value.code is not Code.BUSY

    assert wait_until(has_asked, seconds=WAIT_SECONDS_MAX), found[-1]
    return found[-1]


def test_an_embedded_server_lists_and_changes_the_members(tmp_path: Path) -> None:
    """It has the same methods as a client, without a connection."""
    servers = loopback_servers("AB")
    config = Config(cluster="live", servers={"A": servers["A"]}, settings=Settings(**SETTINGS))  # type: ignore[arg-type]
    peer, client = str(servers["B"].peer), str(servers["B"].client)

    async def main() -> None:
        options = {"directory": tmp_path, "timeout_seconds": WAIT_SECONDS_MAX}
        async with ReplicatedValue("A", config, **options) as value:  # type: ignore[arg-type]
            assert [member.uid for member in await value.members()] == ["A"]
            await value.set("x")
            with pytest.raises(CommandError, match="the peer address must be"):
                await value.add_member("C", peer="nowhere", client=client, force=True)
            await value.add_member("B", peer=peer, client=client)
            assert [member.votes for member in await value.members()] == [True, False]
            with pytest.raises(CommandError, match="B is expected already"):
                await value.add_member("B", peer=peer, client=client)
            await value.remove_member("B")
            await value.set_rule("sessions_max", 2000)
            assert (await value.rules())["sessions_max"] == 2000
            assert await value.get() == "x"

    asyncio.run(main())


def test_a_server_without_state_is_not_taken_for_an_old_one(cluster: GrowingCluster) -> None:
    """It knows no members, so the next server is asked."""
    cluster.start("B", lists="BC")
    via = f"{cluster.servers['B'].client},{cluster.servers['A'].client}"

    code, said = cluster.run("members", "--via", via, lists="A")

    assert (code, said.splitlines()[1].split()[:3]) == (0, ["A", "a", "member"])
