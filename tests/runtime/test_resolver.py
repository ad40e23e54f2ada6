"""Tests the order in which the DNS resolver offers a server's addresses to our Redis proxy."""

from multipaxos.configuration.address import Address
from multipaxos.runtime.peers.resolver import Resolver


def test_an_address_that_has_failed_is_tried_last() -> None:
    """A host name may have several addresses, of which only some reach the server."""
    resolver = Resolver(on_change=lambda: None)
    name = Address(host="a.example.org", port=7001)
    first, second = ("10.0.0.1", 7001), ("10.0.0.2", 7001)
    resolver.track([name])
    resolver.resolved[name] = first, second

    resolver.deprioritize(name, first)

    assert resolver.resolved[name] == (second, first)
    assert not resolver.has_failed(name)
