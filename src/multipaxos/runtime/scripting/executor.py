"""
Runs scripts in a Lua sandbox, serves the commands that they call, and enforces their limits.

A request holds one script, or a transaction that contains scripts. It is executed on a private copy
of the state, the execution's workspace.
"""

import time

from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import CommandConfig, InvalidCommandError
from multipaxos.front_end.commands.command_table import command_name
from multipaxos.front_end.commands.interpreter import COMMAND_TABLE, fast_path_command
from multipaxos.front_end.commands.multipaxos_commands import parse_data_command
from multipaxos.front_end.commands.redis_commands import parse_select_argument
from multipaxos.front_end.commands.script_protocol import (
    COMMANDS_MAX,
    DATA_BYTES_MAX,
    MEMORY_BYTES_MAX,
    SECONDS_MAX,
    SECONDS_WITH_COMMANDS_MAX,
    AbortReason,
    Apply,
    ScriptCall,
    ScriptRequest,
    ScriptStep,
    audit_entries,
)
from multipaxos.front_end.commands.script_sources import NO_WRITES, parse_shebang_flags
from multipaxos.front_end.commands.unsupported import unsupported_reason
from multipaxos.front_end.refusals import UNKNOWN_IN_SCRIPT
from multipaxos.front_end.rights import ALL_RIGHTS
from multipaxos.loop.worker_thread import GIL_SWITCH_SECONDS
from multipaxos.machines.commands.publishing import (
    PUBLISH_COMMANDS,
    SPUBLISH,
    is_publish,
    keys_or_channel,
)
from multipaxos.machines.declaring.reply_shapes import PLAIN, STATUS, ReplyShape
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.arguments import bind_to_database
from multipaxos.machines.execution.running import condition_holds
from multipaxos.machines.internal_errors import INTERNAL_ERROR
from multipaxos.machines.keyed_machine import COMMANDS, FLUSH_COMMANDS
from multipaxos.machines.keyspace.cost import abandonable_context
from multipaxos.machines.keyspace.databases import split_database
from multipaxos.machines.state_machine import Command, Failure, Result
from multipaxos.machines.texts import as_latin1, ascii_or_base64
from multipaxos.machines.texts.patterns import cost_to_compile, cost_to_match, matcher
from multipaxos.machines.texts.sizes import ESCAPE_BYTES_MAX, result_characters
from multipaxos.runtime.scripting.executions import ScriptExecution
from multipaxos.runtime.scripting.sandbox import Sandbox, StoppedError, stop_reason_for
from multipaxos.system.clock import thread_time, wall_microseconds

CHECK_SECONDS = 0.01
"""The interval at which a running script's processor time is checked."""
COMMAND_SECONDS = 2e-3
"""The processor time that a script is granted for each command that it calls."""
SECONDS_PER_COST_UNIT = 4e-9
"""
The seconds added to a script's time limit for each nanosecond that its commands are estimated to
take. In other words, the limit grows by four times the estimate.
"""
PATTERN_COST_MAX = 10_000_000
"""
The limit, in nanoseconds, on the estimated time to match a channel name against one pattern.

When a script calls PUBLISH, the reply does not count subscribers whose pattern exceeds this limit.
"""

NO_SCRIPT = resp.error("NOSCRIPT No matching script. Please use EVAL.")
WRONG_ARITY = Failure("ERR Wrong number of args calling Redis command from script")
NOT_ALLOWED = Failure("ERR This Redis command is not allowed from script")
READ_ONLY = Failure("ERR Write commands are not allowed from read-only scripts.")

_SIMPLE_RESULT_TYPES = int, Failure


