"""The TLS handshake queue limits handshakes to a time slice per event loop iteration."""

import ssl

import pytest
from harness.virtual.clients import FakeTransport, request
from harness.virtual.tls import TlsPort, tls_files_for

from multipaxos.client.transport.tls import load_ssl_context
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.runtime.tls.connections import HANDSHAKE_FIRST_BYTE
from multipaxos.runtime.tls.handshake_queue import TIME_SLICE_SECONDS


class SlowPort(TlsPort):
    """A port that needs more than a time slice to answer each ClientHello."""

    def __init__(self, authority):
        super().__init__(tls_files_for(authority))
        self.context = load_ssl_context(TlsFiles(ca_file=authority.file))
        self.answered = []
        outgoing = ssl.MemoryBIO()
        client = self.context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost")
        with pytest.raises(ssl.SSLWantReadError):
            client.do_handshake()
        self.hello = outgoing.read()

    def send_client_hello(self, name, length=None):
        """Return the connection of a client that has sent *length* bytes of its ClientHello."""

        def write(data):
            if not data.startswith(HANDSHAKE_FIRST_BYTE):
                return  # A closed connection gets an alert.
            self.answered.append(name)
            self.clock.rightNow += 2 * TIME_SLICE_SECONDS

        transport = FakeTransport()
        transport.write = write
        connection = self.tls.buildProtocol(None)
        connection.makeConnection(transport)
        connection.dataReceived(self.hello[:length])
        return connection


@pytest.fixture
def port(authority):
    """Return a port whose time slice is used up. The fixture *authority* issues its certificate."""
    port = SlowPort(authority)
    port.send_client_hello("first")
    return port


def test_further_handshakes_wait_in_the_order_of_arrival(port):
    """In any other order, clients that keep reconnecting could starve the others."""
    port.send_client_hello("older")
    port.send_client_hello("newer")
    assert port.answered == ["first"]

    port.clock.advance(0)

    assert port.answered == ["first", "older", "newer"]


def test_a_client_that_leaves_the_queue_costs_no_handshake(port):
    """After an overload, most of the queue consists of such clients."""
    port.send_client_hello("staying")
    port.send_client_hello("leaving").connectionLost()

    port.clock.advance(0)

    assert port.answered == ["first", "staying"]


def test_a_hello_in_two_parts_is_answered_once(port):
    """A large hello takes several packets."""
    port.send_client_hello("split", 20).dataReceived(port.hello[20:])

    port.clock.advance(0)

    assert port.answered == ["first", "split"]


def test_a_client_that_has_waited_is_served(port):
    assert port.connect(port.context).exchange(request("PING")) == b"+PONG\r\n"
