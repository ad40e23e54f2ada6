"""The HTTP port for metrics and health checks: its pages, its limits, and invalid requests."""

import re
from collections.abc import Iterator
from typing import Any, cast

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.runtime.http import HttpClient, ParsedResponse, nothing_critical_logged
from twisted.internet.task import Clock
from twisted.logger import LogEvent

from multipaxos.runtime.monitoring.http_port import CONNECTIONS_MAX, IDLE_SECONDS_MAX, HttpPort


class FakeMonitor:
    """A source of metrics and health whose results the test sets."""

    title = "server A of cluster main"

    def __init__(self) -> None:
        self.accept_headers: list[str] = []
        self.unhealthy_reason: str | None = None
        self.not_ready_reason: str | None = None
        self.is_broken = False

    def render(self, accept: str) -> tuple[bytes, str]:
        if self.is_broken:
            raise RuntimeError("a bug")
        self.accept_headers.append(accept)
        return b"metric 1\n", "text/plain; version=0.0.4; charset=utf-8"

    def why_not_healthy(self) -> str | None:
        return self.unhealthy_reason

    def why_not_ready(self) -> str | None:
        return self.not_ready_reason


class HttpHarness(HttpClient):
    """An HTTP port with a fake monitor, and an in-memory client for it."""

    def __init__(self) -> None:
        self.monitor = FakeMonitor()
        self.clock = Clock()
        super().__init__(HttpPort(cast("Any", self.monitor), reactor=self.clock))

    def request(self, path: str, *, method: str = "GET", headers: str = "") -> ParsedResponse:
        request = f"{method} {path} HTTP/1.1\r\nHost: h\r\n{headers}\r\n"
        return ParsedResponse(self.send(request.encode("latin-1")).value())


@pytest.fixture(autouse=True)
def log() -> Iterator[list[LogEvent]]:
    """Fail a test that logs a critical event to Twisted, which would stop a real server."""
    with nothing_critical_logged() as events:
        yield events


# -------------------------------------------------------------------------------------------- pages


def test_the_index_names_the_server_and_lists_the_pages() -> None:
    reply = HttpHarness().request("/")

    assert reply.status == 200
    assert b"server A of cluster main" in reply.body
    assert all(path in reply.body for path in (b"/metrics", b"/healthz", b"/readyz"))


def test_the_metrics_come_with_their_own_content_type() -> None:
    harness = HttpHarness()

    reply = harness.request("/metrics", headers="Accept: text/plain\r\nAccept: x/\xff;q=0.1\r\n")

    assert (reply.status, reply.body) == (200, b"metric 1\n")
    assert reply.headers["Content-Type"] == "text/plain; version=0.0.4; charset=utf-8"
    assert harness.monitor.accept_headers == ["text/plain,x/\xff;q=0.1"]


def test_health_is_ok_until_the_server_halts() -> None:
    harness = HttpHarness()
    healthy = harness.request("/healthz")
    harness.monitor.unhealthy_reason = "the disk is full"

    unhealthy = harness.request("/healthz")

    assert (healthy.status, healthy.body) == (200, b"ok\n")
    assert (unhealthy.status, unhealthy.body) == (503, b"the disk is full\n")


def test_readiness_says_what_the_server_waits_for() -> None:
    harness = HttpHarness()
    ready = harness.request("/readyz?verbose")
    harness.monitor.not_ready_reason = "it waits to hear from B, C"

    waiting = harness.request("/readyz")

    assert (ready.status, ready.body) == (200, b"ok\n")
    assert (waiting.status, waiting.body) == (503, b"it waits to hear from B, C\n")


@pytest.mark.parametrize("path", ["/", "/metrics", "/healthz", "/readyz", "/other"])
def test_head_gives_the_headers_alone(path: str) -> None:
    harness = HttpHarness()
    get_reply = harness.request(path)

    head = harness.request(path, method="HEAD")

    assert head.body == b""
    assert head.status == get_reply.status
    del head.headers["Date"], get_reply.headers["Date"]
    assert head.headers == get_reply.headers
    assert int(head.headers["Content-Length"]) == len(get_reply.body) > 0


