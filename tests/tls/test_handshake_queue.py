"""A slow server does not spend all its time on handshakes, and none on clients that have left."""

import ssl

import pytest
from tests.servers.clients import Transport, request
from tests.tls.memory import Port, files_of

from multipaxos.client.tls import context_of
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.runtime.tls.connections import HANDSHAKE
from multipaxos.runtime.tls.handshake_queue import TURN_SECONDS


class SlowPort(Port):
    """A port that needs more than a turn to answer each hello."""

    def __init__(self, authority):
        super().__init__(files_of(authority))
        self.context = context_of(TlsFiles(ca_file=authority.file))
        self.answered = []
        outgoing = ssl.MemoryBIO()
        client = self.context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost")
        with pytest.raises(ssl.SSLWantReadError):
            client.do_handshake()
        self.hello = outgoing.read()

    def greet(self, name, length=None):
        """Return the connection of a client that has sent this much of its hello."""

        def write(data):
            if not data.startswith(HANDSHAKE):
                return  # A closed connection gets an alert.
            self.answered.append(name)
            self.clock.rightNow += 2 * TURN_SECONDS

        transport = Transport()
        transport.write = write
        connection = self.tls.buildProtocol(None)
        connection.makeConnection(transport)
        connection.dataReceived(self.hello[:length])
        return connection


@pytest.fixture
def port(authority):
    """Return a port whose present turn is used up."""
    port = SlowPort(authority)
    port.greet("first")
    return port


def test_further_handshakes_wait_in_the_order_of_arrival(port):
    """In any other order, clients that keep reconnecting could starve the others."""
    port.greet("older")
    port.greet("newer")
    assert port.answered == ["first"]

    port.clock.advance(0)

    assert port.answered == ["first", "older", "newer"]


def test_a_client_that_leaves_the_queue_costs_no_handshake(port):
    """After an overload, most of the queue consists of such clients."""
    port.greet("staying")
    port.greet("leaving").connectionLost()

    port.clock.advance(0)

    assert port.answered == ["first", "staying"]


def test_a_hello_in_two_parts_is_answered_once(port):
    """A large hello takes several packets."""
    port.greet("split", 20).dataReceived(port.hello[20:])

    port.clock.advance(0)

    assert port.answered == ["first", "split"]


def test_a_client_that_has_waited_is_served(port):
    """Its handshake goes on as usual."""
    assert port.connect(port.context).ask(request("PING")) == b"+PONG\r\n"
