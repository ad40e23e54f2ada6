"""What a server is started with."""

from dataclasses import replace
from pathlib import Path

import pytest

from multipaxos.configuration.config import Address, built_in_config
from multipaxos.runtime.options import NotStartedError, ServerOptions


def strategies(*without: str) -> tuple[str, ...]:
    """Return the strategies of a server that leaves some out."""
    options = ServerOptions(config=built_in_config(), uid="A", directory=Path(), without=without)
    return options.strategies


def test_a_strategy_is_left_out() -> None:
    """To see what it is for."""
    assert "replay" not in strategies("replay")


def test_a_real_server_keeps_what_keeps_it_up_with_the_others() -> None:
    """The option is taken, as ever; but the others count on this server's vote."""
    assert strategies("sync", "replay") == strategies("replay")


def test_another_address_to_listen_at_leaves_the_ports_as_they_are() -> None:
    """It is for every port that the configuration tells; the command line's own one stays."""
    metrics = Address(host="127.0.0.1", port=9101)
    options = ServerOptions(
        config=built_in_config(), uid="B", directory=Path(), listen="::", metrics=metrics
    )

    assert str(options.peer_address) == "0.0.0.0:7102"
    assert str(options.client_address) == "[::]:7002"
    assert options.metrics_address == metrics


def listening(listen: str, host: str) -> ServerOptions:
    """Return the options of server A of a cluster whose peers are at *host*."""
    config = built_in_config()
    servers = {
        uid: replace(server, peer=replace(server.peer, host=host))
        for uid, server in config.servers.items()
    }
    config = replace(config, servers=servers)
    return ServerOptions(config=config, uid="A", directory=Path(), listen=listen)


@pytest.mark.parametrize("listen", ["0.0.0.0", "::"])  # noqa: S104 - nothing listens
@pytest.mark.parametrize("host, address", [("127.0.0.1", "0.0.0.0:7101"), ("::1", "[::]:7101")])
def test_all_addresses_are_those_that_the_peers_can_reach(
    listen: str, host: str, address: str
) -> None:
    """A socket of one version of IP cannot send to the other."""
    assert str(listening(listen, host).peer_address) == address


@pytest.mark.parametrize("listen, host", [("::1", "127.0.0.1"), ("127.0.0.1", "::1")])
def test_one_address_of_the_wrong_version_is_refused(listen: str, host: str) -> None:
    """The server would say that it is ready, and never hear from anybody."""
    with pytest.raises(NotStartedError, match="but the servers use IPv"):
        _ = listening(listen, host).peer_address
