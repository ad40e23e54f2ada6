"""Tests of TLS on a server's ports: flow control, timeouts, certificate checks and renewal."""

import gc
import ssl
import weakref
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from harness.certificates import CertificateAuthority
from harness.virtual.clients import FakeTransport, request
from harness.virtual.tls import PLAINTEXT_REPLY, TlsClient, TlsPort, tls_files_for
from tests.runtime.test_http_port import FakeMonitor
from twisted.internet.task import Clock

from multipaxos.chain.links import Chosen
from multipaxos.client.transport.backend import describe_error
from multipaxos.client.transport.tls import ReloadingTlsConnector, load_ssl_context
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.front_end.port.idle_timeout import IDLE_SECONDS_MAX
from multipaxos.front_end.port.read_throttle import READ_AHEAD_BYTES
from multipaxos.runtime.monitoring.http_port import TLS_REQUIRED_RESPONSE, HttpPort
from multipaxos.runtime.tls.certificate import CHECK_SECONDS, ServerCertificate
from multipaxos.runtime.tls.connections import HANDSHAKE_SECONDS_MAX, TlsConnections


@pytest.fixture
def port(authority: CertificateAuthority) -> TlsPort:
    return TlsPort(tls_files_for(authority))


@pytest.fixture
def context(authority: CertificateAuthority) -> ssl.SSLContext:
    """Return the context of a client that trusts the CA."""
    return load_ssl_context(TlsFiles(ca_file=authority.file))


def test_a_client_is_served(port: TlsPort, context: ssl.SSLContext) -> None:
    client = port.connect(context)

    assert client.exchange(request("PING")) == b"+PONG\r\n"
    # Without a key, SET and GET address the store's single unnamed value.
    assert client.exchange(request("SET", "", "secret")) == b""
    port.service.answer(Chosen(link=1, result=True))
    assert client.exchange() == b"+OK\r\n"


def test_a_large_answer_arrives_whole(port: TlsPort, context: ssl.SSLContext) -> None:
    client = port.connect(context)
    client.exchange(request("GET"))

    port.service.answer(Chosen(link=1, result="x" * 3_000_000))

    assert client.exchange() == b"$3000000\r\n" + b"x" * 3_000_000 + b"\r\n"


