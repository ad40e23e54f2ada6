"""The read-only HTTP port that gives monitoring programs metrics, health and readiness."""

from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import Any

from twisted.web.resource import Resource
from twisted.web.server import Request
from typing_extensions import override

from multipaxos.runtime.monitoring.bounded_http import BoundedConnections, Bounds, respond
from multipaxos.runtime.monitoring.readings import Readings

CONNECTIONS_MAX = 50
IDLE_SECONDS_MAX = 120
"""A connection is closed after this long without a request. Prometheus asks about once a minute."""

TEXT = "text/plain; charset=utf-8"
INDEX = """\
multipaxos {title}

/metrics  metrics for Prometheus
/healthz  200 while the server works; otherwise 503 and the reason
/readyz   200 if it can decide links; otherwise 503 and what it waits for"""
BOUNDS = Bounds(
    connections=CONNECTIONS_MAX,
    idle_seconds=IDLE_SECONDS_MAX,
    body_bytes=0,
    too_large=b"A request here has no body.\n",
    content_type="text/plain",
)

WITHOUT_TLS = (
    b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Type: text/plain\r\n"
    b"Content-Length: 27\r\n\r\nOnly https is served here.\n"
)
"""The reply to a plain HTTP request where TLS is required."""


class HttpPort(BoundedConnections):
    """Serves the monitoring pages. Only the HTTP methods GET and HEAD are allowed."""

    def __init__(self, subject: Readings, *, reactor: Any) -> None:
        """Serve the metrics, health and readiness that *subject* provides."""
        super().__init__(_Pages(subject), reactor=reactor, bounds=BOUNDS)


class _Pages(Resource):
    """All pages, by their path."""

    def __init__(self, subject: Readings) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self.isLeaf = True  # This resource handles every path.
        self._subject = subject
        self._pages: Mapping[bytes, Callable[[Request], bytes]] = {
            b"/": lambda asked: _say(asked, HTTPStatus.OK, INDEX.format(title=subject.title)),
            b"/metrics": self._metrics,
            b"/healthz": lambda asked: _verdict(asked, subject.why_not_healthy()),
            b"/readyz": lambda asked: _verdict(asked, subject.why_not_ready()),
        }

    @override
    def render(self, request: Request) -> bytes:
        """Return the body of the reply; called by Twisted once a request is complete."""
        if request.method not in (b"GET", b"HEAD"):
            only = "Only GET and HEAD are served here."
            return _say(request, HTTPStatus.METHOD_NOT_ALLOWED, only, Allow="GET, HEAD")
        try:
            return self._pages.get(request.path, self._missing)(request)
        except Exception as error:  # noqa: BLE001 - a bug in a page must not stop the server
            fault = f"This is a bug in the program, please report it: {error!r}"
            return _say(request, HTTPStatus.INTERNAL_SERVER_ERROR, fault)

    def _missing(self, request: Request) -> bytes:
        known = ", ".join(path.decode() for path in self._pages)
        return _say(request, HTTPStatus.NOT_FOUND, f"There is no such page. The pages are {known}.")

    def _metrics(self, request: Request) -> bytes:
        # A header may be repeated; its values are then joined by commas.
        accept = b",".join(request.requestHeaders.getRawHeaders(b"Accept", []))
        body, content_type = self._subject.render(accept.decode("latin-1"))
        return respond(request, HTTPStatus.OK, body, {"Content-Type": content_type})


def _verdict(request: Request, why_not: str | None) -> bytes:
    status = HTTPStatus.OK if why_not is None else HTTPStatus.SERVICE_UNAVAILABLE
    return _say(request, status, why_not or "ok")


def _say(request: Request, status: HTTPStatus, text: str, **headers: str) -> bytes:
    return respond(request, status, f"{text}\n".encode(), {"Content-Type": TEXT, **headers})
