"""Tests the start-up warning of a server that has remote peers but a loopback address."""

import socket

import pytest

from multipaxos.configuration.config import Address, Config, ServerConfig
from multipaxos.runtime.operations.startup_warnings import why_unreachable
from multipaxos.runtime.peers.resolver import SocketAddress


@pytest.fixture(autouse=True)
def on_debian(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "multipaxos.runtime.operations.startup_warnings.look_up_listen_address", debian_lookup
    )


def cluster_on(*hosts: str) -> Config:
    """Return a cluster of A, B and so on, at these hosts."""
    return Config(
        cluster="main",
        servers={
            uid: ServerConfig(
                uid=uid,
                peer=Address(host=host, port=7101 + index),
                client=Address(host=host, port=7001 + index),
            )
            for index, (uid, host) in enumerate(zip("ABC", hosts, strict=False))
        },
    )


def debian_lookup(address: Address) -> tuple[int, SocketAddress]:
    """Resolve *address* as on the Debian host "one", whose /etc/hosts maps "one" to loopback."""
    numeric = {"one": "127.0.1.1", "two": "10.0.0.2", "localhost": "127.0.0.1"}
    return socket.AF_INET, (numeric.get(address.host, address.host), address.port)


def test_a_host_name_that_resolves_to_loopback_gives_a_warning() -> None:
    """Debian does so by default, and the cluster would silently fail to form."""
    warning = why_unreachable(cluster_on("one", "two"), "A")

    assert warning is not None
    assert warning.startswith("one is 127.0.1.1 here, which only this machine can reach")
    assert "/etc/hosts" in warning


def test_a_loopback_address_among_remote_ones_gives_a_warning() -> None:
    warning = why_unreachable(cluster_on("127.0.0.1", "10.0.0.2"), "A")

    assert warning is not None
    assert "servers.A.peer" in warning


@pytest.mark.parametrize(
    "hosts",
    [
        ("127.0.0.1", "127.0.0.1", "127.0.0.1"),
        ("localhost", "localhost"),
        ("localhost", "127.0.0.2"),
        ("two", "one"),
        ("10.0.0.1", "10.0.0.2"),
        ("one",),
    ],
)
def test_reachable_addresses_give_no_warning(hosts: tuple[str, ...]) -> None:
    assert why_unreachable(cluster_on(*hosts), "A") is None
