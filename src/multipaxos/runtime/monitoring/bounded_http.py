"""An HTTP server with limits on connections, idle time and request size."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any, cast

from twisted.internet.interfaces import IAddress
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory
from twisted.web.resource import Resource
from twisted.web.server import Request, Site
from typing_extensions import override

from multipaxos.loop.reactor import TcpTransport

HEADERS = {
    "Server": "multipaxos",
    "Cache-Control": "no-store",
    "Content-Security-Policy": "default-src 'none'; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpLimits:
    """The limits on the number of connections, their idle time, and a request's body."""

    connections_max: int
    idle_seconds_max: int
    body_bytes_max: int
    too_large_body: bytes
    """The body of the error response to a request whose body exceeds *body_bytes_max*."""
    content_type: str
    """The content type of *too_large_body*."""


class BoundedHttpFactory(WrappingFactory):
    """
    Creates HTTP connections, and enforces the limits in a :class:`HttpLimits` on them.

    Invariant: no input raises an exception in Twisted's event loop, which would stop the process.
    """

    noisy = False  # Twisted does not log the factory's start and stop.

    def __init__(self, pages: Resource, *, reactor: Any, limits: HttpLimits) -> None:
        super().__init__(_Site(pages, reactor, limits))  # type: ignore[no-untyped-call]
        self.protocol = _HttpConnection
        self.limits = limits

    @override
    def buildProtocol(self, addr: IAddress | None) -> Any:
        """Return a connection, or None to refuse it if there are too many."""
        if len(self.protocols) >= self.limits.connections_max:
            return None
        return super().buildProtocol(addr)

    def close(self) -> None:
        """Close all connections."""
        for connection in tuple(self.protocols):
            connection.abortConnection()


def respond(request: Request, status: HTTPStatus, body: bytes, headers: Mapping[str, str]) -> bytes:
    """Set the *status* and *headers* of the response. Return *body*, or nothing for HEAD."""
    request.setResponseCode(status, status.phrase.encode())
    for name, value in {**HEADERS, **headers, "Content-Length": str(len(body))}.items():
        request.responseHeaders.setRawHeaders(name, [value])
    return b"" if request.method == b"HEAD" else body


class _BodyTooLargeError(Exception):
    """A request's body is too large, or has no declared length."""


class _BoundedRequest(Request):
    """A request with a size-limited, unparsed body. An oversized body is never read."""

    @override
    def gotLength(self, length: int | None) -> None:
        # A body of unknown length could be arbitrarily long, so refuse it like an oversized one.
        channel: Any = self.channel
        if length is None or length > channel.site.limits.body_bytes_max:
            raise _BodyTooLargeError
        # No page takes a form. Remove this header, or Twisted would parse the body as a form before
        # the page has checked where the request comes from.
        self.requestHeaders.removeHeader(b"content-type")
        super().gotLength(length)  # type: ignore[no-untyped-call]


class _Site(Site):
    """A site without an access log."""

    noisy = False

    def __init__(self, pages: Resource, reactor: Any, limits: HttpLimits) -> None:
        super().__init__(  # type: ignore[no-untyped-call]
            pages, _BoundedRequest, reactor=reactor, timeout=limits.idle_seconds_max
        )
        self.limits = limits

    @override
    def log(self, request: Any) -> None:
        pass


class _HttpConnection(ProtocolWrapper):
    """A connection that closes on any error."""

    def setTcpNoDelay(self, enabled: bool) -> None:  # noqa: FBT001, N802 - Twisted calls it
        with suppress(OSError):  # macOS refuses options once the client has reset the connection.
            cast("TcpTransport", self.transport).setTcpNoDelay(enabled)

    @override
    def dataReceived(self, data: bytes) -> None:
        try:
            super().dataReceived(data)  # type: ignore[no-untyped-call]
        except _BodyTooLargeError:
            self.write(_too_large_response(self.factory.limits))  # type: ignore[no-untyped-call]
            self.unregisterProducer()  # type: ignore[no-untyped-call]
            self.loseConnection()  # type: ignore[no-untyped-call]
        except Exception:  # noqa: BLE001 - such as a Content-Length of more digits than Python reads
            self.abortConnection()


def _too_large_response(limits: HttpLimits) -> bytes:
    return (
        b"HTTP/1.1 413 Content Too Large\r\nConnection: close\r\nContent-Type: %b\r\n"
        b"Content-Length: %d\r\n\r\n%b"
        % (limits.content_type.encode(), len(limits.too_large_body), limits.too_large_body)
    )