class Executor:
    """Runs scripts one at a time in a Lua interpreter. Each thread has its own Executor."""

    def __init__(self, value_bytes_max: int) -> None:
        """Start an interpreter; no value may take more than *value_bytes_max*."""
        key_value_machine = Dictionary()
        self._config = CommandConfig(machine=key_value_machine, value_bytes_max=value_bytes_max)
        # The commands that _parse_fast handles itself, indexed by the name that a script uses.
        #
        # A command is left out if the server must parse its arguments to add a value of its own,
        # such as the current time. The fast path does not validate arguments; that happens when the
        # command runs.
        self._fast_path_commands = {
            spelling: (name, COMMANDS[name])
            for spelling, (name, *_) in self._config.fast_path_table.items()
            if _has_fast_path(name)
        }
        self._fast_path_bytes_max = value_bytes_max / ESCAPE_BYTES_MAX
        """Arguments below this total size cannot exceed the value limit, even when escaped."""
        self._sandbox = Sandbox(self)
        self._execution: ScriptExecution
        """The execution in progress."""
        self._is_read_only = False
        """Whether the current script is forbidden to write."""
        self._is_restricted = False
        """Whether the script is read-only, has limited ACL rights, or may not be in database 0."""
        self._cpu_time_at_start = 0.0
        """The thread's processor time when the execution began."""
        self._check_at = 0.0
        """The monotonic time at which the execution's processor time is checked next."""
        self._wall_microseconds = 0
        """The time of day when the execution began, which all its commands see."""
        self._database = 0
        """The database that the current script has selected."""
        self._command_count = 0
        """How many commands the execution's scripts have called."""
        self._output_characters = 0
        """The total length of the execution's writes and of its scripts' replies."""

    def execute(self, execution: ScriptExecution) -> None:
        """Run *execution*, and store in it either its replies or why it was stopped."""
        self._execution = execution
        self._wall_microseconds = wall_microseconds()
        self._cpu_time_at_start = thread_time()
        self._check_at = time.monotonic() + CHECK_SECONDS
        self._command_count = self._output_characters = 0
        try:
            # If the execution is told to stop, interrupt even the Redis command in progress,
            # because a single command may take seconds.
            abandonable_context(lambda: execution.stop_reason is not None).run(self._run_request)
        except Exception as error:  # noqa: BLE001 - the script's client gets an error
            self.stop(stop_reason_for(error))
        del self._execution  # It refers to a whole state, which must not be kept alive.

    def _run_request(self) -> None:
        execution = self._execution
        request = execution.request
        workspace = execution.workspace
        conditions = request.conditions  # The preconditions of a transaction, such as WATCH.
        if request.has_missing_source(execution.sources):
            self.stop(AbortReason.SOURCE)
        elif all(
            condition_holds(workspace.machine, workspace, condition) for condition in conditions
        ):
            execution.replies = [
                self._run_step(step) for step in request.steps if not self.must_stop()
            ]

    def _run_step(self, step: ScriptStep) -> bytes:
        resp_version = self._execution.request.resp
        if isinstance(step, Apply):  # An ordinary command in a transaction.
            result = self._apply(self._add_timestamp(step.command))
            encoding = self._config.reply_encoding(step.command, resp.Encoding(resp_version))
            return encoding.result(result)
        source = self._execution.sources.get(step.digest)
        if source is None:
            return NO_SCRIPT
        compile_error = self._sandbox.compile(step.digest, source)
        if compile_error is not None:
            return resp.error(compile_error)
        if not isinstance(step, ScriptCall):  # SCRIPT LOAD
            return resp.bulk(step.digest)
        self._is_read_only = step.is_read_only or NO_WRITES in parse_shebang_flags(source)
        self._database = step.database
        self._is_restricted = bool(
            self._is_read_only or self._database or self._execution.request.rights
        )
        keys = step.arguments[: step.key_count]
        arguments = step.arguments[step.key_count :]
        reply = self._sandbox.run(step.digest, keys, arguments, resp_version)
        self._count_output(len(reply))
        return reply

    # -- the limits --------------------------------------------------------------------------------

    def stop(self, reason: AbortReason) -> None:
        """Record that the execution must stop for *reason*, unless it has an earlier reason."""
        self._execution.stop_reason = self._execution.stop_reason or reason

    def must_stop(self) -> bool:
        """Return whether the execution has exceeded a limit, or its server has stopped it."""
        if (now := time.monotonic()) > self._check_at:
            self._check_at = now + CHECK_SECONDS
            # Sleep so that the server's thread can run. Calls between Lua and Python release and
            # retake the GIL so often that another thread may otherwise never get it.
            time.sleep(GIL_SWITCH_SECONDS)
            cost_seconds = SECONDS_PER_COST_UNIT * self._execution.workspace.total_cost
            extra_seconds = COMMAND_SECONDS * self._command_count + cost_seconds
            seconds_max = min(SECONDS_MAX + extra_seconds, SECONDS_WITH_COMMANDS_MAX)
            if thread_time() - self._cpu_time_at_start > seconds_max:
                self.stop(AbortReason.TIME)
        return self._execution.stop_reason is not None

    def _count_output(self, characters: int) -> None:
        self._output_characters += characters
        if self._output_characters > DATA_BYTES_MAX:
            raise StoppedError(AbortReason.DATA)

    # -- the commands that a script calls ----------------------------------------------------------

    def run_command(self, arguments: list[bytes]) -> tuple[Result, ReplyShape]:
        """Run the command in *arguments*; return its result and its RESP reply shape."""
        self._command_count += 1
        if self._command_count > COMMANDS_MAX:
            raise StoppedError(AbortReason.COMMANDS)
        command = None
        if sum(map(len, arguments)) < self._fast_path_bytes_max:
            command = self._parse_fast(arguments)
        if command is None:
            name = command_name(arguments[0])
            signature = self._config.machine.forms.get(name)
            # COMMAND_TABLE has the commands that the server handles outside the state machine.
            if name in COMMAND_TABLE or signature is None:
                is_status = name == "PING" and len(arguments) == 1
                shape = STATUS if is_status else PLAIN
                return self._run_stateless_command(name, arguments[1:]), shape
            if not signature.fits(len(arguments) - 1):
                return WRONG_ARITY, PLAIN
            if max(map(len, arguments[1:]), default=0) > self._config.value_bytes_max:
                # Stop before the argument is converted to text, which may take many times as much
                # memory.
                raise StoppedError(AbortReason.COMMAND)
            try:
                command = parse_data_command(arguments[0], arguments[1:], self._config)
                command = self._add_timestamp(command)
            except InvalidCommandError as error:
                return _stop_if_refused(Failure(str(error))), PLAIN
        result = self._apply_if_allowed(command) if self._is_restricted else self._apply(command)
        # Do not look up the shape for an error or an integer, which need none. The lookup could
        # fail after an error, because the command's arguments may be invalid.
        shape = PLAIN if type(result) in _SIMPLE_RESULT_TYPES else self._config.reply_shape(command)
        return result, shape

    def _parse_fast(self, arguments: list[bytes]) -> Command | None:
        """
        Convert *arguments* into a command by a fast path; return None if they need the slow one.

        The command may still be invalid, which shows when it runs.
        """
        config = self._config
        joined = b"".join(arguments)
        name, declaration = self._fast_path_commands.get(arguments[0], ("", None))
        is_plain = joined.isascii() and 0 not in joined and self._execution.request.rights is None
        if declaration is None or not is_plain or not declaration.form.fits(len(arguments) - 1):
            parsed = fast_path_command(arguments, config, ALL_RIGHTS, 0)
            needs_timestamp = declaration is not None and declaration.syntax.has_time_after_key
            if parsed and needs_timestamp:
                return self._add_timestamp(parsed)
            return parsed
        command = (name, *map(bytes.decode, arguments[1:]))
        if declaration.syntax.has_time_after_key:
            command = self._add_timestamp(command)
        if declaration.builds_values:  # Such as APPEND, which must carry the value size limit.
            return config.machine.bounded(command, config.value_bytes_max)
        return command

    def _apply_if_allowed(self, command: Command) -> Result:
        if self._is_read_only and not self._config.machine.is_read(command):
            return READ_ONLY
        rights = self._execution.request.rights
        machine = self._config.machine
        if self._database:
            command = bind_to_database(machine, command, self._database)
        if rights is not None:
            command = rights.restrict_flushall(command, machine)
            if refusal := rights.refusal(command, machine):
                return Failure(refusal)
        return self._apply(command)

    def _apply(self, command: Command) -> Result:
        execution = self._execution
        machine = self._config.machine
        workspace = execution.workspace
        name = command[0]
        result = workspace.apply(command)
        if workspace.writes and workspace.writes[-1] is command:
            self._count_output(sum(map(len, command)))
            if execution.request.is_audited or name in FLUSH_COMMANDS:
                keys = keys_or_channel(machine, command)
                _, database = split_database(command)
                execution.audit_entries += audit_entries(name, keys, database)
            if workspace.growth_bytes > MEMORY_BYTES_MAX:
                raise StoppedError(AbortReason.MEMORY)
        if type(result) is int:
            if name in PUBLISH_COMMANDS and result == 0 and is_publish(machine, command):
                return _count_receivers(execution.request, *command[:2])
            return result
        if type(result) is tuple and result_characters(result) > MEMORY_BYTES_MAX:
            raise StoppedError(AbortReason.MEMORY)
        return _stop_if_refused(result)

    def _add_timestamp(self, command: Command) -> Command:
        return self._config.machine.dated(command, self._wall_microseconds // 1000)

    def _select(self, number: bytes) -> Result:
        """Run SELECT. As in Redis, it switches the script's database, but not the client's."""
        rights = self._execution.request.rights or ALL_RIGHTS
        try:
            database = parse_select_argument(number, self._config, rights)
        except InvalidCommandError as error:
            return Failure(str(error))
        self._database = database
        self._is_restricted = True
        return True

    def _run_stateless_command(self, name: str, arguments: list[bytes]) -> Result:
        match name, arguments:
            case "PING", []:
                return "PONG"
            case "PING" | "ECHO", [message]:
                return ascii_or_base64(message)
            case "SELECT", [number]:
                return self._select(number)
            case "TIME", []:
                # Time stands still while a script runs.
                return tuple(map(str, divmod(self._wall_microseconds, 10**6)))
            case "PING" | "ECHO" | "SELECT" | "TIME", _:
                return WRONG_ARITY
            case _:
                return NOT_ALLOWED if name in COMMAND_TABLE else self._unknown_command_error(name)

    def _unknown_command_error(self, name: str) -> Failure:
        error = f"{UNKNOWN_IN_SCRIPT}: '{name}' {unsupported_reason(name)}".rstrip()
        self._execution.unknown_command_error = error
        return Failure(error)


def _has_fast_path(name: str) -> bool:
    if name in COMMAND_TABLE:
        return False
    syntax = COMMANDS[name].syntax
    # An injected argument is filled in by the server.
    return not syntax.injected and (syntax.has_time_after_key or not syntax.takes_unix_time)


def _stop_if_refused(result: Result) -> Result:
    """
    Return *result*, or stop the script if *result* is a REFUSED error.

    A REFUSED error promises the client that nothing was changed. A script that caught the error
    could pass it on to the client, although the script's earlier writes had taken effect. Stopping
    the script keeps the promise, because it discards those writes.
    """
    if type(result) is Failure and result.text.startswith("REFUSED"):
        if result == INTERNAL_ERROR:
            raise StoppedError(AbortReason.FAULT)
        raise StoppedError(AbortReason.COMMAND)
    return result


def _count_receivers(request: ScriptRequest, command_name: str, channel: str) -> int:
    """
    Return the reply to PUBLISH or SPUBLISH: the number of subscribers of *channel*.

    The server that received the script has put its subscriber counts into *request*.
    """
    if command_name == SPUBLISH:
        return request.shard_channels.get(channel, 0)
    name = as_latin1(channel)
    count = request.channels.get(channel, 0)
    for encoded_pattern, subscribers in request.patterns.items():
        pattern = as_latin1(encoded_pattern)
        _, cost_per_character = cost_to_match(pattern)
        cost = cost_to_compile(pattern) + cost_per_character * len(name)
        if cost <= PATTERN_COST_MAX and matcher(pattern)(name):
            count += subscribers
    return count