@pytest.mark.parametrize(
    "path",
    ["/favicon.ico", "/metrics/", "/metrics/x", "//metrics", "/../etc/passwd", "/%00"],
)
def test_an_unknown_path_is_not_found(path: str) -> None:
    reply = HttpHarness().request(path)

    assert reply.status == 404
    assert reply.body == b"There is no such page. The pages are /, /metrics, /healthz, /readyz.\n"
    assert reply.headers["Content-Type"] == "text/plain; charset=utf-8"


@pytest.mark.parametrize("method", ["POST", "PUT", "DELETE", "OPTIONS", "TRACE", "get", "X"])
def test_only_get_and_head_are_served(method: str) -> None:
    reply = HttpHarness().request("/metrics", method=method)

    assert reply.status == 405
    assert reply.headers["Allow"] == "GET, HEAD"


@pytest.mark.parametrize("path", ["/", "/metrics", "/other"])
def test_every_reply_has_the_security_headers(path: str) -> None:
    headers = HttpHarness().request(path).headers

    assert headers["X-Content-Type-Options"] == "nosniff"
    assert headers["Cache-Control"] == "no-store"
    assert "default-src 'none'" in headers["Content-Security-Policy"]
    assert headers["Server"] == "multipaxos"


def test_an_exception_in_a_page_gives_status_500() -> None:
    harness = HttpHarness()
    harness.monitor.is_broken = True

    reply = harness.request("/metrics")

    assert reply.status == 500
    assert b"RuntimeError('a bug')" in reply.body
    assert harness.request("/healthz").status == 200


# -------------------------------------------------------------------------------------- connections


def test_requests_on_one_connection_are_answered_in_their_order() -> None:
    harness = HttpHarness()
    connection, transport = harness.connect()
    requests = b"GET /healthz HTTP/1.1\r\n\r\nGET /x HTTP/1.1\r\n\r\nGET /metrics HTTP/1.1\r\n\r\n"

    for byte in requests:
        connection.dataReceived(bytes([byte]))

    assert re.findall(rb"HTTP/1.1 (\d+)", transport.value()) == [b"200", b"404", b"200"]
    assert not transport.disconnecting


@pytest.mark.parametrize(
    "headers_and_body",
    [
        b"Content-Length: 3\r\n\r\nabc",
        b"Content-Length: 100000000000\r\nExpect: 100-continue\r\n\r\n",
        b"Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n",
    ],
    ids=["three bytes", "a hundred gigabytes", "chunks"],
)
@pytest.mark.parametrize("method", [b"GET", b"POST"])
def test_a_request_with_a_body_is_refused_unread(method: bytes, headers_and_body: bytes) -> None:
    transport = HttpHarness().send(method + b" /metrics HTTP/1.1\r\n" + headers_and_body)

    assert transport.value().startswith(b"HTTP/1.1 413 ")
    assert transport.value().endswith(b"\r\n\r\nA request here has no body.\n")
    assert transport.disconnecting


def test_an_empty_body_is_accepted() -> None:
    """Some programs announce a length of zero."""
    assert HttpHarness().request("/healthz", headers="Content-Length: 0\r\n").status == 200


def test_an_idle_connection_ends() -> None:
    harness = HttpHarness()
    connection, transport = harness.connect()
    connection.dataReceived(b"GET /healthz HTTP/1.1\r\n")

    harness.clock.advance(IDLE_SECONDS_MAX - 1)
    assert not transport.disconnecting
    harness.clock.advance(1)

    assert transport.disconnecting


