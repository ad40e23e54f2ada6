"""Runs a batch of tasks, one after the other, and reports their effects."""

from collections.abc import Mapping, Sequence
from functools import lru_cache, partial
from typing import Any, NoReturn, Protocol

from multipaxos.machines.commands.publishing import is_message, touched_by
from multipaxos.machines.declaring.reply_shapes import PLAIN, STATUS, Shape
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution import holds
from multipaxos.machines.keyed import CLEARING, KeyedMachine
from multipaxos.machines.pipelines import knows_fingerprints
from multipaxos.machines.state_machine import Command, Failure, Result
from multipaxos.machines.texts import value_of
from multipaxos.machines.versions.conversions import asked_of
from multipaxos.machines.versions.earlier import with_durations
from multipaxos.machines.workspace import Workspace
from multipaxos.runtime.node.rights import ALL_RIGHTS
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.commands.actions import RefusedError, Rules
from multipaxos.runtime.redis.commands.command_table import shown
from multipaxos.runtime.redis.commands.interpreter import TABLE, plain_command
from multipaxos.runtime.redis.commands.left_out import NO_SUCH_DATABASE, reason_for
from multipaxos.runtime.redis.commands.own_commands import machine_command
from multipaxos.runtime.redis.commands.script_messages import (
    DATA_BYTES_MAX,
    Apply,
    Batch,
    Call,
    Done,
    Fetch,
    Inquiry,
    ListKeys,
    Receivers,
    ScriptStep,
    Stop,
    Task,
)
from multipaxos.runtime.redis.commands.script_sources import NO_WRITES, flags_of
from multipaxos.runtime.redis.scripting.sandbox import Sandbox

BATCH_BYTES = 2**20
"""Once a batch counts this much, its other tasks wait for the next."""
REMEMBERED_BYTES_MAX = 1024
"""A longer command is parsed again each time."""

NO_SCRIPT = resp.error("NOSCRIPT No matching script. Please use EVAL.")
WRONG_NUMBER = Failure("ERR Wrong number of args calling Redis command from script")
NOT_ALLOWED = Failure("ERR This Redis command is not allowed from script")
READ_ONLY = Failure("ERR Write commands are not allowed from read-only scripts.")


class Server(Protocol):
    """The server, as its worker sees it. It holds the state on which the batch runs."""

    def ask(self, question: Inquiry) -> Any:
        """Return the answer to *question*."""

    def begin(self, index: int) -> bool:
        """Start the timers for the task at *index*; return False if it should wait instead."""

    def stop(self, reason: Stop) -> NoReturn:
        """End the process, in a way that no script can catch."""


