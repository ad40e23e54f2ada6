"""Serve the pages and the service over HTTP."""

from collections.abc import Callable
from functools import partial
from http import HTTPStatus
from typing import Any

from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Request
from typing_extensions import override

from multipaxos.instruments.lab.export import served
from multipaxos.instruments.lab.json_api import Reply, answer_to, refusal
from multipaxos.instruments.lab.service import Service
from multipaxos.instruments.lab.web.guard import Guard
from multipaxos.runtime.monitoring.bounded_http import respond

BODY_BYTES_MAX = 5_000_000
HTML = "text/html; charset=utf-8"
HEADERS = {"Cross-Origin-Resource-Policy": "same-origin", "Referrer-Policy": "no-referrer"}
OF_A_PAGE = {"Content-Security-Policy": "frame-ancestors 'none'"}
"""A page has the rest of its policy in it, with the hashes of its script and its styles."""
NOT_BY_THE_LINK = (
    "The link to the lab has a token, and this request has not. Open the link that "
    "`multipaxos lab` printed, and then this page again."
)


class Pages(Resource):
    """The root resource. *defer* runs the service, which may be slow, in another thread."""

    isLeaf = True  # noqa: N815 - Twisted's name: whatever the path is, it is asked for here

    def __init__(
        self,
        service: Service,
        guard: Guard,
        defer: Callable[[Callable[[], Reply], Callable[[Reply], None]], None],
    ) -> None:
        """Serve *service* to the requests that *guard* admits."""
        super().__init__()  # type: ignore[no-untyped-call]
        self._service = service
        self._guard = guard
        self._defer = defer

    @override
    def render(self, request: Request) -> Any:
        """Answer *request*; called by Twisted once it is complete."""
        why_not = self._guard.why_not_served(
            host=_header(request, b"Host"), origin=_header(request, b"Origin")
        )
        if why_not is not None:
            return _send(request, refusal(HTTPStatus.FORBIDDEN, why_not))
        path = request.path.decode("utf-8", "replace")
        if not path.startswith("/api/"):
            return _send(request, self._page(request, path))
        refused = self._why_not_asked(request)
        if refused is not None:
            return _send(request, refused)
        return self._ask(request, path.removeprefix("/api/"))

    def _page(self, request: Request, path: str) -> Reply:
        if request.method not in (b"GET", b"HEAD"):
            return refusal(HTTPStatus.METHOD_NOT_ALLOWED, "The lab's pages can be read only.")
        pages = {"/": self._service.first_page, "/lab": "index.html", "/story": "story.html"}
        if path not in pages:
            return refusal(HTTPStatus.NOT_FOUND, "The lab has no such page.")
        return Reply(body=served(pages[path]).encode(), content_type=HTML)

    def _why_not_asked(self, request: Request) -> Reply | None:
        if not self._guard.is_known(_header(request, b"X-Lab-Token")):
            return refusal(HTTPStatus.FORBIDDEN, NOT_BY_THE_LINK)
        if request.method != b"POST":
            return refusal(HTTPStatus.METHOD_NOT_ALLOWED, "The lab is asked with POST.")
        return None

    def _ask(self, request: Request, name: str) -> Any:
        content: Any = request.content
        body = content.read()

        gone: list[object] = []
        request.notifyFinish().addErrback(gone.append)

        def finish(reply: Reply) -> None:
            if not gone:
                request.write(_send(request, reply))  # type: ignore[no-untyped-call]
                request.finish()  # type: ignore[no-untyped-call]

        self._defer(partial(answer_to, self._service, name, body), finish)
        return NOT_DONE_YET


def _header(request: Request, name: bytes) -> str | None:
    values = request.requestHeaders.getRawHeaders(name, [])
    return values[0].decode("latin-1") if len(values) == 1 else None


def _send(request: Request, reply: Reply) -> bytes:
    policy = OF_A_PAGE if reply.content_type == HTML else {}
    headers = {"Content-Type": reply.content_type, **HEADERS, **policy}
    return respond(request, reply.status, reply.body, headers)
