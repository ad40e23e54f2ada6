"""Records who did what: administrative acts in the operator's log, and writes in the audit log."""

import json
import os
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from errno import ENOSPC
from operator import itemgetter
from pathlib import Path

from multipaxos.chain.links import Chosen, Outcome, Refused
from multipaxos.configuration.address import ConfigError
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.commands.publishing import touched_by
from multipaxos.machines.keyed import CLEARING
from multipaxos.machines.keyspace.databases import untagged
from multipaxos.machines.pipelines import NAMES, TRANSACTION, commands_of
from multipaxos.machines.state_machine import Command, Failure, StateMachine
from multipaxos.machines.texts import bytes_of
from multipaxos.machines.texts.escapes import readable
from multipaxos.runtime.redis.commands.actions import ConnectionState
from multipaxos.runtime.redis.commands.script_tasks import log_entries
from multipaxos.runtime.redis.service import Log

ACTS = CLEARING | {MULTIPAXOS}
"""The commands of the chain that count as administrative."""
MAY_ACT = ACTS | NAMES
ACT_CHARACTERS = 300
"""So much of an act's words is logged."""


class Recorder:
    """
    Records the acts and writes of one server's clients. It never records a value.

    The audit log is opened anew for each write, so a file that was moved away gets no further line.

    State: how many lines were *lost* since the audit log could last be written.
    """

    def __init__(self, log: Log, machine: StateMachine, uid: str, path: Path | None) -> None:
        """Audit to the file *path*, if any; raise ConfigError if it cannot be written."""
        self.is_auditing = path is not None
        self._log, self._machine, self._uid, self._path = log, machine, uid, path
        self._lost = 0
        try:
            self._append("")
        except OSError as error:
            raise ConfigError(f"audit_file: cannot write {path}: {error.strerror}") from error

    def act(self, caller: ConnectionState, words: Iterable[str]) -> None:
        """Log that *caller* asks for the administrative act in *words*."""
        user, act = caller.login.user, " ".join(words)[:ACT_CHARACTERS]
        text = f"{user} at {caller.peer} asks for {act}"
        self._log.note("admin", text, user=user, address=caller.peer, command=act)

    def acts_in(self, caller: ConnectionState, commands: Sequence[Command]) -> None:
        """Log those *commands* that are administrative acts."""
        if not ACTS.isdisjoint(map(itemgetter(0), commands)):
            for words in dict.fromkeys(_words_of(one) for one in commands if one[0] in ACTS):
                self.act(caller, words)

    def ended(self, requests: Iterable[tuple[ConnectionState, Command]], outcome: Outcome) -> None:
        """Audit the writes in *requests*, which have one *outcome*."""
        machine, writes = self._machine, list[tuple[ConnectionState, Command]]()
        for caller, request in requests:
            is_void = isinstance(outcome, Chosen) and _is_void(request, outcome)
            for command in () if is_void else commands_of(request):
                if command[0] == MULTIPAXOS:
                    writes.append((caller, (" ".join(command[:3]),)))
                elif command[0] in machine.forms and not machine.is_read(command):
                    names, database = touched_by(machine, command), untagged(command)[1]
                    writes += [(caller, one) for one in log_entries(command[0], names, database)]
        self._audit(writes, outcome)

    def script_wrote(
        self, caller: ConnectionState, writes: Sequence[Command], outcome: Outcome
    ) -> None:
        """Record the *writes* of a script, which are log entries."""
        self.acts_in(caller, writes)
        if self.is_auditing:
            self._audit([(caller, write) for write in writes], outcome)

    def _audit(self, writes: Sequence[tuple[ConnectionState, Command]], outcome: Outcome) -> None:
        if not writes or isinstance(outcome, Refused):
            return
        time = datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        lines = [
            {
                "time": time,
                "server": self._uid,
                "user": caller.login.user,
                "address": caller.peer,
                "command": name,
                "database": database,
                "keys": [readable(bytes_of(key)) for key in keys],
                "link": outcome.link if isinstance(outcome, Chosen) else None,
            }
            for caller, write in writes
            for (name, *keys), database in [untagged(write)]
        ]
        try:
            self._append("".join(f"{json.dumps(one)}\n" for one in lines))
        except OSError as error:
            if not self._lost:
                self._log.alert("audit", f"cannot write {self._path}: {error.strerror}")
            self._lost += len(lines)
        else:
            if self._lost:
                text = f"writes {self._path} again; lines lost: {self._lost}"
                self._log.alert("audit", text, lost=self._lost)
            self._lost = 0

    def _append(self, text: str) -> None:
        """Append all of *text*, or nothing: a full disk must not leave half a line."""
        if self._path is not None:
            with open(self._path, "ab", buffering=0, opener=_open_private) as file:
                if (written := file.write(text.encode()) or 0) < len(text):  # It is ASCII.
                    file.truncate(file.tell() - written)
                    raise OSError(ENOSPC, os.strerror(ENOSPC))


def _words_of(act: Command) -> Command:
    if act[0] == MULTIPAXOS:
        return act
    # A user's machine may have a command of the same name, with values as its arguments.
    _, database = untagged(act)
    return (act[0], f"in database {database}") if database else act[:1]


def _open_private(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NONBLOCK, 0o640)  # A pipe without a reader must not block.


def _is_void(request: Command, outcome: Chosen) -> bool:
    """Tell whether *request* is a transaction that was not run, or was refused as a whole."""
    result = outcome.result
    is_refused = isinstance(result, Failure) and result.text.startswith("REFUSED")
    return request[0] == TRANSACTION and (result is None or is_refused)
