"""Tests of adding and rotating the cluster key, the shared secret that protects peer traffic."""

import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner
from harness.live.cluster import UIDS, WAIT_SECONDS_MAX, LiveCluster, stop_and_check_servers

from multipaxos import connect
from multipaxos.cli import main
from multipaxos.configuration.cluster_key import fingerprints_of, read_keys
from multipaxos.instruments.cli.server_harness import wait_until

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]


def test_a_cluster_key_is_added_and_rotated_without_restarts_or_lost_writes(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, master=True)
    hosts = {uid: tmp_path / f"host {uid}" for uid in UIDS}
    key_file = tmp_path / "cluster.key"
    fingerprints: list[str] = []
    written = 0

    def write_and_check_keys() -> bool:
        nonlocal written
        written += 1
        store.set(f"n{written}", str(written))
        return all(cluster.status(uid).get("cluster_keys") == fingerprints for uid in UIDS)

    try:
        for uid, host in hosts.items():
            host.mkdir()
            shutil.copy(cluster.config_path, host)
            transport = "tcp" if uid == "C" else "auto"  # "auto" sends small messages over UDP.
            host_options = ["--config", str(host / "cluster.toml"), "--transport", transport]
            key_value_machine = ["--state-machine", "dictionary"]
            cluster.start(uid, options=[*host_options, *key_value_machine, "--quiet"])
        with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
            for step in ("--running", "--next", "--next", "--next"):
                result = CliRunner().invoke(
                    main, ["keygen", str(key_file), step, "--config", str(cluster.config_path)]
                )
                assert result.exit_code == 0, result.output
                for host in hosts.values():
                    shutil.copy(key_file, host)
                    if step == "--running":
                        text = cluster.config_path.read_text()
                        config_with_key = f'cluster_key_file = "{key_file.name}"\n{text}'
                        (host / "cluster.toml").write_text(config_with_key)
                fingerprints = fingerprints_of(read_keys(key_file))
                assert wait_until(write_and_check_keys, seconds=WAIT_SECONDS_MAX)

            assert len(fingerprints) == 1
            stored = store.get_many(*(f"n{number}" for number in range(1, written + 1)))
            assert stored == [str(number) for number in range(1, written + 1)]
        assert all(process.exit_code is None for process in cluster.all_processes)
    finally:
        stop_and_check_servers(cluster.all_processes)
