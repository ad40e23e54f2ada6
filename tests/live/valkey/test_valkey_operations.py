"""A replicated Valkey with TLS and users: backups, permissions and the storage format."""

import re
import shlex
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from click.testing import CliRunner
from harness.live.cluster import WAIT_SECONDS_MAX, stop_and_check_servers
from harness.live.keepers import KeeperProcess
from tests.live.valkey import test_valkey

from multipaxos import connect
from multipaxos.cli import main
from multipaxos.instruments.cli.server_harness import ServerProcess, loopback_servers, wait_until

pytestmark = test_valkey.pytestmark

FORMAT_1_KEYS = {
    b"head": (
        b'{"format":1,"term":"00000000000000bb","writes":9,"primary":null,"offset":154,'
        b'"pieces":{"oldest":4,"first":4,"end":7,"staged":8},'
        b'"parts":{"oldest":1,"first":1,"end":3,"staged":3},'
        b'"snapshot":{"size":25,"offset":127,'
        b'"log_start":{"piece":4,"offset":100,"term":"00000000000000aa"}},"notifications":"AKE"}'
    ),
    b"snapshot/1": b"REDIS0009\xfe\x00\x00\x01a",
    b"snapshot/2": b"\x011\xff" + bytes(8),
    b"log/4": b"00000000000000aa" * 2 + b"*3\r\n$3\r\nSET\r\n$1\r\nb\r\n$1\r\n0\r\n*3\r\n$3\r\nSET",
    b"log/5": b"00000000000000aa" * 2 + b"\r\n$1\r\nc\r\n$1\r\n3\r\n",
    b"log/6": b"00000000000000aa00000000000000bb",
    b"log/7": b"00000000000000bb" * 2 + b"*1\r\n$8\r\nFLUSHALL\r\n",
}
"""
A snapshot with a=1, a write that it covers, c=3 in two log chunks, and an uncommitted chunk.

The key ``head`` holds the metadata; its ``pieces`` are log chunks, and ``parts`` snapshot chunks.
"""


class Deployment:
    """One server and its keepers, run from the files and systemd units of ``multipaxos setup``."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        server_config = loopback_servers("A")["A"]
        metrics = loopback_servers("A")["A"].client.port
        ports = f"--peer-port {server_config.peer.port} --client-port {server_config.client.port}"
        # This writes the files of the cluster "main", for the server A and the Valkey host V.
        self.run_cli(
            f"setup main A=127.0.0.1 {ports} --metrics-port {metrics} --valkey V=127.0.0.1"
        )
        self.start_server("state")

    def run_cli(self, line: str) -> None:
        result = CliRunner().invoke(main, line)
        assert result.exit_code == 0, result.output

    def start_server(self, directory: str) -> None:
        options = ["--config", "main/A/cluster.toml", "--state-dir", directory, "--quiet"]
        self.server = server = ServerProcess("A", options)
        self._stack.callback(stop_and_check_servers, [server])
        assert wait_until(lambda: server.is_ready, seconds=WAIT_SECONDS_MAX), server.lines

    def start_keeper(self, *extra_options: str) -> KeeperProcess:
        """Start a keeper with the unit's options, but on ports of its own."""
        unit = Path("main/V/multipaxos-valkey.service").read_text()
        (line,) = re.findall(r"ExecStart=\S+ valkey (.*)", unit)
        line = re.sub(r"--(listen|metrics|advertise) \S+", "", line)
        keeper = KeeperProcess(
            [*shlex.split(line.replace("/etc/multipaxos-valkey", "main/V")), *extra_options]
        )
        keeper.start()
        self._stack.callback(keeper.close)
        return keeper

    def execute(self, keeper: KeeperProcess, *command: object) -> object:
        """Return the reply to *command*, once *keeper* is ready."""
        keeper.wait_until_ready()
        password = Path("main/valkey.conf").read_text().split()[-1]
        with keeper.client(ssl=True, ssl_ca_certs="main/ca.crt", password=password) as client:
            return client.execute_command(*command)


@pytest.fixture
def deployment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Deployment]:
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        yield Deployment(stack)


@pytest.mark.release
def test_restoring_a_backup_rolls_back_running_valkeys(deployment: Deployment) -> None:
    primary = deployment.start_keeper()
    deployment.execute(primary, "SET", "a", "saved")
    standby = deployment.start_keeper()
    deployment.run_cli("backup main.backup --config main/cluster.toml")
    deployment.execute(standby, "SET", "a", "later")

    deployment.server.terminate()
    deployment.run_cli("restore main.backup A --config main/A/cluster.toml --state-dir restored")
    deployment.start_server("restored")
    primary.wait(lambda: primary.metric("starts_total") > 1)
    standby.wait(lambda: primary.metric("terms_total") + standby.metric("terms_total") > 1)

    assert [deployment.execute(keeper, "GET", "a") for keeper in (primary, standby)] == [
        b"saved"
    ] * 2


@pytest.mark.release
def test_a_wrong_password_or_missing_permission_fails_the_start(deployment: Deployment) -> None:
    Path("wrong").touch(mode=0o600)
    Path("wrong").write_text("wrong")
    deployment.run_cli("users main/users.toml revoke valkey --write valkey/")
    deployment.run_cli("users main/users.toml grant valkey --write valkey/other/")
    deployment.run_cli("setup main")
    deployment.server.terminate()
    deployment.start_server("state")

    wrong_password = deployment.start_keeper("--password-file", "wrong")
    unauthorized = deployment.start_keeper()

    assert wrong_password.exit_code() == 2
    assert unauthorized.exit_code() != 0
    assert wrong_password.count_log_lines("password")
    assert unauthorized.count_log_lines("valkey/default/")
    assert deployment.execute(deployment.start_keeper("--name", "other"), "SET", "a", 1)


def test_data_in_storage_format_1_still_loads(deployment: Deployment) -> None:
    """These keys are written out by hand, from the manual's description."""
    with connect("main/clients/cluster.toml", timeout_seconds=WAIT_SECONDS_MAX) as store:
        store.set_many({b"valkey/default/" + key: value for key, value in FORMAT_1_KEYS.items()})

    keeper = deployment.start_keeper()

    assert deployment.execute(keeper, "MGET", "a", "b", "c") == [b"1", None, b"3"]
    assert "AKE" in str(deployment.execute(keeper, "CONFIG", "GET", "notify-keyspace-events"))