class Worker:
    """
    Serves the batches of one *server*, and is the source of their workspaces.

    State: the *sandbox*; the current batch's *workspace* and time of day; the *bytes* that it
    counts, and the limit for its current *task*, whose *writes* it reports; and whether the current
    script is read-only.
    """

    def __init__(self, server: Server, value_bytes_max: int) -> None:
        """Start an interpreter; no value may take more than *value_bytes_max*."""
        self._server = server
        self._rules = Rules(machine=Dictionary(), value_bytes_max=value_bytes_max)
        # Scripts on a hot key call the same commands again and again.
        self._parse = lru_cache(partial(plain_command, rules=self._rules, rights=ALL_RIGHTS))
        self._sandbox = Sandbox(self._perform, server.stop)
        self._workspace: Workspace
        self._task: Task
        self._writes: dict[Command, None] = {}
        self._is_read_only = False
        self._wall_microseconds = self._bytes = self._bytes_max = 0

    def run(self, batch: Batch) -> Done:
        """Run the first tasks of *batch*, and at least one."""
        machine = self._rules.machine.of_version(batch.version).at(batch.time)
        assert isinstance(machine, KeyedMachine), "only the built-in machines have scripts"
        self._workspace = Workspace(machine, self, batch.entries, batch.key_count)
        self._wall_microseconds, self._bytes, self._writes = batch.wall_microseconds, 0, {}
        replies, writes = [], {}
        for index, task in enumerate(batch.tasks):
            if self._bytes > BATCH_BYTES or not self._server.begin(index):
                break
            self._bytes_max = self._bytes + DATA_BYTES_MAX
            replies.append(self._run_task(task, batch.sources))
            self.count(sum(map(len, replies[-1] or ())))
            self._workspace.count_writes()
            if self._writes:
                writes[index], self._writes = list(self._writes), {}
        return Done(replies, self._workspace.effects(), writes)

    def fetch(self, keys: Sequence[str]) -> Any:
        """Return the entries of the first *keys*, and of at least one."""
        return self._server.ask(Fetch(list(keys)))

    def list_keys(self, *, are_held: bool) -> Sequence[str]:
        """Return all keys, or those that *are_held*; stop the task if there are too many."""
        keys: Sequence[str] | None = self._server.ask(ListKeys(are_held))
        return self._server.stop(Stop.KEYS) if keys is None else keys

    def count(self, size: int) -> None:
        """Count *size* bytes, and stop the task if it has too many."""
        self._bytes += size
        if self._bytes > self._bytes_max:
            self._server.stop(Stop.DATA)

    def _run_task(self, task: Task, sources: Mapping[str, bytes]) -> list[bytes] | None:
        keys, self._task = self._workspace, task
        conditions = (asked_of(keys.machine, condition) for condition in task.conditions)
        if not all(holds(keys.machine, keys, condition) for condition in conditions):
            return None
        return [self._run_step(step, sources, task.resp) for step in task.steps]

    def _run_step(self, step: ScriptStep, sources: Mapping[str, bytes], version: int) -> bytes:
        if isinstance(step, Apply):
            result = self._apply(self._dated(step.command))
            return self._rules.encoding_of(step.command, resp.Encoding(version)).result(result)
        source = sources.get(step.digest)
        if source is None:
            return NO_SCRIPT
        fault = self._sandbox.compile(step.digest, source)
        if fault is not None:
            return resp.error(fault)
        if not isinstance(step, Call):
            return resp.bulk(step.digest)
        self._is_read_only = step.is_read_only or NO_WRITES in flags_of(source)
        keys, arguments = step.arguments[: step.key_count], step.arguments[step.key_count :]
        return self._sandbox.run(step.digest, keys, arguments, version)

    # -- the commands that a script calls ----------------------------------------------------------

    def _perform(self, words: list[bytes]) -> tuple[Result, Shape]:
        is_short = sum(map(len, words)) <= REMEMBERED_BYTES_MAX
        command = self._parse(tuple(words)) if is_short else None
        if command is None:
            name = shown(words[0]).upper()
            form = self._rules.machine.forms.get(name)
            if name in TABLE or form is None:
                is_status = name == "PING" and len(words) == 1
                return self._result_without_state(name, words[1:]), STATUS if is_status else PLAIN
            if not form.fits(len(words) - 1):
                return WRONG_NUMBER, PLAIN
            try:
                command = self._dated(machine_command(words[0], words[1:], self._rules))
            except RefusedError as error:
                return self._unless_refused(Failure(str(error))), PLAIN
        return self._checked(command), self._rules.shape_of(command)

    def _checked(self, command: Command) -> Result:
        if self._is_read_only and not self._rules.machine.is_read(command):
            return READ_ONLY
        rights = self._task.rights
        if rights is not None and (refusal := rights.refusal(command, self._rules.machine)):
            return Failure(refusal)
        return self._unless_refused(self._apply(command))

    def _apply(self, command: Command) -> Result:
        machine = self._rules.machine
        if (self._task.is_audited or command[0] in CLEARING) and not machine.is_read(command):
            self._writes[command[0], *touched_by(machine, command)] = None
        result = self._workspace.apply(command)
        is_sent = result == 0 and is_message(machine, command)
        return self._server.ask(Receivers(command[1])) if is_sent else result

    def _dated(self, command: Command) -> Command:
        command = self._rules.machine.dated(command, self._wall_microseconds // 1000)
        return command if knows_fingerprints(self._workspace.machine) else with_durations(command)

    def _unless_refused(self, result: Result) -> Result:
        """Return *result*, unless it is REFUSED: that promises that nothing of a script remains."""
        if isinstance(result, Failure) and result.text.startswith("REFUSED"):
            self._server.stop(Stop.COMMAND)
        return result

    def _result_without_state(self, name: str, arguments: list[bytes]) -> Result:
        match name, arguments:
            case "PING", []:
                return "PONG"
            case "PING" | "ECHO", [message]:
                return value_of(message)
            case "SELECT", [number]:
                return number == b"0" or Failure(NO_SUCH_DATABASE)
            case "TIME", []:
                # Time stands still while a script runs.
                return tuple(map(str, divmod(self._wall_microseconds, 10**6)))
            case "PING" | "ECHO" | "SELECT" | "TIME", _:
                return WRONG_NUMBER
            case _:
                unknown = (
                    f"ERR Unknown Redis command called from script: '{name}' {reason_for(name)}"
                )
                return NOT_ALLOWED if name in TABLE else Failure(unknown.rstrip())
