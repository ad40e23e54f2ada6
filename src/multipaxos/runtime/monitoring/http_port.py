"""The read-only HTTP port that gives monitoring programs metrics, health and readiness."""

from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import Any

from twisted.web.resource import Resource
from twisted.web.server import Request
from typing_extensions import override

from multipaxos.runtime.monitoring.bounded_http import BoundedHttpFactory, HttpLimits, respond
from multipaxos.runtime.monitoring.metrics_and_health import ServerMonitor

CONNECTIONS_MAX = 50
IDLE_SECONDS_MAX = 120
"""A connection is closed after this long without a request. Prometheus asks about once a minute."""

TEXT_CONTENT_TYPE = "text/plain; charset=utf-8"
INDEX_PAGE = """\
multipaxos {title}

/metrics  metrics for Prometheus
/healthz  200 while the server works; otherwise 503 and the reason
/readyz   200 if it can decide links; otherwise 503 and what it waits for"""
LIMITS = HttpLimits(
    connections_max=CONNECTIONS_MAX,
    idle_seconds_max=IDLE_SECONDS_MAX,
    body_bytes_max=0,
    too_large_body=b"A request here has no body.\n",
    content_type="text/plain",
)

TLS_REQUIRED_RESPONSE = (
    b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Type: text/plain\r\n"
    b"Content-Length: 27\r\n\r\nOnly https is served here.\n"
)
"""The reply to a plain HTTP request where TLS is required."""


class HttpPort(BoundedHttpFactory):
    """Serves the monitoring pages. Only the HTTP methods GET and HEAD are allowed."""

    def __init__(self, monitor: ServerMonitor, *, reactor: Any) -> None:
        super().__init__(_Pages(monitor), reactor=reactor, limits=LIMITS)


class _Pages(Resource):
    """All pages, by their path."""

    def __init__(self, monitor: ServerMonitor) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self.isLeaf = True  # This resource handles every path.
        self._monitor = monitor
        self._pages: Mapping[bytes, Callable[[Request], bytes]] = {
            b"/": lambda request: _text_response(
                request, HTTPStatus.OK, INDEX_PAGE.format(title=monitor.title)
            ),
            b"/metrics": self._metrics,
            b"/healthz": lambda request: _health_response(request, monitor.why_not_healthy()),
            b"/readyz": lambda request: _health_response(request, monitor.why_not_ready()),
        }

    @override
    def render(self, request: Request) -> bytes:
        """Return the body of the reply; called by Twisted once a request is complete."""
        if request.method not in (b"GET", b"HEAD"):
            message = "Only GET and HEAD are served here."
            return _text_response(
                request, HTTPStatus.METHOD_NOT_ALLOWED, message, Allow="GET, HEAD"
            )
        try:
            page = self._pages.get(request.path, self._not_found)
            return page(request)
        except Exception as error:  # noqa: BLE001 - a bug in a page must not stop the server
            bug_report = f"This is a bug in the program, please report it: {error!r}"
            return _text_response(request, HTTPStatus.INTERNAL_SERVER_ERROR, bug_report)

    def _not_found(self, request: Request) -> bytes:
        paths = ", ".join(path.decode() for path in self._pages)
        message = f"There is no such page. The pages are {paths}."
        return _text_response(request, HTTPStatus.NOT_FOUND, message)

    def _metrics(self, request: Request) -> bytes:
        # A header may be repeated; its values are then joined by commas.
        accept = b",".join(request.requestHeaders.getRawHeaders(b"Accept", []))
        body, content_type = self._monitor.render(accept.decode("latin-1"))
        return respond(request, HTTPStatus.OK, body, {"Content-Type": content_type})


def _health_response(request: Request, problem: str | None) -> bytes:
    status = HTTPStatus.OK if problem is None else HTTPStatus.SERVICE_UNAVAILABLE
    return _text_response(request, status, problem or "ok")


def _text_response(request: Request, status: HTTPStatus, text: str, **headers: str) -> bytes:
    body = f"{text}\n".encode()
    return respond(request, status, body, {"Content-Type": TEXT_CONTENT_TYPE, **headers})
