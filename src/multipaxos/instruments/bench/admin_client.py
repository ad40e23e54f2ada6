"""One-off commands to a Redis-compatible server, outside the measured load."""

import json
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, suppress
from typing import Any

import hiredis
from typing_extensions import override

from multipaxos.client import ClientError
from multipaxos.client.blocking import BlockingShell, open_in_time
from multipaxos.client.shell import finish
from multipaxos.client.wire import pack
from multipaxos.instruments.bench.access import NO_CREDENTIALS, Access
from multipaxos.instruments.bench.plan import BenchError, Content, Endpoint
from multipaxos.instruments.bench.requests import filling
from multipaxos.system.clock import boot_seconds

ANSWER_SECONDS_MAX = 60.0
DELETED_TOGETHER = 1000


class AdminClient(AbstractContextManager["AdminClient"]):
    """A blocking connection that sends one command at a time."""

    def __init__(self, endpoint: Endpoint, access: Access = NO_CREDENTIALS) -> None:
        """Connect to *endpoint*, or raise BenchError."""
        self.name = f"the server at {endpoint[0]}:{endpoint[1]}"
        self._shell = BlockingShell(
            lambda at, seconds: access.enter(open_in_time(at, seconds), at[0])
        )
        try:
            finish(self._shell.open(endpoint, boot_seconds() + ANSWER_SECONDS_MAX))
        except ClientError as error:
            raise BenchError(f"cannot reach {self.name}: {error}") from error

    @override
    def __exit__(self, *_: object) -> None:
        self._shell.close()

    def ask(self, *arguments: bytes) -> Any:
        """Return the reply to a command; raise BenchError on an error reply or a timeout."""
        deadline = boot_seconds() + ANSWER_SECONDS_MAX
        try:
            finish(self._shell.send(pack(*arguments), deadline))
            reply = finish(self._shell.receive(deadline))
        except ClientError as error:
            raise BenchError(f"{self.name} did not answer: {error}") from error
        if isinstance(reply, hiredis.ReplyError):
            raise BenchError(f"{self.name} answered: {reply}")
        return reply

    def fill(self, content: Content) -> None:
        """Write every key that the load will read."""
        for command in filling(content):
            self.ask(*command)

    def clear(self, content: Content) -> None:
        """Delete the keys of *content*."""
        for first in range(0, content.keys, DELETED_TOGETHER):
            last = min(first + DELETED_TOGETHER, content.keys)
            self.ask(b"DEL", *(content.key(number) for number in range(first, last)))


def find_master(endpoints: Iterable[Endpoint], access: Access = NO_CREDENTIALS) -> Endpoint | None:
    """Return the first of *endpoints* whose ROLE is master, or None."""
    roles = _replies(endpoints, access, b"ROLE")
    masters = (at for at, role in roles if isinstance(role, list) and role[:1] == [b"master"])
    return next(masters, None)


def find_holder(endpoints: Iterable[Endpoint], access: Access = NO_CREDENTIALS) -> Endpoint | None:
    """Return the first of *endpoints* that holds the master lease, or None."""
    statuses = _replies(endpoints, access, b"MULTIPAXOS", b"STATUS")
    leases = ((at, json.loads(status)["lease"]) for at, status in statuses)
    return next((at for at, lease in leases if lease and lease["kind"] == "held"), None)


def _replies(
    endpoints: Iterable[Endpoint], access: Access, *question: bytes
) -> Iterator[tuple[Endpoint, Any]]:
    for endpoint in endpoints:
        with suppress(BenchError), AdminClient(endpoint, access) as admin:
            yield endpoint, admin.ask(*question)
