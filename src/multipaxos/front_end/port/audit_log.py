"""
Keeps the audit log, which records who has changed data, and logs administrative commands.

Administrative commands are recorded in the ordinary log, which is meant for the operator.

A write that names several databases gets a line for each. A command with a ``link`` has run, even
if it changed nothing. A key's bytes that are not valid UTF-8 appear as hexadecimal escapes.
"""

import json
import os
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime
from errno import ENOSPC
from operator import itemgetter
from pathlib import Path
from typing import TypeAlias

from multipaxos.chain.links import Chosen, Outcome, Refused
from multipaxos.configuration.address import ConfigError
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import ConnectionState
from multipaxos.front_end.commands.script_protocol import audit_entries
from multipaxos.front_end.log import Log
from multipaxos.loop.reactor import Scheduler
from multipaxos.loop.time_slices import TimeSlicer
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.commands.publishing import keys_or_channel
from multipaxos.machines.keyed_machine import FLUSH_COMMANDS
from multipaxos.machines.keyspace.databases import split_database
from multipaxos.machines.keyspace.incremental_scan import Steps
from multipaxos.machines.pipelines import PIPELINE_NAMES, TRANSACTION, commands_of
from multipaxos.machines.state_machine import Command, Failure, StateMachine
from multipaxos.machines.texts import bytes_of
from multipaxos.machines.texts.escapes import decode_with_backslashes

ADMIN_COMMANDS = FLUSH_COMMANDS | {MULTIPAXOS}
"""
The replicated commands that are logged as administrative: FLUSHDB and the like, and MULTIPAXOS, our
own command that changes the cluster's members and settings.
"""
MAY_HOLD_ADMIN_COMMANDS = ADMIN_COMMANDS | PIPELINE_NAMES
"""
A request can contain an administrative command only if it begins with one of these names: the
administrative commands themselves, and the wrappers for a pipeline or a transaction.
"""
ADMIN_COMMAND_CHARACTERS_MAX = 300
"""The log shows at most this many characters of an administrative command."""
TIME_SLICE_SECONDS = 0.005
"""
The time limit for writing a request's audit lines in one go. Any remaining lines are written in
later event loop iterations.
"""
BLOCK_BYTES = 64 * 1024
"""Lines are appended in blocks of about this size."""

_Lines: TypeAlias = Iterator[bytes | None]
"""Lines of the audit log. A None between them marks a point at which the work may pause."""


