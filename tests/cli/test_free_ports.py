"""Tests the choice of free loopback ports for local servers."""

import socket

from multipaxos.instruments.cli.server_harness import free_ports


def test_port_is_not_offered_again_before_its_server_has_started() -> None:
    """A caller may choose ports for several servers before it starts any of them."""
    ports = [port for _ in range(250) for port in free_ports(2, socket.SOCK_STREAM)]

    assert len(set(ports)) == 500
