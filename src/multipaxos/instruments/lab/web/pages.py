"""Serve the pages and the JSON API of the lab, the simulator's web UI, over HTTP."""

from collections.abc import Callable
from functools import partial
from http import HTTPStatus
from typing import Any

from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Request
from typing_extensions import override

from multipaxos.instruments.lab.html_bundle import render_served_page
from multipaxos.instruments.lab.json_api import HttpResponse, error_response, handle_request
from multipaxos.instruments.lab.service import LabService
from multipaxos.instruments.lab.web.guard import RequestGuard
from multipaxos.runtime.monitoring.bounded_http import respond

BODY_BYTES_MAX = 5_000_000
HTML = "text/html; charset=utf-8"
SECURITY_HEADERS = {"Cross-Origin-Resource-Policy": "same-origin", "Referrer-Policy": "no-referrer"}
HTML_HEADERS = {"Content-Security-Policy": "frame-ancestors 'none'"}
"""A page has the rest of its policy in it, with the hashes of its script and its styles."""
UNAUTHORIZED_MESSAGE = (
    "The link to the lab has a token, and this request has not. Open the link that "
    "`multipaxos lab` printed, and then this page again."
)


class LabResource(Resource):
    """The root resource. *run_in_thread* runs the service, which may be slow, in another thread."""

    isLeaf = True  # noqa: N815 - Twisted's name: this resource handles every path

    def __init__(
        self,
        service: LabService,
        guard: RequestGuard,
        run_in_thread: Callable[[Callable[[], HttpResponse], Callable[[HttpResponse], None]], None],
    ) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._service = service
        self._guard = guard
        self._run_in_thread = run_in_thread

    @override
    def render(self, request: Request) -> Any:
        """Answer *request*; called by Twisted once it is complete."""
        reason = self._guard.rejection_reason(
            host=_header(request, b"Host"), origin=_header(request, b"Origin")
        )
        if reason is not None:
            return _send(request, error_response(HTTPStatus.FORBIDDEN, reason))
        path = request.path.decode("utf-8", "replace")
        if not path.startswith("/api/"):
            return _send(request, self._serve_page(request, path))
        rejection = self._reject_api_request(request)
        if rejection is not None:
            return _send(request, rejection)
        return self._handle_api_request(request, path.removeprefix("/api/"))

    def _serve_page(self, request: Request, path: str) -> HttpResponse:
        if request.method not in (b"GET", b"HEAD"):
            return error_response(
                HTTPStatus.METHOD_NOT_ALLOWED, "The lab's pages can be read only."
            )
        # The story is the interactive Paxos tutorial.
        pages = {"/": self._service.first_page, "/lab": "index.html", "/story": "story.html"}
        if path not in pages:
            return error_response(HTTPStatus.NOT_FOUND, "The lab has no such page.")
        return HttpResponse(body=render_served_page(pages[path]).encode(), content_type=HTML)

    def _reject_api_request(self, request: Request) -> HttpResponse | None:
        if not self._guard.is_valid_token(_header(request, b"X-Lab-Token")):
            return error_response(HTTPStatus.FORBIDDEN, UNAUTHORIZED_MESSAGE)
        if request.method != b"POST":
            return error_response(HTTPStatus.METHOD_NOT_ALLOWED, "The lab is asked with POST.")
        return None

    def _handle_api_request(self, request: Request, name: str) -> Any:
        content: Any = request.content
        body = content.read()

        disconnects: list[object] = []
        request.notifyFinish().addErrback(disconnects.append)

        def finish(response: HttpResponse) -> None:
            if not disconnects:
                request.write(_send(request, response))  # type: ignore[no-untyped-call]
                request.finish()  # type: ignore[no-untyped-call]

        self._run_in_thread(partial(handle_request, self._service, name, body), finish)
        return NOT_DONE_YET


def _header(request: Request, name: bytes) -> str | None:
    values = request.requestHeaders.getRawHeaders(name, [])
    return values[0].decode("latin-1") if len(values) == 1 else None


def _send(request: Request, response: HttpResponse) -> bytes:
    policy = HTML_HEADERS if response.content_type == HTML else {}
    headers = {"Content-Type": response.content_type, **SECURITY_HEADERS, **policy}
    return respond(request, response.status, response.body, headers)
