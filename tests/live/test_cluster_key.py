"""Servers that run without a key get their first one, and another one, without a restart."""

import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner
from tests.live.cluster import UIDS, WAIT_SECONDS_MAX, LiveCluster, clear_away

from multipaxos import connect
from multipaxos.cli import main
from multipaxos.configuration.cluster_key import names_of, read_keys
from multipaxos.instruments.cli.processes import wait_until

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]


def test_a_running_cluster_gets_its_keys_and_loses_nothing(tmp_path: Path) -> None:
    """As an operator does it: a step at a time, and after each a copy to one host after another."""
    cluster = LiveCluster(tmp_path, master=True)
    hosts = {uid: tmp_path / f"host {uid}" for uid in UIDS}
    file = tmp_path / "cluster.key"
    names: list[str] = []
    written = 0

    def write_and_look() -> bool:
        nonlocal written
        written += 1
        store.set(f"n{written}", str(written))
        return all(cluster.status(uid).get("cluster_keys") == names for uid in UIDS)

    try:
        for uid, host in hosts.items():
            host.mkdir()
            shutil.copy(cluster.config_path, host)
            transport = "tcp" if uid == "C" else "auto"
            own = ["--config", str(host / "cluster.toml"), "--transport", transport]
            cluster.start(uid, options=[*own, "--state", "dictionary", "--quiet"])
        with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
            for step in ("--running", "--next", "--next", "--next"):
                done = CliRunner().invoke(
                    main, ["keygen", str(file), step, "--config", str(cluster.config_path)]
                )
                assert done.exit_code == 0, done.output
                for host in hosts.values():
                    shutil.copy(file, host)
                    if step == "--running":
                        text = cluster.config_path.read_text()
                        named = f'cluster_key_file = "{file.name}"\n{text}'
                        (host / "cluster.toml").write_text(named)
                names = names_of(read_keys(file))
                assert wait_until(write_and_look, seconds=WAIT_SECONDS_MAX)

            assert len(names) == 1
            kept = store.get_many(*(f"n{number}" for number in range(1, written + 1)))
            assert kept == [str(number) for number in range(1, written + 1)]
        assert all(process.exit_code is None for process in cluster.started)
    finally:
        clear_away(cluster.started)
