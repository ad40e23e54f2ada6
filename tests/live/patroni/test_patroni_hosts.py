"""
The multipaxos backend for Patroni, while hosts are added, removed and fail.

These tests use the store without Patroni's main loop.
"""

import atexit
import re
import shlex
import shutil
import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import yaml
from click.testing import CliRunner
from patroni.postgresql.mpp import get_mpp
from tests.docs.documents import ROOT

from multipaxos import connect
from multipaxos.cli import main
from multipaxos.embedding import supervisor
from multipaxos.instruments.cli import server_harness
from multipaxos.patroni import config_section, health, multipaxos
from multipaxos.runtime.ports import StorageError
from multipaxos.runtime.storage import LogStorage

pytestmark = pytest.mark.live

PATRONI_GUIDE = (ROOT / "docs" / "patroni.md").read_text(encoding="utf-8")
ADD_COMMAND, REPLACE_COMMAND, REMOVE_COMMAND = re.findall(
    r"^\$ \S+/multipaxos (members .*) --config", PATRONI_GUIDE, re.MULTILINE
)
SETTINGS = {
    "founding_grace_seconds": 0.01,  # The wait before a new cluster is bootstrapped.
    "rejoin_seconds": 0.05,  # How often a non-voting server polls its peers.
}


def wait_until(condition: Callable[[], bool], description: str) -> None:
    assert server_harness.wait_until(condition, seconds=100), f"waited too long for: {description}"


class Hosts:
    """The stores of the simulated Patroni hosts, by name. All share one configuration file."""

    def __init__(self, file: Path) -> None:
        self.config_path = file
        self.stores: dict[str, Any] = {}
        self._addresses = server_harness.loopback_servers([f"pg{number}" for number in range(1, 6)])

    def write_config(self, *names: str) -> None:
        addresses = self._addresses
        servers = {
            n: {"peer": str(addresses[n].peer), "client": str(addresses[n].client)} for n in names
        }
        local_options = {"data_dir": str(self.config_path.parent / "state"), "password": "secret"}
        section = {**local_options, "servers": servers, "settings": SETTINGS}
        self.config_path.write_text(yaml.safe_dump({"scope": "main", "multipaxos": section}))

    def start(self, *names: str) -> None:
        """Start these Patronis' stores; those that are not listed run no server."""
        for name in names:
            config = yaml.safe_load(self.config_path.read_text())["multipaxos"]
            if name not in config["servers"]:
                del config["data_dir"]
            global_options = {"name": name, "scope": "main", "ttl": 600, "retry_timeout": 60}
            self.stores[name] = multipaxos.Multipaxos(config | global_options, get_mpp({}))

    def stop(self, *names: str) -> None:
        for store in map(self.stores.pop, names):
            store.prepare_for_shutdown()
            store._connection.close()  # noqa: SLF001 - Patroni just exits
            if (server := store._server) is not None:  # noqa: SLF001
                server.stop()
                atexit.unregister(server.stop)

    def run_cli(self, command: str) -> str:
        options = ["--config", str(self.config_path), "--timeout", "60"]
        result = CliRunner().invoke(main, [*shlex.split(command), *options])
        assert result.exit_code == 0, result.output
        return result.output


@pytest.fixture
def hosts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Hosts]:
    """Yield hosts with short intervals between health checks and between warnings."""
    existing_threads = set(threading.enumerate())
    monkeypatch.setattr(multipaxos, "RECONNECT_SECONDS", 0.1)
    monkeypatch.setattr(multipaxos, "IDLE_SECONDS", 0.5)
    monkeypatch.setattr(health, "CHECKS_PER_REMINDER", 1)
    for name in ("CHECK_INTERVAL_SECONDS", "PROBE_SECONDS"):
        monkeypatch.setattr(health, name, 0.1)
    for name in ("RESTART_SECONDS", "FIRST_REMINDER_SECONDS", "REMINDER_SECONDS"):
        monkeypatch.setattr(supervisor, name, 0.2)
    hosts = Hosts(tmp_path / "patroni.yml")
    monkeypatch.setattr(config_section, "_patroni_config_path", lambda: hosts.config_path)
    yield hosts
    for store in hosts.stores.values():
        store.prepare_for_shutdown()
    for thread in set(threading.enumerate()) - existing_threads:
        if thread.name.endswith(("(_watch_changes)", "(watch_health)")):
            thread.join()
    hosts.stop(*hosts.stores)


