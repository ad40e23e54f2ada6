"""
Runs a keeper, the process that logs a Valkey's writes in the cluster, with injectable faults.

From SIGUSR1 until SIGUSR2, all its traffic to and from the servers is dropped. Its clients still
reach it. The first argument names a bug to inject, or is "none". The second is the source address
of its connections. The other arguments go to ``multipaxos``.
"""
# ruff: noqa: SLF001 - a bug replaces a private method

import signal
import socket
import sys
from collections.abc import Callable
from threading import Event
from typing import Any

from multipaxos.cli import main
from multipaxos.client.transport.asyncio_backend import AsyncioBackend
from multipaxos.valkey import term
from multipaxos.valkey.client_port import KeeperPort
from multipaxos.valkey.primary import OutputGate
from multipaxos.valkey.stored_log import StoredLog
from multipaxos.valkey.term import Term


def _early_reply(patch: Callable[..., None]) -> None:
    hold = OutputGate.hold

    def pass_at_once(gate: OutputGate, deliver: Callable[[bytes], None], output: bytes) -> None:
        deliver(output)
        hold(gate, lambda _: None, output)

    patch(OutputGate, "hold", pass_at_once)


def _unchecked_read(patch: Callable[..., None]) -> None:
    async def confirm(_: Term) -> None:
        pass

    patch(Term, "confirm", confirm)


def _no_fence(patch: Callable[..., None]) -> None:
    transact = StoredLog._transact
    patch(StoredLog, "_transact", lambda stored, _, commands: transact(stored, {}, commands))


def _long_lease(patch: Callable[..., None]) -> None:
    patch(term, "LEASE_SECONDS", 20.0)


def _no_keepalive(patch: Callable[..., None]) -> None:
    dial = KeeperPort._dial_keeper

    async def dial_without_keepalive(port: KeeperPort, *arguments: Any) -> Any:
        end = await dial(port, *arguments)
        end.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 0)
        return end

    patch(KeeperPort, "_dial_keeper", dial_without_keepalive)


BUGS = {
    "early-reply": _early_reply,
    "unchecked-read": _unchecked_read,
    "no-fence": _no_fence,
    "long-lease": _long_lease,
}
"""Each function injects its bug through *patch*, which works like setattr."""
ALL_BUGS = BUGS | {"no-keepalive": _no_keepalive}
"""Also includes the bug that shows only on real sockets."""


def _install_partition_signals() -> None:
    partitioned = Event()
    read = AsyncioBackend._read
    write = AsyncioBackend._write

    async def lossy_write(backend: AsyncioBackend, *arguments: Any) -> None:
        if not partitioned.is_set():
            await write(backend, *arguments)

    async def lossy_read(backend: AsyncioBackend, *arguments: Any) -> bytes:
        received = await read(backend, *arguments)
        if partitioned.is_set():
            raise TimeoutError
        return received

    AsyncioBackend._write = lossy_write
    AsyncioBackend._read = lossy_read
    signal.signal(signal.SIGUSR1, lambda *_: partitioned.set())
    signal.signal(signal.SIGUSR2, lambda *_: partitioned.clear())


def _connect_from(source: str) -> None:
    connect = socket.socket.connect

    def bound(handle: socket.socket, address: Any) -> None:
        if handle.family == socket.AF_INET:
            handle.bind((source, 0))
        connect(handle, address)

    socket.socket.connect = bound


if __name__ == "__main__":
    if (bug := sys.argv.pop(1)) != "none":
        ALL_BUGS[bug](setattr)
    _connect_from(sys.argv.pop(1))
    _install_partition_signals()
    main(prog_name="multipaxos")
