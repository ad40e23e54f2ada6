"""A store for your own tests: a real server in this process, which leaves nothing behind."""

import os
import shutil
import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from contextlib import ExitStack, contextmanager, suppress
from tempfile import mkdtemp
from typing import Any, Unpack

from multipaxos import BlockingReplicatedValue, NotStartedError, Store, connect
from multipaxos.chain.settings import Settings
from multipaxos.configuration.config import built_in_config
from multipaxos.embedding.replicated_value import EmbeddedOptions

__all__ = ["temporary_store"]

SINGLE_SERVER_SETTINGS = Settings(founding_grace_seconds=0.01, rejoin_seconds=0.01)
"""Shortens the waits before bootstrapping a cluster: there is no existing cluster to discover."""
START_ATTEMPTS = 10
"""Another program may take a free port before the server listens on it."""
START_SECONDS_MAX = 8.0
"""A start takes a hundredth of this. The rest is for busy machines."""


@contextmanager
def temporary_store(**options: Unpack[EmbeddedOptions]) -> Iterator[Store]:
    """
    Start an empty cluster of one server on free loopback ports, and yield a client of it.

    Other clients reach it at the client's ``addresses``. *options* go to the embedded server, a
    :class:`~multipaxos.BlockingReplicatedValue`, for example your own state machine as *state*.
    Raises NotStartedError if the server does not answer within a few seconds.

    If a test freezes the time, an absolute time, as in EXPIREAT, follows the frozen clock.
    """
    with ExitStack() as stack:
        directory = stack.enter_context(_temporary_directory())
        try:
            address = _start(stack, {"directory": directory, **options})
        except TimeoutError:
            raise NotStartedError(
                f"the temporary server did not answer within {START_SECONDS_MAX:g} seconds. Has "
                "this test replaced threads, sockets, files or time.clock_gettime?"
            ) from None
        yield stack.enter_context(connect(address))


@contextmanager
def _temporary_directory() -> Iterator[str]:
    """Yield a temporary directory. Unlike the standard one, it outlasts a forked child's exit."""
    directory = mkdtemp(prefix="multipaxos-")
    owner_pid = os.getpid()
    try:
        yield directory
    finally:
        if os.getpid() == owner_pid:
            shutil.rmtree(directory, ignore_errors=True)


def _start(stack: ExitStack, options: dict[str, Any]) -> str:
    """Start a server that stops with *stack*; return its address for clients."""
    for _ in range(START_ATTEMPTS - 1):
        with suppress(NotStartedError):
            return _start_once(stack, options)
    return _start_once(stack, options)


def _start_once(stack: ExitStack, options: dict[str, Any]) -> str:
    with (
        socket.create_server(("127.0.0.1", 0)) as peer_socket,
        socket.create_server(("127.0.0.1", 0)) as client_socket,
    ):
        peer_port = peer_socket.getsockname()[1]
        client_port = client_socket.getsockname()[1]
    config = built_in_config(
        servers=1, peer_port=peer_port, client_port=client_port, settings=SINGLE_SERVER_SETTINGS
    )
    server = BlockingReplicatedValue("A", config, **options)

    def start() -> None:
        server.start()
        server.wait_until_ready()

    try:
        _run_in_daemon_thread(start).result(START_SECONDS_MAX)
    except BaseException:
        wait([_run_in_daemon_thread(server.stop)], timeout=1)
        raise
    stack.callback(server.stop)
    return str(config.server("A").client)


def _run_in_daemon_thread(work: Callable[[], object]) -> Future[object]:
    """Begin *work*, which may hang. An executor's thread would then keep Python from exiting."""
    future: Future[object] = Future()

    def run() -> None:
        try:
            future.set_result(work())
        except BaseException as error:  # noqa: BLE001 - the caller gets it
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future
