"""Runs a batch of tasks, one after the other, and reports their effects."""

import time
from collections.abc import Mapping
from functools import lru_cache, partial

from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.state_machine import Failure, Result
from multipaxos.machines.texts import text_of
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.commands.actions import TELLING_STATUS, RefusedError, Rules
from multipaxos.runtime.redis.commands.command_table import shown
from multipaxos.runtime.redis.commands.interpreter import TABLE, plain_command
from multipaxos.runtime.redis.commands.own_commands import machine_command
from multipaxos.runtime.redis.commands.script_messages import (
    Apply,
    Batch,
    Call,
    Done,
    ScriptStep,
    Stop,
    Task,
)
from multipaxos.runtime.redis.commands.script_sources import NO_WRITES, flags_of
from multipaxos.runtime.redis.scripting.sandbox import Sandbox, Status
from multipaxos.runtime.redis.scripting.workspace import Server, Workspace

BATCH_BYTES = 2**20
"""Once a batch counts this much, its other tasks wait for the next."""
REMEMBERED_BYTES_MAX = 1024
"""A longer command is parsed again each time."""

NO_SCRIPT = resp.error("NOSCRIPT No matching script. Please use EVAL.")
UNKNOWN = Failure("ERR Unknown Redis command called from script")
WRONG_NUMBER = Failure("ERR Wrong number of args calling Redis command from script")
NOT_ALLOWED = Failure("ERR This Redis command is not allowed from script")
READ_ONLY = Failure("ERR Write commands are not allowed from read-only scripts.")


class Worker:
    """
    Serves the batches of one *server*.

    State: the *sandbox*; the *workspace* of the current batch; and for the current script, whether
    it is read-only and when it began.
    """

    def __init__(self, server: Server, value_bytes_max: int) -> None:
        """Start an interpreter; no value may take more than *value_bytes_max*."""
        self._server = server
        self._rules = Rules(machine=Dictionary(), value_bytes_max=value_bytes_max)
        # Scripts on a hot key call the same commands again and again.
        self._parse = lru_cache(partial(plain_command, rules=self._rules))
        self._sandbox = Sandbox(self._perform)
        self._workspace: Workspace
        self._is_read_only = False
        self._began_ns = 0

    def run(self, batch: Batch) -> Done:
        """Run the first tasks of *batch*, and at least one."""
        workspace = self._workspace = Workspace(batch, self._server)
        replies = []
        for index, task in enumerate(batch.tasks):
            if workspace.bytes > BATCH_BYTES or not self._server.begin(index):
                break
            replies.append(self._run_task(task, batch.sources))
            workspace.end_task(sum(map(len, replies[-1] or ())))
        return Done(replies, workspace.conditions(), workspace.writes(), workspace.keys)

    def _run_task(self, task: Task, sources: Mapping[str, bytes]) -> list[bytes] | None:
        if task.conditions and not self._workspace.holds(task.conditions):
            return None
        return [self._run_step(step, sources, task.resp) for step in task.steps]

    def _run_step(self, step: ScriptStep, sources: Mapping[str, bytes], version: int) -> bytes:
        if isinstance(step, Apply):
            result = self._workspace.apply(step.command)
            is_status = step.command[0] in TELLING_STATUS
            return (resp.StatusEncoding if is_status else resp.Encoding)(version).result(result)
        source = sources.get(step.digest)
        if source is None:
            return NO_SCRIPT
        fault = self._sandbox.compile(step.digest, source)
        if fault is not None:
            return resp.error(fault)
        if not isinstance(step, Call):
            return resp.bulk(step.digest)
        self._is_read_only = step.is_read_only or NO_WRITES in flags_of(source)
        self._began_ns = time.time_ns()
        keys, arguments = step.arguments[: step.key_count], step.arguments[step.key_count :]
        return self._sandbox.run(step.digest, keys, arguments, version)

    # -- the commands that a script calls ----------------------------------------------------------

    def _perform(self, words: list[bytes]) -> Result:
        try:
            return self._result_of(words)
        except MemoryError:
            # The workspace may be half updated, so the script must not catch this.
            self._server.stop(Stop.MEMORY)
            raise

    def _result_of(self, words: list[bytes]) -> Result:
        is_short = sum(map(len, words)) <= REMEMBERED_BYTES_MAX
        command = self._parse(tuple(words)) if is_short else None
        if command is None:
            name = shown(words[0]).upper()
            form = self._workspace.machine.forms.get(name)
            if name in TABLE or form is None:
                return self._result_without_state(name, words[1:])
            if not form.fits(len(words) - 1):
                return WRONG_NUMBER
            try:
                command = machine_command(words[0], words[1:], self._rules)
            except RefusedError as error:
                return Failure(str(error))
        if command[0] not in self._workspace.machine.forms:
            return UNKNOWN
        if self._is_read_only and not self._rules.machine.is_read(command):
            return READ_ONLY
        result = self._workspace.apply(command)
        return Status(result) if command[0] in TELLING_STATUS else result

    def _result_without_state(self, name: str, arguments: list[bytes]) -> Result:
        match name, arguments:
            case "PING", []:
                return Status("PONG")
            case "PING" | "ECHO", [message]:
                return text_of(message)
            case "SELECT", [number]:
                return number == b"0" or Failure("ERR DB index is out of range")
            case "TIME", []:
                # Time stands still while a script runs.
                return tuple(map(str, divmod(self._began_ns // 1000, 10**6)))
            case "PING" | "ECHO" | "SELECT" | "TIME", _:
                return WRONG_NUMBER
            case _:
                return NOT_ALLOWED if name in TABLE else UNKNOWN
