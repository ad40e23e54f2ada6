"""One-off commands to a Redis-compatible server, outside the measured load."""

import json
import socket
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, suppress
from typing import Any

import hiredis
from typing_extensions import override

from multipaxos.client.wire import pack
from multipaxos.instruments.bench.access import NO_CREDENTIALS, Access
from multipaxos.instruments.bench.plan import Content, Endpoint
from multipaxos.instruments.bench.requests import filling

ANSWER_SECONDS_MAX = 60.0
DELETED_TOGETHER = 1000


class AdminError(Exception):
    """A server refused or did not answer; the message has no final full stop."""


class AdminClient(AbstractContextManager["AdminClient"]):
    """A blocking connection that sends one command at a time."""

    def __init__(self, endpoint: Endpoint, access: Access = NO_CREDENTIALS) -> None:
        """Connect to *endpoint*, or raise AdminError."""
        self.name = f"the server at {endpoint[0]}:{endpoint[1]}"
        self._reader = hiredis.Reader()
        try:
            opened = socket.create_connection(endpoint, timeout=ANSWER_SECONDS_MAX)
            self._socket = access.enter(opened, endpoint[0])
            self._socket.settimeout(ANSWER_SECONDS_MAX)
        except OSError as error:
            raise AdminError(f"cannot reach {self.name}: {error.strerror or error}") from error

    @override
    def __exit__(self, *_: object) -> None:
        self._socket.close()

    def ask(self, *arguments: bytes) -> Any:
        """Return the reply to a command; raise AdminError on an error reply or a timeout."""
        return self.send(pack(*arguments))

    def send(self, request: bytes) -> Any:
        """Return the reply to an already encoded command."""
        try:
            self._socket.sendall(request)
            while (reply := self._reader.gets()) is False:
                data = self._socket.recv(1 << 16)
                if not data:
                    raise AdminError(f"{self.name} closed the connection")
                self._reader.feed(data)
        except OSError as error:
            raise AdminError(f"{self.name} did not answer: {error.strerror or error}") from error
        except hiredis.ProtocolError as error:
            raise AdminError(f"{self.name} does not speak the protocol of Redis") from error
        if isinstance(reply, hiredis.ReplyError):
            raise AdminError(f"{self.name} answered: {reply}")
        return reply

    def fill(self, content: Content) -> None:
        """Write every key that the load will read."""
        for request in filling(content):
            self.send(request)

    def clear(self, content: Content) -> None:
        """Delete the keys of *content*."""
        for first in range(0, content.keys, DELETED_TOGETHER):
            last = min(first + DELETED_TOGETHER, content.keys)
            self.ask(b"DEL", *(content.key(number) for number in range(first, last)))

    @property
    def is_master(self) -> bool:
        """Whether the server's ROLE is master."""
        role = self.ask(b"ROLE")
        return isinstance(role, list) and role[:1] == [b"master"]

    @property
    def holds_lease(self) -> bool:
        """Whether this multipaxos server currently holds the master lease."""
        status = json.loads(self.ask(b"MULTIPAXOS", b"STATUS"))
        return bool(status["lease"]) and status["lease"]["kind"] == "held"


def find_master(endpoints: Iterable[Endpoint], access: Access = NO_CREDENTIALS) -> Endpoint | None:
    """Return the first of *endpoints* whose ROLE is master, or None."""
    return _first(endpoints, lambda admin: admin.is_master, access)


def find_holder(endpoints: Iterable[Endpoint], access: Access = NO_CREDENTIALS) -> Endpoint | None:
    """Return the first of *endpoints* that holds the master lease, or None."""
    return _first(endpoints, lambda admin: admin.holds_lease, access)


def _first(
    endpoints: Iterable[Endpoint], is_it: Callable[[AdminClient], bool], access: Access
) -> Endpoint | None:
    for endpoint in endpoints:
        with suppress(AdminError), AdminClient(endpoint, access) as admin:
            if is_it(admin):
                return endpoint
    return None
