"""
The paths by which a command can reach a server, so that tests can check permissions on each.

Each path is a function that sends a command and returns the replies. Some paths also send a read of
``ALLOWED_KEY``.
"""

import json
import select
import socket
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from typing import Any

from harness.virtual.clients import Client, request
from harness.virtual.proxy import send_as_proxy
from harness.virtual.request_paths import wrap_in_script

from multipaxos.front_end.commands.proxy_protocol import Submit
from multipaxos.front_end.commands.script_sources import script_digest
from multipaxos.front_end.port.io_worker import IoWorker
from multipaxos.instruments.simulation.workloads.redis.command_generator import RawCommand
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyspace.databases import append_database
from multipaxos.machines.texts import text_of

ALLOWED_KEY = b"ann/key"
MACHINE = Dictionary()
NOW_MS = 1_800_000_000_000
SEQUENCE = count(1)

RequestPath = Callable[[Client, RawCommand], Any]
ALLOWED_READ = (b"GET", ALLOWED_KEY)


def send_with_request_id(client: Client, raw_command: RawCommand) -> Any:
    """Send the command with a client id and a sequence number, as the Python client does."""
    # The server's current link is the earliest that could hold the request.
    link = str(client.cluster.server.instance)
    return client.ask("MULTIPAXOS", "PROPOSE", "c", str(next(SEQUENCE)), link, *raw_command)


def send_coalesced(client: Client, raw_command: RawCommand) -> Any:
    """Send the command in a batch with an allowed read, and again alone if the server says so."""
    commands = json.dumps([[*map(text_of, command)] for command in (ALLOWED_READ, raw_command)])
    reply = send_with_request_id(client, (b"MULTIPAXOS", b"TOGETHER", commands.encode()))
    assert isinstance(reply, list), "the other caller is served"
    if "ALONE" in reply[1]:
        return [reply, send_with_request_id(client, raw_command)]
    return reply


def transaction_command(*commands: RawCommand) -> RawCommand:
    """Return *commands* as a TRANSACTION."""
    return (
        b"TRANSACTION",
        *(argument for command in commands for argument in (b"%d" % len(command), *command)),
    )


def send_as_condition(client: Client, raw_command: RawCommand) -> Any:
    """Send a read as a transaction's condition, which could be used to guess its result."""
    # Add the timestamp or random seed that the server injects on other paths.
    complete = MACHINE.dated(tuple(map(text_of, raw_command)), NOW_MS)
    # EXPECT compares the hash of a read's result with its first argument.
    return send_with_request_id(
        client, transaction_command((b"EXPECT", b"0", *map(str.encode, complete)), ALLOWED_READ)
    )


def send_via_io_worker(client: Client, raw_command: RawCommand) -> Any:
    """Send the command while the I/O worker owns the connection."""
    port = client.cluster.server.port
    client_socket, server_socket = socket.socketpair()
    worker = port.io_worker = IoWorker(port)
    client.transport.getHandle = lambda: server_socket  # type: ignore[attr-defined]

    def is_answered() -> bool:
        with suppress(BlockingIOError):
            client.transport.write(client_socket.recv(2**16, socket.MSG_DONTWAIT))
        return bool(client.read())

    with client_socket, server_socket:
        assert worker.take_over(client.connection)
        client.replies = []
        client_socket.sendall(request(*raw_command))
        worker.doRead()
        client.cluster.run_until(is_answered)
        worker.close()
    port.io_worker = None
    return client.replies


def send_script_via_io_worker(client: Client, raw_command: RawCommand) -> Any:
    """Call a script by its digest when the I/O worker has the connection."""
    _, source, *arguments = wrap_in_script([raw_command])
    client.ask("SCRIPT", "LOAD", source)
    return send_via_io_worker(client, (b"EVALSHA", script_digest(source).encode(), *arguments))


def send_via_proxy_protocol(client: Client, raw_command: RawCommand) -> Any:
    """Send the command as our Redis proxy would, but without the proxy's permission checks."""
    database = client.connection.request_input.client_state.database
    command = append_database(tuple(map(text_of, raw_command)), database)
    # `is_divisible` would mark a pipeline that the proxy can split up.
    message = Submit(
        number=1, client="c", sequence=next(SEQUENCE), since=0, command=command, is_divisible=False
    )
    return send_as_proxy(client, message)


def wrap_in_multi(*commands: RawCommand) -> tuple[RawCommand, ...]:
    """Return *commands* between MULTI and EXEC."""
    return ((b"MULTI",), *commands, (b"EXEC",))


REQUEST_PATHS: dict[str, RequestPath] = {
    "alone": lambda client, raw_command: client.ask(*raw_command),
    "in lower case": lambda client, raw_command: client.ask(
        raw_command[0].lower(), *raw_command[1:]
    ),
    "pipeline": lambda client, raw_command: client.ask_all(ALLOWED_READ, raw_command, ALLOWED_READ),
    "transaction": lambda client, raw_command: client.ask_all(
        *wrap_in_multi(ALLOWED_READ, raw_command)
    ),
    "beside a watch": lambda client, raw_command: client.ask_all(
        ("WATCH", ALLOWED_KEY), raw_command, ("UNWATCH",)
    ),
    "script": lambda client, raw_command: client.ask(*wrap_in_script([raw_command])),
    "script in a transaction": lambda client, raw_command: client.ask_all(
        *wrap_in_multi(wrap_in_script([raw_command]))
    ),
    "beside a script": lambda client, raw_command: client.ask_all(
        *wrap_in_multi(wrap_in_script([ALLOWED_READ]), raw_command)
    ),
    "with an id": send_with_request_id,
    "together": send_coalesced,
    "as a proxy": send_via_proxy_protocol,
    "packed transaction": lambda client, raw_command: send_with_request_id(
        client, transaction_command(ALLOWED_READ, raw_command)
    ),
    **(
        {"I/O worker": send_via_io_worker, "script by the I/O worker": send_script_via_io_worker}
        if hasattr(select, "epoll")
        else {}
    ),
}
READ_ONLY_PATHS: dict[str, RequestPath] = {
    # MULTIPAXOS STALE reads the server's local state, without consensus.
    "stale": lambda client, raw_command: client.ask("MULTIPAXOS", "STALE", *raw_command),
    "stale in a transaction": lambda client, raw_command: client.ask_all(
        *wrap_in_multi((b"MULTIPAXOS", b"STALE", *raw_command))
    ),
    "condition": send_as_condition,
}
