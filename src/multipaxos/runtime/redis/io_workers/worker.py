"""An I/O worker: reads simple commands from many sockets, and writes their replies."""

import select
import socket
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol

from multipaxos.machines.keyed import COMMANDS, HEAVY
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.redis.commands.actions import Rules
from multipaxos.runtime.redis.commands.interpreter import plain_command
from multipaxos.runtime.redis.commands.request_reader import ALONE_BYTES, read_alone

SOCKETS_TOGETHER = 128
"""A worker reads this many sockets in one turn, so that votes and timers do not wait for long."""
LEFT_TO_OWNER = frozenset(name for name in HEAVY if COMMANDS[name].reads)
"""Reads that may cost much, so that a whole turn's must not be answered at once."""


class Owner(Protocol):
    """The server, as an I/O worker sees it. Connections go by their numbers."""

    def ask(self, commands: dict[int, Command], /) -> None:
        """Take one command per connection, and reply through :meth:`IoWorker.reply`."""

    def hung_up(self, number: int, /) -> None:
        """Note that a client ended its stream while it was waiting for a reply."""

    def take_back(self, number: int, unread: bytes, unsent: bytes, /) -> None:
        """Serve a connection again: send *unsent* first, and then read *unread*."""


@dataclass(slots=True)
class _Client:
    """An adopted connection. With *is_leaving*, it is not read, and goes back with its reply."""

    number: int
    socket: socket.socket
    is_waiting: bool = False
    is_leaving: bool = False


class IoWorker:
    """
    Serves the connections that an *owner* has handed to it.

    State: the clients, by number and by file descriptor.

    Invariant: a connection has at most one command under way, and goes back only when it has none.
    So replies keep the order of their requests, whoever writes them.
    """

    def __init__(self, owner: Owner, rules: Rules) -> None:
        """Begin without connections; *rules* say which commands there are."""
        self._owner = owner
        self._rules = rules
        self._poll = select.epoll()
        self._clients: dict[int, _Client] = {}
        self._polled: dict[int, _Client] = {}

    def fileno(self) -> int:
        """Return a descriptor that is readable when :meth:`serve` has work."""
        return self._poll.fileno()

    def adopt(self, number: int, connection: socket.socket) -> bool:
        """Serve the non-blocking *connection*; return False if the system has no room for it."""
        try:
            self._poll.register(connection, select.EPOLLIN)
        except OSError:
            return False
        self._clients[number] = self._polled[connection.fileno()] = _Client(number, connection)
        return True

    def serve(self) -> None:
        """Read what has arrived, and hand it to the owner."""
        commands: dict[int, Command] = {}
        polled, rules = self._polled, self._rules
        for descriptor, _ in self._poll.poll(0, SOCKETS_TOGETHER):
            client = polled.get(descriptor)
            if client is None:
                continue
            if client.is_waiting:
                self._interrupted(client)
                continue
            try:
                received = client.socket.recv(ALONE_BYTES)
            except OSError:
                received = b""
            request = read_alone(received)
            command = None if request is None else plain_command(request, rules)
            if command is None or command[0] in LEFT_TO_OWNER:
                self._give_back(client, unread=received)
            else:
                client.is_waiting = True
                commands[client.number] = command
        if commands:
            self._owner.ask(commands)

    def reply(self, numbers: Sequence[int], replies: Sequence[bytes]) -> None:
        """Send each connection its reply, unless it was dropped."""
        for client, reply in zip(map(self._clients.get, numbers), replies, strict=True):
            if client is None:
                continue
            client.is_waiting = False
            try:
                sent = client.socket.send(reply)
            except OSError:
                sent = 0  # The owner meets the same error, and knows what to do.
            if client.is_leaving or sent < len(reply):
                self._give_back(client, unsent=reply[sent:])

    def recall(self, number: int) -> None:
        """Give a connection back, as soon as it has its reply."""
        client = self._clients.get(number)
        if client is not None:
            self._stop_reading(client)
            if not client.is_waiting:
                self._give_back(client)

    def drop(self, number: int) -> None:
        """Forget a connection: the owner closes it."""
        client = self._clients.pop(number, None)
        if client is not None:
            self._stop_reading(client)

    def close(self) -> None:
        """Serve no more."""
        self._poll.close()

    def _interrupted(self, client: _Client) -> None:
        """Handle a client that sent more, or left, before it had its reply."""
        self._stop_reading(client)
        with suppress(OSError):
            if client.socket.recv(1, socket.MSG_PEEK):
                return
        self._owner.hung_up(client.number)

    def _stop_reading(self, client: _Client) -> None:
        if not client.is_leaving:
            client.is_leaving = True
            self._poll.unregister(client.socket)
            del self._polled[client.socket.fileno()]

    def _give_back(self, client: _Client, *, unread: bytes = b"", unsent: bytes = b"") -> None:
        self.drop(client.number)
        self._owner.take_back(client.number, unread, unsent)
