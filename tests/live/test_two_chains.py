"""The operator's commands while two chains serve: after a restore, or during a drill."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner
from tests.live.cluster import WAIT_SECONDS_MAX
from tests.live.growing import GrowingCluster

from multipaxos import cli
from multipaxos.cli import old_servers
from multipaxos.instruments.cli.processes import wait_until

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[GrowingCluster]:
    """Yield A, and B with a restored copy of A's state. They do not know of each other."""
    growing = GrowingCluster(tmp_path, "AB", "--state", "dictionary", "--master")
    try:
        growing.start("A", lists="A")
        assert growing.run("backup", str(tmp_path / "first"), lists="A")[0] == 0
        options = [f"--config={growing.config_of('B')}", f"--state-dir={tmp_path / 'state'}"]
        restored = CliRunner().invoke(cli.main, ["restore", str(tmp_path / "first"), "B", *options])
        assert restored.exit_code == 0, restored.output
        growing.start("B", lists="B")
        yield growing
    finally:
        growing.end()


def test_a_look_at_a_drill_does_not_give_up_the_real_cluster(cluster: GrowingCluster) -> None:
    """The operator gives the drill's address, while the configuration is that of production."""
    drill = str(cluster.servers["B"].client)
    assert cluster.run("set", "key", "drill", "--via", drill, lists="A")[0] == 0

    code, said = cluster.run("set", "key", "real", lists="A")

    assert code == 0, said


def test_an_abandoned_chain_is_backed_up_only_on_request(cluster: GrowingCluster) -> None:
    """Otherwise a nightly job would replace the last good copy with it, and report success."""
    file = cluster.directory / "nightly"
    assert cluster.run("set", "key", "new", "--via", "B", lists="AB")[0] == 0

    assert "with 1 entry" in cluster.run("backup", str(file), lists="AB")[1]
    good = file.read_bytes()
    cluster.processes["B"].kill()

    for options in ([], ["--stale"]):
        code, said = cluster.run("backup", str(file), "--force", *options, lists="AB")
        assert (code, "the chain of A was given up" in said) == (1, True)
    assert file.read_bytes() == good
    assert "with 0 entries" in cluster.run("backup", str(file), "--force", "--via=A", lists="AB")[1]


def test_a_restore_spares_servers_that_still_decide_and_a_copy_stops_none(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The drill's configuration lists production as its former servers, as after setup --remove."""
    monkeypatch.setattr(old_servers, "QUESTIONS", 100)  # A busy machine answers late.
    cluster = GrowingCluster(tmp_path, "ABCD", "--state", "dictionary", "--master")
    drill, backup = cluster.config_of("D"), str(tmp_path / "monday")

    def restore(folder: str, *options: str, former: str = "ABC") -> str:
        peers = (f"{cluster.servers[uid].peer}\n" for uid in former)
        drill.with_suffix(".former").write_text("".join(peers))
        where = [f"--config={drill}", f"--state-dir={tmp_path / folder}"]
        return CliRunner().invoke(cli.main, ["restore", backup, "D", *where, *options]).output

    try:
        for uid in "ABC":
            cluster.launch(uid, lists="ABC")
        assert cluster.run("set", "key", "real", lists="ABC")[0] == 0
        assert cluster.run("backup", backup, lists="ABC")[0] == 0

        assert "the old cluster still runs" in restore("state")
        # A alone is no majority, but it knows of one, unless the machine has just stalled.
        assert wait_until(
            lambda: "the old cluster still runs" in restore("unused", former="A"),
            seconds=WAIT_SECONDS_MAX,
        )
        assert restore("unused", "--force").startswith("done")
        assert "is a copy" in restore("state", "--copy")
        cluster.start("D", lists="D")
        assert "real" in cluster.run("get", "key", lists="D")[1]
        assert cluster.run("set", "key", "drill", "--via", "D", lists="ABCD")[0] == 0

        assert "real" in cluster.run("get", "key", "--via", "A", lists="ABCD")[1]
        for uid in "BCD":
            cluster.processes[uid].kill()
        assert wait_until(lambda: restore("unused").startswith("done"), seconds=WAIT_SECONDS_MAX)
    finally:
        cluster.end()