@pytest.fixture
def wait_for_log(caplog: pytest.LogCaptureFixture) -> Callable[..., None]:
    return lambda text, times=1: wait_until(lambda: caplog.text.count(text) >= times, text)


def test_hosts_are_added_replaced_and_removed_as_documented(
    hosts: Hosts, wait_for_log: Callable[..., None]
) -> None:
    hosts.write_config("pg1", "pg2", "pg3")
    hosts.start("pg1", "pg2", "pg3")
    primary = hosts.stores["pg1"]
    assert primary.attempt_to_acquire_leader()

    hosts.write_config("pg1", "pg2", "pg3", "pg4")
    hosts.start("pg4")
    wait_for_log(f"'multipaxos {ADD_COMMAND} --config {hosts.config_path}'", times=2)
    hosts.run_cli(ADD_COMMAND)

    hosts.stop("pg3")
    hosts.write_config("pg1", "pg2", "pg4", "pg5")
    hosts.start("pg5")
    wait_for_log(
        f"If pg3 is gone for good, run 'multipaxos {REPLACE_COMMAND} --config {hosts.config_path}'",
        times=2,
    )
    assert "pg3" in hosts.run_cli("status")
    hosts.run_cli(REPLACE_COMMAND)

    hosts.run_cli(REMOVE_COMMAND)
    hosts.stop("pg4")
    hosts.write_config("pg1", "pg2", "pg5")

    hosts.stop("pg2")
    assert primary.update_leader(primary.get_cluster(), None)


def test_a_patroni_without_a_server_warns_of_quorum_loss(
    hosts: Hosts, wait_for_log: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    hosts.write_config("pg1", "pg2")
    hosts.start("pg1", "pg2")
    assert hosts.stores["pg1"].attempt_to_acquire_leader()
    hosts.stores["pg1"].prepare_for_shutdown()  # Stops its warnings, but not its server.
    hosts.stop("pg2")
    monkeypatch.setattr(config_section, "connect", partial(connect, timeout_seconds=1))

    hosts.start("standby")

    wait_for_log("the multipaxos store has stopped: it needs 2 of pg1, pg2")


def test_a_server_restarts_once_its_disk_has_free_space(
    hosts: Hosts, wait_for_log: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    hosts.write_config("pg1")
    hosts.start("pg1")
    store = hosts.stores["pg1"]
    assert store.attempt_to_acquire_leader()

    def raise_disk_full(*_: object) -> None:
        raise StorageError("No space left on device")

    with monkeypatch.context() as disk:
        disk.setattr(LogStorage, "load", raise_disk_full)
        disk.setattr(LogStorage, "save", raise_disk_full)
        wait_for_log("it cannot start yet, and tries again in 0.2 s: No space left", times=2)

    wait_for_log("it has started again")
    assert store.get_cluster().leader.name == "pg1"


def test_a_server_that_needs_an_operator_stays_down_and_says_so(
    hosts: Hosts, wait_for_log: Callable[..., None]
) -> None:
    """An automatic restart would only fail in the same way."""
    hosts.write_config("pg1")
    hosts.start("pg1")
    server = hosts.stores["pg1"]._server  # noqa: SLF001 - only the protocol halts for good
    node = server._value.server  # noqa: SLF001

    node.reactor.callFromThread(node.driver.run, node.replica.halt, "Its state differs")

    wait_for_log("it stays down until you restart this program: Its state differs", times=2)
    assert not server.is_running
    server.start()


def test_a_change_of_leader_wakes_patroni_after_the_servers_were_wiped(hosts: Hosts) -> None:
    """The standby's watch belongs to the old chain, and has to be replaced."""
    hosts.write_config("pg1")
    hosts.start("pg1", "standby")
    standby = hosts.stores["standby"]

    def is_woken() -> bool:
        primary = hosts.stores["pg1"]
        return bool(primary.take_leader() and primary.delete_cluster() and standby.watch(None, 0.1))

    wait_until(is_woken, "the first watch")

    hosts.stop("pg1")
    shutil.rmtree(hosts.config_path.parent / "state")
    hosts.start("pg1")

    for _ in range(2):  # The first time, it may be woken only because it has a new watch.
        standby.event.clear()
        wait_until(is_woken, "a new watch")