def test_reading_pauses_when_much_input_waits(port: TlsPort, context: ssl.SSLContext) -> None:
    client = port.connect(context)

    client.exchange(request("GET"))
    size = READ_AHEAD_BYTES
    client.exchange(request("GET", "x" * 1000) * (size // len(request("GET", "x" * 1000)) + 1))
    assert not client.transport.is_reading()
    port.service.answer(Chosen(link=1, result=None))

    assert client.transport.is_reading()


def test_serving_pauses_while_a_client_does_not_read(
    port: TlsPort, context: ssl.SSLContext
) -> None:
    """The server keeps reading, because a client may send its whole pipeline before it reads."""
    client = port.connect(context)
    client.exchange(request("PING"))
    producer = client.transport.producer

    producer.pauseProducing()
    assert client.transport.is_reading()
    assert client.exchange(request("PING")) == b""
    producer.resumeProducing()

    assert client.transport.is_reading()
    assert client.exchange() == b"+PONG\r\n"


@pytest.mark.parametrize("sent", [request("AUTH", "secret"), b"GET / HTTP/1.1\r\n\r\n"])
def test_a_client_without_tls_gets_an_error(port: TlsPort, sent: bytes) -> None:
    transport = FakeTransport()
    connection = port.tls.buildProtocol(None)
    connection.makeConnection(transport)

    connection.dataReceived(sent)
    # 0x16 is the first byte of a TLS handshake record.
    connection.dataReceived(b"\x16" + sent)

    assert transport.take() == PLAINTEXT_REPLY
    assert transport.closed == "after writing"


def test_a_silent_client_is_dropped_after_the_handshake_timeout(port: TlsPort) -> None:
    transport = FakeTransport()
    port.tls.buildProtocol(None).makeConnection(transport)

    port.clock.advance(HANDSHAKE_SECONDS_MAX)

    assert transport.closed == "at once"


def test_the_idle_timeout_applies_after_the_handshake(
    port: TlsPort, context: ssl.SSLContext
) -> None:
    client = port.connect(context)
    client.exchange(request("PING") + b"*1\r\n")

    port.clock.advance(IDLE_SECONDS_MAX - 1)
    assert client.transport.is_open()
    port.clock.advance(1)

    assert not client.transport.is_open()


def test_a_connection_beyond_the_limit_gets_an_error(
    authority: CertificateAuthority, context: ssl.SSLContext
) -> None:
    """The error follows the handshake, so that the client can read it."""
    port = TlsPort(tls_files_for(authority), connections_max=0)

    assert b"max number of clients" in port.connect(context).exchange()


def test_metrics_need_no_client_certificate(
    authority: CertificateAuthority, context: ssl.SSLContext
) -> None:
    """Health checks cannot present a certificate."""
    port = TlsPort(tls_files_for(authority, client_ca_file=authority.file))
    subject: Any = FakeMonitor()
    http: Any = HttpPort(subject, reactor=port.clock)
    port.tls = TlsConnections(
        http,
        port.certificate,
        clock=port.clock,
        plaintext_reply=TLS_REQUIRED_RESPONSE,
        skips_client_auth=True,
    )

    answer = port.connect(context).exchange(b"GET /metrics HTTP/1.1\r\nHost: h\r\n\r\n")

    assert answer.startswith(b"HTTP/1.1 200 OK\r\n")
    assert answer.endswith(b"metric 1\n")
    header, _, body = TLS_REQUIRED_RESPONSE.partition(b"\r\n\r\n")
    assert header.endswith(b"Content-Length: %d" % len(body))


# ------------------------------------------------------------------------------- certificate checks


def tls_error_message(
    port: TlsPort, context: ssl.SSLContext, host: str = "localhost"
) -> str | None:
    """Return the client library's message for the TLS error that a request causes."""
    with pytest.raises(ssl.SSLError) as raised:
        port.connect(context, host).exchange(request("PING"))
    return describe_error(raised.value)


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1"])
def test_names_and_addresses_are_checked(port: TlsPort, context: ssl.SSLContext, host: str) -> None:
    assert port.connect(context, host).exchange(request("PING")) == b"+PONG\r\n"

    other = "127.0.0.2" if host == "127.0.0.1" else "example.com"
    assert "its certificate is for another server" in str(tls_error_message(port, context, other))
    assert other in str(tls_error_message(port, context, other))


def test_an_unknown_ca_is_refused(port: TlsPort, tmp_path: Path) -> None:
    unknown_ca = CertificateAuthority(tmp_path, "stranger")

    message = str(tls_error_message(port, load_ssl_context(TlsFiles(ca_file=unknown_ca.file))))

    assert message.startswith("its certificate is from an unknown CA")
    assert "--tls-ca-file" in message


def test_an_expired_certificate_is_refused(
    authority: CertificateAuthority, context: ssl.SSLContext
) -> None:
    authority.issue("old", days=-1)
    port = TlsPort(tls_files_for(authority, "old"))
    port.certificate.check_files()

    assert tls_error_message(port, context) == "its certificate has expired"
    assert "they refuse it" in port.warnings[0]


def test_old_versions_of_tls_are_refused(port: TlsPort, context: ssl.SSLContext) -> None:
    context.set_ciphers("ALL:@SECLEVEL=0")
    with pytest.warns(DeprecationWarning, match="deprecated"):
        context.minimum_version = ssl.TLSVersion.TLSv1
    with pytest.warns(DeprecationWarning, match="deprecated"):
        context.maximum_version = ssl.TLSVersion.TLSv1_1

    assert tls_error_message(port, context) == "it speaks no version of TLS that is accepted here"


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize("keys", ["client_ca_file", "user_ca_file", "client_ca_file user_ca_file"])
def test_a_client_certificate_can_be_required_or_optional(
    authority: CertificateAuthority, tmp_path: Path, version: ssl.TLSVersion, keys: str
) -> None:
    port = TlsPort(
        tls_files_for(authority, "server", **dict.fromkeys(keys.split(), authority.file))
    )
    unknown_ca = CertificateAuthority(tmp_path, "stranger")
    unknown_ca.issue("eve")

    def context(files: TlsFiles) -> ssl.SSLContext:
        ssl_context = load_ssl_context(files)
        ssl_context.maximum_version = version
        return ssl_context

    ann = tls_files_for(authority, "ann", ca_file=authority.file)
    assert port.connect(context(ann)).exchange(request("PING")) == b"+PONG\r\n"
    anonymous = context(TlsFiles(ca_file=authority.file))
    if "client_ca_file" in keys:
        assert "it asks for a client certificate" in str(tls_error_message(port, anonymous))
    else:
        assert port.connect(anonymous).exchange(request("PING")) == b"+PONG\r\n"
    eve = context(tls_files_for(unknown_ca, "eve", ca_file=authority.file))
    assert "it does not accept this client's certificate" in str(tls_error_message(port, eve))


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_session_resumption_cannot_bypass_the_client_certificate(
    authority: CertificateAuthority, context: ssl.SSLContext, version: ssl.TLSVersion
) -> None:
    port = TlsPort(tls_files_for(authority, client_ca_file=authority.file))
    context.maximum_version = version
    port_without_client_auth = TlsConnections(
        port.service.port,
        port.certificate,
        clock=port.clock,
        plaintext_reply=PLAINTEXT_REPLY,
        skips_client_auth=True,
    )
    before = TlsClient(port_without_client_auth, port.clock, context)
    assert before.exchange(request("PING")) == b"+PONG\r\n"

    after = TlsClient(port.tls, port.clock, context, session=before.session)

    with pytest.raises(ssl.SSLError):
        after.exchange(request("PING"))


# -- renewal ---------------------------------------------------------------------------------------


def test_a_renewed_certificate_is_reloaded(
    authority: CertificateAuthority, context: ssl.SSLContext
) -> None:
    authority.issue("renewed")
    port = TlsPort(tls_files_for(authority, "renewed"))
    before = port.connect(context)
    before.exchange(request("PING"))

    authority.issue("renewed", days=2000)
    after = port.connect(context)
    after.exchange(request("PING"))

    assert before.exchange(request("PING")) == b"+PONG\r\n"
    assert before.certificate["serialNumber"] != after.certificate["serialNumber"]
    assert port.warnings == [
        f"new clients get the new certificate, valid until {port.certificate.expires_at:%Y-%m-%d}"
    ]


def test_a_broken_renewal_changes_nothing(
    authority: CertificateAuthority, context: ssl.SSLContext
) -> None:
    certificate, key = authority.issue("half")
    port = TlsPort(tls_files_for(authority, "half"))
    old = certificate.read_bytes()

    authority.issue("half")
    new = key.read_bytes()
    certificate.write_bytes(old)
    for _ in range(3):
        assert port.connect(context).exchange(request("PING")) == b"+PONG\r\n"
    reason = f"the key in {key} does not fit the certificate in {certificate}"
    assert port.warnings == [f"clients still get the old certificate: {reason}"]
    assert port.certificate.reload_error == reason
    certificate.write_bytes(old[:100])
    key.write_bytes(new)
    port.certificate.check_files()
    assert port.warnings[1:] == [
        f"clients still get the old certificate: the file {certificate} holds no certificate in PEM"
    ]
    authority.issue("half")

    assert port.connect(context).exchange(request("PING")) == b"+PONG\r\n"
    assert port.warnings[2].startswith("new clients get the new certificate")
    assert port.certificate.reload_error == ""


def test_an_expiring_certificate_is_reported_daily(authority: CertificateAuthority) -> None:
    authority.issue("short", days=31.5)
    warnings: list[str] = []
    days = 0.0
    certificate = ServerCertificate(
        tls_files_for(authority, "short"),
        warn=warnings.append,
        now=lambda: datetime.now(UTC) + timedelta(days=days),
    )
    clock = Clock()

    certificate.start(clock)
    assert warnings == []
    days = 2
    clock.pump([CHECK_SECONDS] * 3)
    assert warnings == [
        f"the certificate for clients expires on {certificate.expires_at:%Y-%m-%d}: renew it"
    ]
    days = 3
    clock.advance(CHECK_SECONDS)
    certificate.stop()

    assert len(warnings) == 2
    assert not clock.getDelayedCalls()


def test_a_client_uses_its_renewed_certificate(
    authority: CertificateAuthority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    port = TlsPort(tls_files_for(authority, client_ca_file=authority.file))
    certificate, key = authority.issue("expired", days=-1)
    new_certificate, new_key = authority.issue("renewed")
    monkeypatch.chdir(authority.directory)
    files = TlsFiles(ca_file=authority.file, certificate_file=Path(certificate.name), key_file=key)
    context = ReloadingTlsConnector(files)
    monkeypatch.chdir(tmp_path)

    new_key.replace(key)
    assert "it has expired" in str(tls_error_message(port, context.ssl_context()))

    new_certificate.replace(certificate)
    assert port.connect(context.ssl_context()).exchange(request("PING")) == b"+PONG\r\n"


def test_a_client_uses_its_renewed_ca(
    port: TlsPort, authority: CertificateAuthority, tmp_path: Path
) -> None:
    trusted = CertificateAuthority(tmp_path, "former").file
    context = ReloadingTlsConnector(TlsFiles(ca_file=trusted))
    assert "unknown CA" in str(tls_error_message(port, context.ssl_context()))

    (tmp_path / "new").write_bytes(authority.file.read_bytes())
    (tmp_path / "new").replace(trusted)

    assert port.connect(context.ssl_context()).exchange(request("PING")) == b"+PONG\r\n"


@pytest.mark.parametrize("has_begun_to_close", [False, True])
@pytest.mark.parametrize("ending", ["evict", "abort", "close", "close_gracefully"])
def test_a_client_may_disconnect_just_as_the_server_closes_its_connection(
    ending: str, has_begun_to_close: bool, port: TlsPort, context: ssl.SSLContext
) -> None:
    """Twisted's TLS transport, unlike TCP's, fails if it is shut down after a disconnect."""
    client = port.connect(context)
    client.exchange(request("PING"))
    (connection,) = port.service.port.connections
    if has_begun_to_close:
        connection.tcp.loseConnection()

    port.clock.callLater(0, getattr(connection, ending))
    client.disconnect()
    port.clock.advance(0)
    port.clock.advance(0)

    assert not port.service.port.connections


@pytest.mark.parametrize("last_bytes", [b"", b"this is no record of TLS"])
@pytest.mark.parametrize("has_shaken_hands", [False, True])
def test_a_closed_connection_is_freed_without_a_garbage_collection(
    port: TlsPort, context: ssl.SSLContext, last_bytes: bytes, has_shaken_hands: bool
) -> None:
    """OpenSSL's buffers are large, and the collector does not know their size."""
    client = port.connect(context)
    (connection,) = port.tls.protocols
    openssl = weakref.ref(connection.getHandle())
    if has_shaken_hands:
        client.exchange(request("PING"))

    gc.disable()
    try:
        connection.dataReceived(b"\x16" + last_bytes)
        client.disconnect()
        assert openssl() is None
    finally:
        gc.enable()
