"""
Runs ``multipaxos`` so that signals can cut a keeper off from the cluster, and perhaps with a bug.

SIGUSR1 loses all that it sends to the servers or receives from them, until SIGUSR2. Its clients
still reach it. The first argument names the bug, or is "none". The second is the address from which
it connects.
"""
# ruff: noqa: SLF001 - a bug replaces a private method

import signal
import socket
import sys
from collections.abc import Callable
from threading import Event
from typing import Any

from multipaxos.cli import main
from multipaxos.client.asynchronous import AsyncShell
from multipaxos.valkey import term
from multipaxos.valkey.port import Port
from multipaxos.valkey.primary import Gate
from multipaxos.valkey.stored_log import StoredLog
from multipaxos.valkey.term import Term


def _early_reply(patch: Callable[..., None]) -> None:
    hold = Gate.hold

    def pass_at_once(gate: Gate, deliver: Callable[[bytes], None], output: bytes) -> None:
        deliver(output)
        hold(gate, lambda _: None, output)

    patch(Gate, "hold", pass_at_once)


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
    dial = Port._dial_keeper

    async def unwatched(port: Port, *arguments: Any) -> Any:
        end = await dial(port, *arguments)
        end.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 0)
        return end

    patch(Port, "_dial_keeper", unwatched)


BUGS = {
    "early-reply": _early_reply,
    "unchecked-read": _unchecked_read,
    "no-fence": _no_fence,
    "long-lease": _long_lease,
}
"""Each function plants its bug, with a function like setattr."""
ALL_BUGS = BUGS | {"no-keepalive": _no_keepalive}
"""Those, and the one that shows only on real sockets."""


def _allow_cuts() -> None:
    cut, read, write = Event(), AsyncShell._read, AsyncShell._write

    async def lossy_write(shell: AsyncShell, *arguments: Any) -> None:
        if not cut.is_set():
            await write(shell, *arguments)

    async def lossy_read(shell: AsyncShell, *arguments: Any) -> bytes:
        received = await read(shell, *arguments)
        if cut.is_set():
            raise TimeoutError
        return received

    AsyncShell._write, AsyncShell._read = lossy_write, lossy_read
    signal.signal(signal.SIGUSR1, lambda *_: cut.set())
    signal.signal(signal.SIGUSR2, lambda *_: cut.clear())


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
    _allow_cuts()
    main(prog_name="multipaxos")