class AuditLog:
    """
    Records the administrative commands and the writes of all clients. Values are never recorded.

    The audit log is reopened whenever lines are appended, so it can be rotated by renaming it.
    """

    def __init__(
        self, log: Log, machine: StateMachine, uid: str, path: Path | None, clock: Scheduler
    ) -> None:
        """
        *uid* identifies this server. *path* is the audit log's file, or None to keep no audit log.

        Raise ConfigError if that file cannot be written.
        """
        self.is_auditing = path is not None
        self.log = log
        self._machine = machine
        self._uid = uid
        self._path = path
        self._clock = clock
        self._lost_lines = 0
        """How many lines were lost since the audit log could last be written."""
        self.backlog: dict[int, deque[Steps[None]]] = {}
        """
        Maps a connection's id to the generators that have yet to write its audit lines. The
        connection's replies are held back until all of those generators have finished.
        """
        try:
            self._append(bytearray())
        except OSError as error:
            raise ConfigError(f"audit_file: cannot write {path}: {error.strerror}") from error

    def log_admin_command(self, client_state: ConnectionState, arguments: Iterable[str]) -> None:
        """Log that a client has sent the administrative command in *arguments*."""
        user = client_state.login.user
        command = " ".join(arguments)[:ADMIN_COMMAND_CHARACTERS_MAX]
        text = f"{user} at {client_state.peer_address} asks for {command}"
        self.log.info_event(
            "admin", text, user=user, address=client_state.peer_address, command=command
        )

    def log_admin_commands_in(
        self, client_state: ConnectionState, commands: Sequence[Command]
    ) -> None:
        """Log those *commands* that are administrative."""
        if not ADMIN_COMMANDS.isdisjoint(map(itemgetter(0), commands)):
            admin_commands = (command for command in commands if command[0] in ADMIN_COMMANDS)
            for arguments in dict.fromkeys(map(_without_values, admin_commands)):
                self.log_admin_command(client_state, arguments)

    def record_request(
        self, client_state: ConnectionState, request: Command, outcome: Outcome
    ) -> None:
        """
        Add the writes in *request* to the audit log.

        *outcome* is Chosen (committed), Refused or unknown. If writing takes long, it is continued
        in later event loop iterations.
        """
        lines = self._request_lines(client_state, request, outcome)
        self.write_in_order(client_state, self._write(lines))

    def record_batch(
        self, requests: Iterable[tuple[ConnectionState, Command]], outcome: Outcome
    ) -> None:
        """Add short *requests* that share the same *outcome* to the audit log, all in one go."""
        lines = (line for request in requests for line in self._request_lines(*request, outcome))
        deque(self._write(lines), maxlen=0)  # Run the generator to its end.

    def record_script_writes(
        self, client_state: ConnectionState, writes: Sequence[Command], outcome: Outcome
    ) -> None:
        """
        Record the commands with which a script has changed data.

        Each item of *writes* has a command's name and keys, but no value. All of them go to the
        audit log, if there is one. Administrative commands also go to the ordinary log.
        """
        self.log_admin_commands_in(client_state, writes)
        if self.is_auditing:
            lines = self._format_lines(client_state, writes, outcome)
            self.write_in_order(client_state, self._write(lines))

    def write_in_order(self, client_state: ConnectionState, steps: Steps[None]) -> None:
        """
        Run the generator *steps*, which writes audit lines for *client_state*.

        It runs after any unfinished auditing of that connection. If it takes long, it is continued
        in later event loop iterations.
        """
        if client_state.connection_id in self.backlog:
            self.backlog[client_state.connection_id].append(steps)
            return
        deadline = self._clock.seconds() + TIME_SLICE_SECONDS
        for _ in steps:
            if self._clock.seconds() >= deadline:
                self.backlog[client_state.connection_id] = deque([steps])
                # Give this work its own scheduler. On a shared one, the auditing could fall further
                # and further behind the connection's writes.
                remaining = self._drain_backlog(client_state.connection_id)
                TimeSlicer(self._clock).begin(remaining, lambda _: None)
                return

    def reply_after_backlog(
        self, client_state: ConnectionState, reply: resp.Reply | resp.Chunks
    ) -> resp.Chunks:
        """
        Write the outstanding audit lines of *client_state*, and then yield *reply*.

        Until those lines are written, yield ``b""`` wherever the work may be paused.
        """
        for _ in self._drain_backlog(client_state.connection_id):
            yield b""
        if isinstance(reply, bytes):
            yield reply
        else:
            yield from reply

    def close(self) -> None:
        """Write all lines that are left."""
        for connection_id in tuple(self.backlog):
            deque(self._drain_backlog(connection_id), maxlen=0)

    def _drain_backlog(self, connection_id: int) -> Steps[None]:
        """
        Write the outstanding audit lines of one connection, yielding wherever the work may pause.

        Several calls may be in progress for the same connection.
        """
        while remaining := self.backlog.get(connection_id):
            try:
                next(remaining[0])
            except StopIteration:
                remaining.popleft()
                if not remaining:
                    del self.backlog[connection_id]
            yield

    def _request_lines(
        self, client_state: ConnectionState, request: Command, outcome: Outcome
    ) -> _Lines:
        if isinstance(outcome, Chosen) and _is_aborted_transaction(request, outcome):
            return
        machine = self._machine
        command_signatures = machine.forms
        writes: list[Command] = []
        for command in commands_of(request):
            if command[0] == MULTIPAXOS:
                writes.append((" ".join(command[:3]),))
            elif command[0] in command_signatures and not machine.is_read(command):
                stored_keys = keys_or_channel(machine, command)
                _, database = split_database(command)
                writes += audit_entries(command[0], stored_keys, database)
            yield None
        yield from self._format_lines(client_state, writes, outcome)

    def _format_lines(
        self, client_state: ConnectionState, writes: Sequence[Command], outcome: Outcome
    ) -> _Lines:
        if not writes or isinstance(outcome, Refused):
            return
        time = datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        link = outcome.link if isinstance(outcome, Chosen) else None
        for (name, *keys), database in map(split_database, writes):
            for index, key in enumerate(keys):
                keys[index] = decode_with_backslashes(bytes_of(key))
                yield None
            line = {
                "time": time,
                "server": self._uid,
                "user": client_state.login.user,
                "address": client_state.peer_address,
                "command": name,
                "database": database,
                "keys": keys,
                "link": link,
            }
            yield f"{json.dumps(line)}\n".encode()

    def _write(self, lines: _Lines) -> Steps[None]:
        block = bytearray()
        for line in lines:
            block += line or b""
            if len(block) > BLOCK_BYTES:
                self._append_or_count_lost(block)
                block.clear()
            yield
        if block:
            self._append_or_count_lost(block)

    def _append_or_count_lost(self, block: bytearray) -> None:
        try:
            self._append(block)
        except OSError as error:
            if not self._lost_lines:
                self.log.warning_event("audit", f"cannot write {self._path}: {error.strerror}")
            self._lost_lines += block.count(b"\n")
        else:
            if self._lost_lines:
                text = f"writes {self._path} again; lines lost: {self._lost_lines}"
                self.log.warning_event("audit", text, lost=self._lost_lines)
            self._lost_lines = 0

    def _append(self, block: bytearray) -> None:
        """Append all of *block*, or nothing: a full disk must not leave half a line."""
        if self._path is not None:
            with open(self._path, "ab", buffering=0, opener=_open_private) as file:
                written = file.write(block) or 0
                if written < len(block):
                    file.truncate(file.tell() - written)
                    raise OSError(ENOSPC, os.strerror(ENOSPC))


def _without_values(command: Command) -> Command:
    if command[0] == MULTIPAXOS:
        return command
    # Leave out the arguments, because the log must show no values. In a custom state machine, a
    # command such as FLUSHDB might take values.
    _, database = split_database(command)
    return (command[0], f"in database {database}") if database else command[:1]


def _open_private(path: str, flags: int) -> int:
    # Do not hang on a pipe without a reader.
    return os.open(path, flags | getattr(os, "O_NONBLOCK", 0), 0o640)


def _is_aborted_transaction(request: Command, outcome: Chosen) -> bool:
    """Return whether *request* is a transaction that was not run, or was refused as a whole."""
    result = outcome.result
    is_refused = isinstance(result, Failure) and result.text.startswith("REFUSED")
    return request[0] == TRANSACTION and (result is None or is_refused)
