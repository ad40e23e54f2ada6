"""The HTTP server of the lab, the simulator's web UI: loopback only, with limits on requests."""

from collections.abc import Callable
from http import HTTPStatus
from typing import Any

from twisted.internet.threads import deferToThreadPool
from twisted.python.threadpool import ThreadPool

from multipaxos.instruments.lab.json_api import HttpResponse
from multipaxos.instruments.lab.service import LabService
from multipaxos.instruments.lab.web.guard import RequestGuard
from multipaxos.instruments.lab.web.pages import BODY_BYTES_MAX, LabResource
from multipaxos.runtime.monitoring.bounded_http import BoundedHttpFactory, HttpLimits

HOST = "127.0.0.1"
CONNECTIONS_MAX = 50
IDLE_SECONDS_MAX = 300
HTTP_LIMITS = HttpLimits(
    connections_max=CONNECTIONS_MAX,
    idle_seconds_max=IDLE_SECONDS_MAX,
    body_bytes_max=BODY_BYTES_MAX,
    too_large_body=b'{"error": "What the page sends is too large for the lab."}',
    content_type="application/json",
)
SHUTDOWN_RESPONSE = HttpResponse(body=b"", status=HTTPStatus.SERVICE_UNAVAILABLE)


class LabServer:
    """
    Serves the lab on a local port.

    Simulations run one at a time, because each may need a whole processor and much memory.
    """

    def __init__(self, service: LabService, *, reactor: Any, port: int) -> None:
        """Listen on *port*, or on any free port if it is 0. Raises CannotListenError."""
        self._reactor = reactor
        self._is_closed = False
        self._threads = ThreadPool(minthreads=0, maxthreads=1, name="lab")
        self.guard = RequestGuard()
        """Holds the lab's URL, and checks each request against it."""
        resource = LabResource(service, self.guard, self._run_in_thread)
        self._factory = BoundedHttpFactory(resource, reactor=reactor, limits=HTTP_LIMITS)
        self._port = reactor.listenTCP(port, self._factory, interface=HOST)
        self.guard.port = self._port.getHost().port
        self._threads.start()

    def close(self) -> None:
        """Stop listening, close all connections, and wait for the current run."""
        self._is_closed = True
        self._port.stopListening()
        self._factory.close()
        self._threads.stop()

    def _run_in_thread(
        self, handle: Callable[[], HttpResponse], finish: Callable[[HttpResponse], None]
    ) -> None:
        def handle_unless_closed() -> HttpResponse:
            # Otherwise closing would wait for every queued request to be handled.
            return SHUTDOWN_RESPONSE if self._is_closed else handle()

        deferred = deferToThreadPool(self._reactor, self._threads, handle_unless_closed)
        deferred.addCallback(finish)
        # The client disconnected while the answer was being written.
        deferred.addErrback(lambda _failure: None)
