"""A TLS connection writes short replies to its socket at once, and buffers long ones."""

import ast
import inspect
import textwrap
from typing import Any

from harness.certificates import CertificateAuthority
from harness.virtual import clients
from harness.virtual.clients import request
from harness.virtual.tls import TlsClient, TlsPort, tls_files_for
from tests.runtime.test_direct_sending import FakeTransport
from twisted.protocols.tls import TLSMemoryBIOProtocol
from typing_extensions import override

from multipaxos.chain.links import Chosen
from multipaxos.client.transport.tls import load_ssl_context
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.runtime.tls.connections import _TlsConnection

TWISTEDS_FLUSH = """
try:
    bytes = self._tlsConnection.bio_read(2**15)
except WantReadError:
    pass
else:
    self.transport.write(bytes)
"""


class Socket(FakeTransport):
    """A Twisted transport whose socket takes only *free_bytes* more bytes."""

    free_bytes = 2**30
    getPeer: Any = clients.FakeTransport().getPeer  # noqa: N815 - Twisted's name
    getHost: Any = getPeer  # noqa: N815
    setTcpNoDelay = clients.FakeTransport.setTcpNoDelay  # noqa: N815
    abortConnection = clients.FakeTransport.abortConnection  # noqa: N815

    @override
    def writeSomeData(self, data: bytes) -> Any:
        taken = super().writeSomeData(data[: self.free_bytes])
        self.free_bytes -= taken
        return taken

    def take(self) -> bytes:
        """Return what the socket has taken since the last time."""
        sent, self.sent = self.sent, b""
        return sent


def connect(authority: CertificateAuthority) -> tuple[TlsPort, TlsClient, Socket]:
    port = TlsPort(tls_files_for(authority))
    context = load_ssl_context(TlsFiles(ca_file=authority.file))
    socket = Socket()
    client = TlsClient(port.tls, port.clock, context, transport=socket)
    client.exchange()
    return port, client, socket


def test_a_reply_is_sent_without_a_turn_of_the_event_loop(authority: CertificateAuthority) -> None:
    port, client, socket = connect(authority)
    client.exchange(request("GET"))
    ((on_outcome,),) = port.service.callbacks.values()

    on_outcome(Chosen(link=1, result="x"))

    assert socket.sent
    assert not socket.loop.writers
    assert client.exchange() == b"$1\r\nx\r\n"


def test_the_records_of_a_long_reply_are_sent_together(authority: CertificateAuthority) -> None:
    port, client, socket = connect(authority)
    client.exchange(request("GET"))

    port.service.answer(Chosen(link=1, result="x" * 50_000))
    assert not socket.sent
    socket.on_writable()

    assert client.exchange() == b"$50000\r\n" + b"x" * 50_000 + b"\r\n"


def test_a_full_socket_pauses_serving_and_loses_no_byte(
    authority: CertificateAuthority,
) -> None:
    port, client, socket = connect(authority)
    value = "".join(map(str, range(500_000)))
    client.exchange(request("GET") + request("PING"))
    socket.free_bytes = 20_000

    port.service.answer(Chosen(link=1, result=value))
    received = client.exchange()
    (connection,) = port.service.port.connections
    assert connection.output.is_full
    assert connection.request_input.read_ahead, "the PING waits"
    while socket.loop.writers:
        socket.free_bytes = 50_000
        socket.on_writable()
        received += client.exchange()

    assert received == f"${len(value)}\r\n{value}\r\n+PONG\r\n".encode()


def test_twisted_still_has_the_private_methods_that_we_override() -> None:
    private_names = {name for name in vars(_TlsConnection) if not name.startswith("__")}
    overridden = {
        name: [*inspect.signature(getattr(TLSMemoryBIOProtocol, name)).parameters]
        for name in private_names
        if name.startswith("_") and hasattr(TLSMemoryBIOProtocol, name)
    }

    assert overridden == {"_flushSendBIO": ["self"], "_tlsShutdownFinished": ["self", "reason"]}


def test_twisted_has_not_changed_the_private_method_that_we_replace() -> None:
    """Our ``_flushSendBIO`` does not call Twisted's. If this fails, carry the change over."""
    source = inspect.getsource(vars(TLSMemoryBIOProtocol)["_flushSendBIO"])
    function: Any = ast.parse(textwrap.dedent(source)).body[0]

    _docstring, *statements = function.body

    assert [*map(ast.dump, statements)] == [*map(ast.dump, ast.parse(TWISTEDS_FLUSH).body)]