def test_connections_are_limited() -> None:
    harness = HttpHarness()
    connection, *_ = [harness.connect()[0] for _ in range(CONNECTIONS_MAX)]

    assert harness.port.buildProtocol(None) is None
    connection.connectionLost(None)

    assert harness.request("/healthz").status == 200


def test_closing_the_port_closes_its_connections() -> None:
    harness = HttpHarness()
    harness.port.doStart()  # type: ignore[no-untyped-call]
    transports = [harness.send(b"GET /healthz HTTP/1.1\r\n\r\n") for _ in range(3)]

    harness.port.close()
    harness.port.doStop()  # type: ignore[no-untyped-call]

    assert all(transport.disconnected for transport in transports)
    for connection in tuple(harness.port.protocols):
        connection.connectionLost(None)
    assert harness.clock.getDelayedCalls() == []


def test_requests_are_not_logged(log: list[LogEvent]) -> None:
    """A scrape every few seconds would drown out everything else."""
    harness = HttpHarness()
    harness.port.doStart()  # type: ignore[no-untyped-call]
    before = len(log)

    harness.request("/metrics")
    harness.request("/other")

    assert log[before:] == []


# ------------------------------------------------------------------------------------------ garbage

GARBAGE = {
    "no HTTP": b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" * 50,
    "a client of the other port": b"*1\r\n$4\r\nPING\r\n",
    "a length of 5,000 digits": b"GET / HTTP/1.1\r\nContent-Length: " + b"9" * 5000 + b"\r\n\r\n",
    "a negative length": b"GET / HTTP/1.1\r\nContent-Length: -1\r\n\r\n",
    "two lengths": b"GET / HTTP/1.1\r\nContent-Length: 0\r\nContent-Length: 0\r\n\r\n",
    "a header without a colon": b"GET / HTTP/1.1\r\nhost\r\n\r\n",
    "a line without end": b"GET /" + b"x" * 100_000,
    "headers without end": b"GET / HTTP/1.1\r\n" + b"a: b\r\n" * 10_000,
    "a version that is none": b"GET / HTTP/x\r\n\r\n",
    "strange cookies": b"GET / HTTP/1.1\r\nCookie: =;;a;\xff=\xff;=\r\n\r\n",
    "a star": b"GET * HTTP/1.1\r\n\r\nOPTIONS * HTTP/1.1\r\n\r\n",
    "an empty request line": b"\r\n\r\n\r\n\r\n",
    "a broken escape": b"GET /%zz?%ff=%&;= HTTP/1.1\r\n\r\n",
    "an upgrade": b"GET / HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n",
    "HTTP/2 at once": b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
}


@pytest.mark.parametrize("name", GARBAGE)
def test_garbage_raises_nothing(name: str) -> None:
    """An exception in the reactor would stop the whole server."""
    harness = HttpHarness()

    harness.send(GARBAGE[name])

    assert harness.request("/healthz").status == 200


REQUEST_FRAGMENTS = st.sampled_from(
    [
        *(b"GET ", b"HEAD ", b"POST ", b"/", b"/metrics", b"/readyz", b" HTTP/1.1", b" HTTP/1.0"),
        *(b"\r\n", b"\r\n\r\n", b"\n", b"\r", b"\0", b"\xff", b" ", b"\t", b":", b";", b"%", b"?"),
        *(b"Content-Length: ", b"Transfer-Encoding: chunked", b"Connection: close", b"Accept: "),
        *(b"0", b"1", b"9" * 5000, b"Expect: 100-continue", b"Authorization: Basic ", b"*"),
    ]
)


@given(
    chunks=st.lists(st.lists(REQUEST_FRAGMENTS | st.binary(max_size=20), max_size=12), max_size=4)
)
def test_arbitrary_bytes_raise_nothing(chunks: list[list[bytes]]) -> None:
    connection, transport = HttpHarness().connect()

    for chunk in chunks:
        if not (transport.disconnecting or transport.disconnected):
            connection.dataReceived(b"".join(chunk))
    connection.connectionLost(None)
