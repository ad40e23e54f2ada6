"""
Keeps the audit log, which records who has changed data, and logs administrative commands.

Administrative commands are recorded in the ordinary log, which is meant for the operator.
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
from multipaxos.front_end.commands.script_tasks import log_entries
from multipaxos.front_end.log import Log
from multipaxos.loop.reactor import Scheduler
from multipaxos.loop.slices import Slices
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.commands.publishing import touched_by
from multipaxos.machines.keyed import CLEARING
from multipaxos.machines.keyspace.databases import untagged
from multipaxos.machines.keyspace.steps import Steps
from multipaxos.machines.pipelines import NAMES, TRANSACTION, commands_of
from multipaxos.machines.state_machine import Command, Failure, StateMachine
from multipaxos.machines.texts import bytes_of
from multipaxos.machines.texts.escapes import readable

ADMIN_COMMANDS = CLEARING | {MULTIPAXOS}
"""The replicated commands that are logged as administrative, such as FLUSHDB."""
MAY_HOLD_ADMIN_COMMANDS = ADMIN_COMMANDS | NAMES
"""
A request can contain an administrative command only if it begins with one of these words. They are
the names of the administrative commands, and the words that mark a pipeline or a transaction.
"""
ACT_CHARACTERS = 300
"""The log shows at most this many characters of an administrative command."""
AT_ONCE_SECONDS = 0.005
"""
The time limit for writing a request's audit lines in one go. Any remaining lines are written in
later turns of the event loop.
"""
BYTES_TOGETHER = 64 * 1024
"""Lines are appended in blocks of about this size."""

_Lines: TypeAlias = Iterator[bytes | None]
"""Lines of the audit log. A None between them marks a point at which the work may pause."""


class Recorder:
    """
    Records the administrative commands and the writes of all clients. Values are never recorded.

    The audit log is reopened whenever lines are appended, so it can be rotated by renaming it.
    """

    def __init__(
        self, log: Log, machine: StateMachine, uid: str, path: Path | None, clock: Scheduler
    ) -> None:
        """
        Create a recorder. *path* is the audit log's file, or None to keep no audit log.

        Raise ConfigError if that file cannot be written.
        """
        self.is_auditing = path is not None
        self.log, self._machine, self._uid, self._path = log, machine, uid, path
        self._clock = clock
        self._lost = 0
        """How many lines were lost since the audit log could last be written."""
        self.behind: dict[int, deque[Steps[None]]] = {}
        """
        Maps a connection's number to the generators that have yet to write its audit lines. The
        connection's replies are held back until all of those generators have finished.
        """
        try:
            self._append(bytearray())
        except OSError as error:
            raise ConfigError(f"audit_file: cannot write {path}: {error.strerror}") from error

    def act(self, caller: ConnectionState, words: Iterable[str]) -> None:
        """Log that *caller* has sent the administrative command in *words*."""
        user, act = caller.login.user, " ".join(words)[:ACT_CHARACTERS]
        text = f"{user} at {caller.peer} asks for {act}"
        self.log.note("admin", text, user=user, address=caller.peer, command=act)

    def acts_in(self, caller: ConnectionState, commands: Sequence[Command]) -> None:
        """Log those *commands* that are administrative."""
        if not ADMIN_COMMANDS.isdisjoint(map(itemgetter(0), commands)):
            for words in dict.fromkeys(
                _words_of(one) for one in commands if one[0] in ADMIN_COMMANDS
            ):
                self.act(caller, words)

    def ended(self, caller: ConnectionState, request: Command, outcome: Outcome) -> None:
        """
        Add the writes in *request* to the audit log.

        If that takes long, it is continued in later turns of the event loop.
        """
        self.in_turn(caller, self._write(self._lines_of(caller, request, outcome)))

    def ended_together(
        self, requests: Iterable[tuple[ConnectionState, Command]], outcome: Outcome
    ) -> None:
        """Add short *requests* that share the same *outcome* to the audit log, all in one go."""
        lines = (line for one in requests for line in self._lines_of(*one, outcome))
        deque(self._write(lines), maxlen=0)

    def script_wrote(
        self, caller: ConnectionState, writes: Sequence[Command], outcome: Outcome
    ) -> None:
        """
        Record the commands with which a script has changed data.

        Each item of *writes* has a command's name and keys, but no value. All of them go to the
        audit log, if there is one. Administrative commands also go to the ordinary log.
        """
        self.acts_in(caller, writes)
        if self.is_auditing:
            self.in_turn(caller, self._write(self._lines(caller, writes, outcome)))

    def in_turn(self, caller: ConnectionState, steps: Steps[None]) -> None:
        """
        Run the generator *steps*, which writes audit lines for *caller*.

        It runs after any unfinished auditing of that connection. If it takes long, it is continued
        in later turns of the event loop.
        """
        if caller.number in self.behind:
            self.behind[caller.number].append(steps)
            return
        until = self._clock.seconds() + AT_ONCE_SECONDS
        for _ in steps:
            if self._clock.seconds() >= until:
                self.behind[caller.number] = deque([steps])
                # Give this work its own scheduler. On a shared one, the auditing could fall further
                # and further behind the connection's writes.
                Slices(self._clock).begin(self._catch_up(caller.number), lambda _: None)
                return

    def after_lines(self, caller: ConnectionState, reply: resp.Reply | resp.Pieces) -> resp.Pieces:
        """
        Write the outstanding audit lines of *caller*, and then yield *reply*.

        Until those lines are written, yield ``b""`` wherever the work may be paused.
        """
        yield from (b"" for _ in self._catch_up(caller.number))
        yield from [reply] if isinstance(reply, bytes) else reply

    def close(self) -> None:
        """Write all lines that are left."""
        for number in tuple(self.behind):
            deque(self._catch_up(number), maxlen=0)

    def _catch_up(self, number: int) -> Steps[None]:
        """
        Write the outstanding audit lines of one connection, yielding wherever the work may pause.

        *number* identifies the connection. Several calls may be in progress for the same one.
        """
        while left := self.behind.get(number):
            try:
                next(left[0])
            except StopIteration:
                left.popleft()
                if not left:
                    del self.behind[number]
            yield

    def _lines_of(self, caller: ConnectionState, request: Command, outcome: Outcome) -> _Lines:
        if isinstance(outcome, Chosen) and _is_void(request, outcome):
            return
        machine, writes = self._machine, list[Command]()
        for command in commands_of(request):
            if command[0] == MULTIPAXOS:
                writes.append((" ".join(command[:3]),))
            elif command[0] in machine.forms and not machine.is_read(command):
                names, database = touched_by(machine, command), untagged(command)[1]
                writes += log_entries(command[0], names, database)
            yield None
        yield from self._lines(caller, writes, outcome)

    def _lines(
        self, caller: ConnectionState, writes: Sequence[Command], outcome: Outcome
    ) -> _Lines:
        if not writes or isinstance(outcome, Refused):
            return
        time = datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        for (name, *keys), database in map(untagged, writes):
            for place, key in enumerate(keys):
                keys[place] = readable(bytes_of(key))
                yield None
            line = {
                "time": time,
                "server": self._uid,
                "user": caller.login.user,
                "address": caller.peer,
                "command": name,
                "database": database,
                "keys": keys,
                "link": outcome.link if isinstance(outcome, Chosen) else None,
            }
            yield f"{json.dumps(line)}\n".encode()

    def _write(self, lines: _Lines) -> Steps[None]:
        block = bytearray()
        for line in lines:
            block += line or b""
            if len(block) > BYTES_TOGETHER:
                self._append_or_count(block)
                block.clear()
            yield
        if block:
            self._append_or_count(block)

    def _append_or_count(self, block: bytearray) -> None:
        try:
            self._append(block)
        except OSError as error:
            if not self._lost:
                self.log.alert("audit", f"cannot write {self._path}: {error.strerror}")
            self._lost += block.count(b"\n")
        else:
            if self._lost:
                text = f"writes {self._path} again; lines lost: {self._lost}"
                self.log.alert("audit", text, lost=self._lost)
            self._lost = 0

    def _append(self, block: bytearray) -> None:
        """Append all of *block*, or nothing: a full disk must not leave half a line."""
        if self._path is not None:
            with open(self._path, "ab", buffering=0, opener=_open_private) as file:
                if (written := file.write(block) or 0) < len(block):
                    file.truncate(file.tell() - written)
                    raise OSError(ENOSPC, os.strerror(ENOSPC))


def _words_of(act: Command) -> Command:
    if act[0] == MULTIPAXOS:
        return act
    # Leave out the arguments, because the log must show no values. In a custom state machine, a
    # command such as FLUSHDB might take values.
    _, database = untagged(act)
    return (act[0], f"in database {database}") if database else act[:1]


def _open_private(path: str, flags: int) -> int:
    # Do not hang on a pipe without a reader.
    return os.open(path, flags | getattr(os, "O_NONBLOCK", 0), 0o640)


def _is_void(request: Command, outcome: Chosen) -> bool:
    """Tell whether *request* is a transaction that was not run, or was refused as a whole."""
    result = outcome.result
    is_refused = isinstance(result, Failure) and result.text.startswith("REFUSED")
    return request[0] == TRANSACTION and (result is None or is_refused)
