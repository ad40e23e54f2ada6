"""A proxy over months: new passwords and addresses, unusable files, and a recovered cluster."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from harness.virtual.cluster import Cluster
from harness.virtual.proxy import ProxyHarness

from multipaxos.chain.successor_chains import SuccessorChain
from multipaxos.client.discovery.chain_record import ChainRecord, chain_file_path, encode_successor
from multipaxos.client.servers import Servers
from multipaxos.configuration.address import ConfigError
from multipaxos.proxy.connection_settings import ConnectionSettings, SettingsReloader
from multipaxos.proxy.metrics_and_health import ProxyMetricsAndHealth


def make_reloader(
    front: ProxyHarness,
    reread: Callable[[ConnectionSettings], ConnectionSettings] = lambda same: same,
) -> SettingsReloader:
    """Return a watch on the files of *front*, which *reread* changes."""
    first = ConnectionSettings(
        servers=front.proxy.shared.environment.servers, tls=None, own_credentials=()
    )
    return SettingsReloader(first, lambda: reread(first), front.log)


def gauges(front: ProxyHarness, reloader: SettingsReloader) -> dict[str, float]:
    """Return the proxy's metrics, without their common prefix."""
    families = ProxyMetricsAndHealth(front.proxy, reloader).collect()
    return {
        family.name.removeprefix("multipaxos_proxy_"): family.samples[0].value
        for family in families
    }


def test_a_new_login_and_new_addresses_need_no_restart(
    cluster: Cluster, front: ProxyHarness
) -> None:
    """A client keeps its connection meanwhile."""
    client, servers = front.connect(), front.proxy.shared.environment.servers
    assert client.ask("SET", "key", "value") == "OK"
    others = Servers([*servers.configured[:1], ("127.0.0.1", 1)])
    reloader = make_reloader(
        front, lambda old: replace(old, own_credentials=("app", b"wrong"), servers=others)
    )

    reloader.reload(front.proxy)
    cluster.run(2)

    assert servers.configured == others.configured
    assert gauges(front, reloader)["login_refused"] == 1
    assert client.ask("GET", "key") == "value"


def test_an_unusable_file_is_reported_only_if_the_error_persists(front: ProxyHarness) -> None:
    """It may have been read while it was being copied."""
    errors = ["cut off", "", "empty", "empty", "empty", "", ""]

    def reread(old: ConnectionSettings) -> ConnectionSettings:
        if error := errors.pop(0):
            raise ConfigError(error)
        return old

    reloader, refused = make_reloader(front, reread), []
    while errors:
        reloader.reload(front.proxy)
        refused.append(gauges(front, reloader)["files_refused"])

    assert refused == [0, 0, 0, 1, 1, 1, 0]
    assert str(front.log).count("keeps what it has loaded before") == 1


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_proxy_that_has_used_a_recovered_chain_never_returns_to_the_old_one(
    cluster: Cluster, tmp_path: Path, is_restarted: bool
) -> None:
    """B and C serve the old chain, and are all that it can reach."""

    def start() -> ProxyHarness:
        front = ProxyHarness(cluster)
        servers = front.proxy.shared.environment.servers
        servers.chain_record = ChainRecord(tmp_path / "cluster.toml", servers.configured)
        return front

    front, survivor = start(), cluster.servers["A"]
    cluster.cut_off.add("A")
    survivor.replica.wall_microseconds = 10**15
    survivor.driver.run(survivor.replica.go_on_alone)
    cluster.run(3)
    assert (front.ask("SET key new"), front.current_server) == ("OK", "A")
    assert "which was restored or recovered from" in str(front.log)

    if is_restarted:
        front.proxy.close()
        front = start()
    front.kill("A")

    assert str(front.ask("SET key lost")).startswith("-CLUSTERDOWN")
    assert cluster.ask("GET key", "B") is None
    assert gauges(front, make_reloader(front))["abandoned_servers"] == 2
    assert "which was given up" in str(front.log)
    assert "restart" not in str(front.log)


def test_a_proxy_leaves_the_old_chain_when_the_operator_names_the_new_one(
    cluster: Cluster, front: ProxyHarness, tmp_path: Path
) -> None:
    """It need not reach the successor for that."""
    config, old = tmp_path / "cluster.toml", cluster.servers["A"].replica.chain_id
    front.proxy.shared.environment.servers.chain_record = ChainRecord(config, [])

    chain_file_path(config).write_text(encode_successor(SuccessorChain("new", old, 10**15)))
    make_reloader(front).reload(front.proxy)
    cluster.run(1)

    assert "given up" in str(front.proxy.why_not_ready())
