"""A server's start-up options: listen addresses, disabled strategies, and ``hold_version``."""

from dataclasses import replace
from pathlib import Path

import pytest

from multipaxos.configuration.config import Address, built_in_config
from multipaxos.runtime.options import ServerOptions
from multipaxos.runtime.ports import NotStartedError


def strategies_without(*without: str) -> tuple[str, ...]:
    options = ServerOptions(config=built_in_config(), uid="A", directory=Path(), without=without)
    return options.strategies


@pytest.mark.parametrize(
    "configured, variable, holds",
    [(False, "", False), (True, "", True), (False, "1", True), (True, "False", False)],
)
def test_the_environment_overrides_hold_version_in_the_configuration(
    monkeypatch: pytest.MonkeyPatch, configured: bool, variable: str, holds: bool
) -> None:
    """An older release ignores the variable. A typo must not silently allow the switch."""
    config = replace(built_in_config(), hold_version=configured)
    options = ServerOptions(config=config, uid="A", directory=Path())

    monkeypatch.setenv("MULTIPAXOS_HOLD_VERSION", variable)
    assert options.holds_version is holds

    monkeypatch.setenv("MULTIPAXOS_HOLD_VERSION", "ture")
    with pytest.raises(NotStartedError, match="must be 1 or 0, not 'ture'"):
        assert options.holds_version


def test_a_strategy_is_disabled() -> None:
    assert "replay" not in strategies_without("replay")


def test_a_real_server_keeps_sync_even_if_it_is_disabled() -> None:
    """The option is ignored, because the other servers depend on this server's vote."""
    assert strategies_without("sync", "replay") == strategies_without("replay")


def test_listen_changes_the_host_but_not_the_ports() -> None:
    metrics = Address(host="127.0.0.1", port=9101)
    options = ServerOptions(
        config=built_in_config(), uid="B", directory=Path(), listen="::", metrics=metrics
    )

    assert str(options.peer_address) == "0.0.0.0:7102"
    assert str(options.client_address) == "[::]:7002"
    assert options.metrics_address == metrics


def listen_options(listen: str, host: str) -> ServerOptions:
    config = built_in_config()
    servers = {
        uid: replace(server, peer=replace(server.peer, host=host))
        for uid, server in config.servers.items()
    }
    config = replace(config, servers=servers)
    return ServerOptions(config=config, uid="A", directory=Path(), listen=listen)


@pytest.mark.parametrize("listen", ["0.0.0.0", "::"])  # noqa: S104 - nothing listens
@pytest.mark.parametrize("host, address", [("127.0.0.1", "0.0.0.0:7101"), ("::1", "[::]:7101")])
def test_the_wildcard_address_matches_the_ip_version_of_the_peers(
    listen: str, host: str, address: str
) -> None:
    """A socket of one version of IP cannot send to the other."""
    assert str(listen_options(listen, host).peer_address) == address


@pytest.mark.parametrize("listen, host", [("::1", "127.0.0.1"), ("127.0.0.1", "::1")])
def test_a_listen_address_of_the_wrong_ip_version_is_refused(listen: str, host: str) -> None:
    """Otherwise the server would report that it is ready, but never receive a message."""
    with pytest.raises(NotStartedError, match="but the servers use IPv"):
        _ = listen_options(listen, host).peer_address
