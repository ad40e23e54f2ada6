"""Tests that a running proxy follows changes of passwords, addresses and the cluster's chain."""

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
    harness: ProxyHarness,
    reread: Callable[[ConnectionSettings], ConnectionSettings] = lambda same: same,
) -> SettingsReloader:
    """Return a settings reloader for the proxy. *reread* stands in for reading the files."""
    first = ConnectionSettings(
        servers=harness.proxy.shared.environment.servers, tls=None, own_credentials=()
    )
    return SettingsReloader(first, lambda: reread(first), harness.log)


def gauges(harness: ProxyHarness, reloader: SettingsReloader) -> dict[str, float]:
    """Return the proxy's metrics, without their common prefix."""
    families = ProxyMetricsAndHealth(harness.proxy, reloader).collect()
    return {
        family.name.removeprefix("multipaxos_proxy_"): family.samples[0].value
        for family in families
    }


def test_a_new_login_and_new_addresses_need_no_restart(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    client = harness.connect()
    servers = harness.proxy.shared.environment.servers
    assert client.ask("SET", "key", "value") == "OK"
    others = Servers([*servers.configured[:1], ("127.0.0.1", 1)])
    reloader = make_reloader(
        harness, lambda old: replace(old, own_credentials=("app", b"wrong"), servers=others)
    )

    reloader.reload(harness.proxy)
    cluster.run(2)

    assert servers.configured == others.configured
    assert gauges(harness, reloader)["login_refused"] == 1
    assert client.ask("GET", "key") == "value"


def test_an_unusable_file_is_reported_only_if_the_error_persists(harness: ProxyHarness) -> None:
    """The file may have been read while it was being copied."""
    errors = ["cut off", "", "empty", "empty", "empty", "", ""]

    def reread(old: ConnectionSettings) -> ConnectionSettings:
        if error := errors.pop(0):
            raise ConfigError(error)
        return old

    reloader = make_reloader(harness, reread)
    refused = []
    while errors:
        reloader.reload(harness.proxy)
        refused.append(gauges(harness, reloader)["files_refused"])

    assert refused == [0, 0, 0, 1, 1, 1, 0]
    assert str(harness.log).count("keeps its previous settings") == 1


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_proxy_that_has_used_a_recovered_chain_never_returns_to_the_old_one(
    cluster: Cluster, tmp_path: Path, is_restarted: bool
) -> None:
    """B and C still serve the old chain, and in the end the proxy can reach only them."""

    def start() -> ProxyHarness:
        harness = ProxyHarness(cluster)
        servers = harness.proxy.shared.environment.servers
        servers.chain_record = ChainRecord(tmp_path / "cluster.toml", servers.configured)
        return harness

    harness = start()
    survivor = cluster.servers["A"]
    cluster.cut_off.add("A")
    survivor.replica.wall_microseconds = lambda: 10**15  # The new chain's first link number.
    survivor.driver.run(survivor.replica.go_on_alone)
    cluster.run(3)
    assert (harness.ask("SET key new"), harness.current_server) == ("OK", "A")
    assert "which was restored or recovered from" in str(harness.log)

    if is_restarted:
        harness.proxy.close()
        harness = start()
    harness.kill("A")

    assert str(harness.ask("SET key lost")).startswith("-CLUSTERDOWN")
    assert cluster.ask("GET key", "B") is None
    assert gauges(harness, make_reloader(harness))["abandoned_servers"] == 2
    assert "which was given up" in str(harness.log)
    assert "restart" not in str(harness.log)


def test_a_proxy_leaves_the_old_chain_when_the_operator_names_the_new_one(
    cluster: Cluster, harness: ProxyHarness, tmp_path: Path
) -> None:
    config = tmp_path / "cluster.toml"
    old = cluster.servers["A"].replica.chain_id
    harness.proxy.shared.environment.servers.chain_record = ChainRecord(config, [])

    chain_file_path(config).write_text(
        encode_successor(SuccessorChain("new", succeeds=old, link=10**15))
    )
    make_reloader(harness).reload(harness.proxy)
    cluster.run(1)

    assert "given up" in str(harness.proxy.why_not_ready())
