"""A store for your own tests: a real server in this process, which leaves nothing behind."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from tempfile import TemporaryDirectory
from typing import Any

from multipaxos import BlockingReplicatedValue, NotStartedError, Value, connect
from multipaxos.chain.settings import Settings
from multipaxos.configuration.config import built_in_config

__all__ = ["temporary_store"]

ALONE = Settings(founding_grace_seconds=0.01, rejoin_seconds=0.01)
"""The server need not listen for the members of an existing chain."""
ATTEMPTS = 10
"""Another program may take a free port before the server listens on it."""


@contextmanager
def temporary_store(**options: Any) -> Iterator[Value]:
    """
    Start an empty cluster of one server on free loopback ports, and yield a client of it.

    Other clients reach it at the client's ``addresses``. *options* go to
    :class:`~multipaxos.BlockingReplicatedValue`, for example your own machine as *state*.
    """
    with ExitStack() as stack:
        directory = stack.enter_context(TemporaryDirectory(prefix="multipaxos-"))
        address = _start(stack, {"directory": directory, **options})
        yield stack.enter_context(connect(address))


def _start(stack: ExitStack, options: dict[str, Any]) -> str:
    """Start a server that stops with *stack*; return its address for clients."""
    for _ in range(ATTEMPTS - 1):
        with suppress(NotStartedError):
            return _start_once(stack, options)
    return _start_once(stack, options)


def _start_once(stack: ExitStack, options: dict[str, Any]) -> str:
    with socket.create_server(("127.0.0.1", 0)) as a, socket.create_server(("127.0.0.1", 0)) as b:
        peer, client = a.getsockname()[1], b.getsockname()[1]
    config = built_in_config(1, peer_port=peer, client_port=client, settings=ALONE)
    stack.enter_context(BlockingReplicatedValue("A", config, **options))
    return str(config.server("A").client)
