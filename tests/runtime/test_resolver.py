"""What a proxy asks of the resolver, beyond what the tests of a server's peers show."""

from multipaxos.configuration.address import Address
from multipaxos.runtime.peers.resolver import Resolver


def test_an_address_that_has_failed_is_tried_last() -> None:
    """A name may have several, of which only some lead to the server."""
    resolver, name = Resolver(lambda: None), Address(host="a.example.org", port=7001)
    first, second = ("10.0.0.1", 7001), ("10.0.0.2", 7001)
    resolver.track([name])
    resolver.resolved[name] = first, second

    resolver.deprioritize(name, first)

    assert resolver.resolved[name] == (second, first)
    assert not resolver.has_failed(name)
