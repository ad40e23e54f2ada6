"""Helpers for testing a Twisted HTTP server in memory, without sockets."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from twisted.internet.testing import StringTransport
from twisted.logger import LogEvent, LogLevel, globalLogPublisher

from multipaxos.runtime.monitoring.bounded_http import BoundedHttpFactory


class ParsedResponse:
    """An HTTP response, split into status, headers and body."""

    def __init__(self, raw_response: bytes) -> None:
        head, _, self.body = raw_response.partition(b"\r\n\r\n")
        status_line, *lines = head.decode("latin-1").split("\r\n")
        self.status = int(status_line.split()[1])
        self.headers = dict(line.split(": ", 1) for line in lines)

    @property
    def json_body(self) -> Any:
        return json.loads(self.body)


class HttpClient:
    """Opens in-memory connections to *port*, the server's protocol factory."""

    def __init__(self, port: BoundedHttpFactory) -> None:
        self.port = port

    def connect(self) -> tuple[Any, Any]:
        """Open a connection, and return the server's protocol and transport."""
        connection = self.port.buildProtocol(None)
        transport = StringTransport()  # type: ignore[no-untyped-call]
        connection.makeConnection(transport)
        return connection, transport

    def send(self, data: bytes) -> Any:
        """Send *data* on a new connection, and return the transport that holds the response."""
        connection, transport = self.connect()
        connection.dataReceived(data)
        return transport


@contextmanager
def nothing_critical_logged() -> Iterator[list[LogEvent]]:
    """Yield the events that Twisted logs during the block, and assert that none is critical."""
    events: list[LogEvent] = []
    observe: Any = events.append
    globalLogPublisher.addObserver(observe)
    try:
        yield events
    finally:
        globalLogPublisher.removeObserver(observe)
    assert [event for event in events if event.get("log_level") is LogLevel.critical] == []
