"""The benchmark's one-off commands to a Redis-compatible server, outside the measured load."""

import json
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, suppress
from typing import Any

import hiredis
from typing_extensions import override

from multipaxos.client import ClientError
from multipaxos.client.transport.backend import run_blocking
from multipaxos.client.transport.blocking_backend import BlockingBackend, connect_with_timeout
from multipaxos.client.wire import encode_resp
from multipaxos.instruments.bench.credentials import NO_CREDENTIALS, BenchCredentials
from multipaxos.instruments.bench.plan import BenchError, DataSet, Endpoint
from multipaxos.instruments.bench.requests import preload_commands
from multipaxos.server_status import ServerStatus
from multipaxos.system.clock import boot_seconds

REPLY_SECONDS_MAX = 60.0
DELETE_BATCH_SIZE = 1000


class AdminClient(AbstractContextManager["AdminClient"]):
    """A blocking connection that sends one command at a time."""

    def __init__(self, endpoint: Endpoint, credentials: BenchCredentials = NO_CREDENTIALS) -> None:
        """Connect to *endpoint*, or raise BenchError."""
        host, port = endpoint
        self.name = f"the server at {host}:{port}"
        # Its methods are coroutines, which run_blocking() runs without an event loop. Their
        # deadlines are in seconds since boot.
        self._io_backend = BlockingBackend(
            lambda address, seconds: credentials.handshake(
                connect_with_timeout(address, seconds), address[0]
            )
        )
        try:
            run_blocking(self._io_backend.open(endpoint, boot_seconds() + REPLY_SECONDS_MAX))
        except ClientError as error:
            raise BenchError(f"cannot reach {self.name}: {error}") from error

    @override
    def __exit__(self, *_: object) -> None:
        self._io_backend.close()

    def execute(self, *arguments: bytes) -> Any:
        """Return the reply to a command; raise BenchError on an error reply or a timeout."""
        deadline = boot_seconds() + REPLY_SECONDS_MAX
        try:
            run_blocking(self._io_backend.send(encode_resp(*arguments), deadline))
            reply = run_blocking(self._io_backend.receive(deadline))
        except ClientError as error:
            raise BenchError(f"{self.name} did not answer: {error}") from error
        if isinstance(reply, hiredis.ReplyError):
            raise BenchError(f"{self.name} answered: {reply}")
        return reply

    def fill(self, data_set: DataSet) -> None:
        """Write every key that the benchmark will read."""
        for command in preload_commands(data_set):
            self.execute(*command)

    def clear(self, data_set: DataSet) -> None:
        """Delete the keys of *data_set*."""
        for first in range(0, data_set.keys, DELETE_BATCH_SIZE):
            last = min(first + DELETE_BATCH_SIZE, data_set.keys)
            self.execute(b"DEL", *(data_set.key(number) for number in range(first, last)))


def find_master(
    endpoints: Iterable[Endpoint], credentials: BenchCredentials = NO_CREDENTIALS
) -> Endpoint | None:
    """Return the first of *endpoints* whose ROLE is master, or None."""
    for endpoint, role in _replies(endpoints, credentials, b"ROLE"):
        if isinstance(role, list) and role[:1] == [b"master"]:
            return endpoint
    return None


def find_lease_holder(
    endpoints: Iterable[Endpoint], credentials: BenchCredentials = NO_CREDENTIALS
) -> Endpoint | None:
    """Return the first of *endpoints* that holds the master lease, or None."""
    for endpoint, status in _replies(endpoints, credentials, b"MULTIPAXOS", b"STATUS"):
        if ServerStatus.from_dict(json.loads(status)).holds_lease:
            return endpoint
    return None


def _replies(
    endpoints: Iterable[Endpoint], credentials: BenchCredentials, *command: bytes
) -> Iterator[tuple[Endpoint, Any]]:
    for endpoint in endpoints:
        with suppress(BenchError), AdminClient(endpoint, credentials) as admin:
            yield endpoint, admin.execute(*command)
