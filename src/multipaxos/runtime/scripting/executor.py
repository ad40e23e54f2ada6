"""
Runs scripts in a Lua sandbox, serves the commands that they call, and enforces their limits.

A *task* is what a client has sent: one script, or a transaction that contains scripts. A *run* is
one execution of a task, on a private copy of the state that is called its *workspace*.
"""

import time

from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import CommandRules, RefusedError
from multipaxos.front_end.commands.command_table import name_of
from multipaxos.front_end.commands.interpreter import TABLE, plain_command
from multipaxos.front_end.commands.left_out import reason_for
from multipaxos.front_end.commands.own_commands import machine_command
from multipaxos.front_end.commands.redis_commands import NO_DATABASES_YET, selected
from multipaxos.front_end.commands.script_sources import NO_WRITES, flags_of
from multipaxos.front_end.commands.script_tasks import (
    COMMANDS_MAX,
    DATA_BYTES_MAX,
    MEMORY_BYTES_MAX,
    SECONDS_MAX,
    SECONDS_WITH_COMMANDS_MAX,
    Apply,
    ScriptCall,
    ScriptStep,
    Stop,
    Task,
    log_entries,
)
from multipaxos.front_end.refusals import UNKNOWN_IN_SCRIPT
from multipaxos.front_end.rights import ALL_RIGHTS
from multipaxos.loop.long_work import SWITCH_SECONDS
from multipaxos.machines.commands.publishing import PUBLISHING, SPUBLISH, is_message, touched_by
from multipaxos.machines.declaring.reply_shapes import PLAIN, STATUS, Shape
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.arguments import in_database
from multipaxos.machines.execution.running import holds
from multipaxos.machines.internal_errors import INTERNAL_ERROR
from multipaxos.machines.keyed import CLEARING, COMMANDS
from multipaxos.machines.keyspace.databases import untagged
from multipaxos.machines.keyspace.work import abandoning
from multipaxos.machines.pipelines import knows_databases, knows_fingerprints
from multipaxos.machines.state_machine import Command, Failure, Result
from multipaxos.machines.texts import ascii_of, spelled
from multipaxos.machines.texts.patterns import matcher, work_to_compile, work_to_match
from multipaxos.machines.texts.sizes import ESCAPE_BYTES_MAX, characters_of
from multipaxos.machines.versions.conversions import asked_of
from multipaxos.machines.versions.earlier import with_durations
from multipaxos.runtime.scripting.runs import Run
from multipaxos.runtime.scripting.sandbox import (
    Sandbox,
    StoppedError,
)
from multipaxos.runtime.scripting.sandbox import reason_for as reason_to_stop
from multipaxos.system.clock import wall_microseconds

CHECK_SECONDS = 0.01
"""The interval at which a running script's processor time is checked."""
COMMAND_SECONDS = 2e-3
"""The processor time that a script is granted for each command that it calls."""
SECONDS_PER_WORK = 4e-9
"""
The seconds added to a script's time limit for each nanosecond that its commands are estimated to
take. In other words, the limit grows by four times the estimate.
"""
PATTERN_WORK_MAX = 10_000_000
"""
The limit, in nanoseconds, on the estimated time to match a channel name against one pattern.

When a script calls PUBLISH, the reply does not count subscribers whose pattern exceeds this limit.
"""

NO_SCRIPT = resp.error("NOSCRIPT No matching script. Please use EVAL.")
WRONG_NUMBER = Failure("ERR Wrong number of args calling Redis command from script")
NOT_ALLOWED = Failure("ERR This Redis command is not allowed from script")
READ_ONLY = Failure("ERR Write commands are not allowed from read-only scripts.")

_SHAPELESS = int, Failure


class Executor:
    """Runs scripts one at a time in a Lua interpreter. Each thread has its own Executor."""

    def __init__(self, value_bytes_max: int) -> None:
        """Start an interpreter; no value may take more than *value_bytes_max*."""
        self._rules = CommandRules(machine=Dictionary(), value_bytes_max=value_bytes_max)
        # The commands that can take the fast path in _parse, indexed by the name that a script
        # uses.
        #
        # A command is left out if the server must parse its arguments to add a value of its own,
        # such as the current time. The fast path does not validate arguments; that happens when the
        # command runs.
        self._as_given = {
            written: (name, declared)
            for written, (name, *_) in self._rules.names.items()
            if name not in TABLE
            and not (declared := COMMANDS[name]).syntax.supplied
            and (declared.syntax.is_dated_first or not declared.syntax.takes_moment)
        }
        self._short_bytes = value_bytes_max / ESCAPE_BYTES_MAX
        """The words of a command below this size make no value too large, whatever they hold."""
        self._sandbox = Sandbox(self)
        self._run: Run
        """The run in progress."""
        self._is_read_only = False
        """Whether the current script is forbidden to write."""
        self._is_restricted = False
        """Whether it is, or has limited rights, or uses another database than the first."""
        self._began = 0.0
        """The thread's processor time when the run began."""
        self._check_at = 0.0
        """The monotonic time at which the run's processor time is checked next."""
        self._wall_microseconds = 0
        """The time of day when the run began, which all its commands see."""
        self._database = 0
        """The database that the current script has selected."""
        self._commands = 0
        """How many commands the run's scripts have called."""
        self._characters = 0
        """The total length of the run's writes and of its scripts' replies."""

    def execute(self, run: Run) -> None:
        """Execute *run*, and store in it either its replies or the reason why it was stopped."""
        self._run, self._wall_microseconds = run, wall_microseconds()
        self._began, self._check_at = time.thread_time(), time.monotonic() + CHECK_SECONDS
        self._commands = self._characters = 0
        try:
            # If the run is told to stop, interrupt even the Redis command in progress, because a
            # single command may take seconds.
            abandoning(lambda: run.stop is not None).run(self._perform_task)
        except Exception as error:  # noqa: BLE001 - the script's client gets an error
            self.stop(reason_to_stop(error))
        del self._run  # The run refers to a whole state, which must not be kept alive.

    def _perform_task(self) -> None:
        run = self._run
        task, keys = run.task, run.workspace
        conditions = (asked_of(keys.machine, condition) for condition in task.conditions)
        if task.lacks(run.sources):
            self.stop(Stop.SOURCE)
        elif all(holds(keys.machine, keys, condition) for condition in conditions):
            run.replies = [self._reply_to(step) for step in task.steps if not self.must_stop()]

    def _reply_to(self, step: ScriptStep) -> bytes:
        version = self._run.task.resp
        if isinstance(step, Apply):
            result = self._apply(self._dated(step.command))
            return self._rules.encoding_of(step.command, resp.Encoding(version)).result(result)
        source = self._run.sources.get(step.digest)
        if source is None:
            return NO_SCRIPT
        fault = self._sandbox.compile(step.digest, source)
        if fault is not None:
            return resp.error(fault)
        if not isinstance(step, ScriptCall):
            return resp.bulk(step.digest)
        self._is_read_only = step.is_read_only or NO_WRITES in flags_of(source)
        self._database = step.database
        self._is_restricted = bool(self._is_read_only or self._database or self._run.task.rights)
        keys, arguments = step.arguments[: step.key_count], step.arguments[step.key_count :]
        reply = self._sandbox.run(step.digest, keys, arguments, version)
        self._count(len(reply))
        return reply

    # -- the limits --------------------------------------------------------------------------------

    def stop(self, reason: Stop) -> None:
        """Record that the run must stop for *reason*, unless it has an earlier reason."""
        self._run.stop = self._run.stop or reason

    def must_stop(self) -> bool:
        """Tell whether the run has exceeded a limit, or its server has stopped it."""
        if (now := time.monotonic()) > self._check_at:
            self._check_at = now + CHECK_SECONDS
            # Sleep so that the server's thread can run. Calls between Lua and Python release and
            # retake the GIL so often that another thread may otherwise never get it.
            time.sleep(SWITCH_SECONDS)
            for_work = SECONDS_PER_WORK * self._run.workspace.spent
            added = COMMAND_SECONDS * self._commands + for_work
            if time.thread_time() - self._began > min(
                SECONDS_MAX + added, SECONDS_WITH_COMMANDS_MAX
            ):
                self.stop(Stop.TIME)
        return self._run.stop is not None

    def _count(self, characters: int) -> None:
        self._characters += characters
        if self._characters > DATA_BYTES_MAX:
            raise StoppedError(Stop.DATA)

    # -- the commands that a script calls ----------------------------------------------------------

    def perform(self, words: list[bytes]) -> tuple[Result, Shape]:
        """Run the command in *words*; return its result and the RESP types to encode it with."""
        self._commands += 1
        if self._commands > COMMANDS_MAX:
            raise StoppedError(Stop.COMMANDS)
        command = self._parse(words) if sum(map(len, words)) < self._short_bytes else None
        if command is None:
            name = name_of(words[0])
            form = self._rules.machine.forms.get(name)
            if name in TABLE or form is None:
                is_status = name == "PING" and len(words) == 1
                return self._result_without_state(name, words[1:]), STATUS if is_status else PLAIN
            if not form.fits(len(words) - 1):
                return WRONG_NUMBER, PLAIN
            if max(map(len, words[1:]), default=0) > self._rules.value_bytes_max:
                # Stop before the argument is converted to text, which may take many times as much
                # memory.
                raise StoppedError(Stop.COMMAND)
            try:
                command = self._dated(machine_command(words[0], words[1:], self._rules))
            except RefusedError as error:
                return _unless_refused(Failure(str(error))), PLAIN
        result = self._checked(command) if self._is_restricted else self._apply(command)
        # Do not look up the shape for an error or an integer, which need none. The lookup could
        # fail after an error, because the command's arguments may be invalid.
        return result, PLAIN if type(result) in _SHAPELESS else self._rules.shape_of(command)

    def _parse(self, words: list[bytes]) -> Command | None:
        """
        Convert *words* into a command by a fast path; return None if they need the slow one.

        The command may still be invalid, which shows when it runs.
        """
        rules, whole = self._rules, b"".join(words)
        name, declared = self._as_given.get(words[0], ("", None))
        is_plain = whole.isascii() and 0 not in whole and self._run.task.rights is None
        if declared is None or not is_plain or not declared.form.fits(len(words) - 1):
            found = plain_command(words, rules, ALL_RIGHTS, 0)
            is_dated = declared is not None and declared.syntax.is_dated_first
            return self._dated(found) if found and is_dated else found
        command = (name, *map(bytes.decode, words[1:]))
        if declared.syntax.is_dated_first:
            command = self._dated(command)
        return rules.machine.bounded(command, rules.value_bytes_max) if declared.builds else command

    def _checked(self, command: Command) -> Result:
        if self._is_read_only and not self._rules.machine.is_read(command):
            return READ_ONLY
        rights, machine = self._run.task.rights, self._rules.machine
        if self._database:
            command = in_database(machine, command, self._database)
        if rights is not None:
            command = rights.narrowed(command, machine)
            if refusal := rights.refusal(command, machine):
                return Failure(refusal)
        return self._apply(command)

    def _apply(self, command: Command) -> Result:
        run, machine = self._run, self._rules.machine
        keys, name = run.workspace, command[0]
        result = keys.apply(command)
        if keys.writes and keys.writes[-1] is command:
            self._count(sum(map(len, command)))
            if run.task.is_audited or name in CLEARING:
                run.logged += log_entries(name, touched_by(machine, command), untagged(command)[1])
            if keys.growth > MEMORY_BYTES_MAX:
                raise StoppedError(Stop.MEMORY)
        if type(result) is int:
            is_sent = name in PUBLISHING and result == 0 and is_message(machine, command)
            return _receivers(run.task, *command[:2]) if is_sent else result
        if type(result) is tuple and characters_of(result) > MEMORY_BYTES_MAX:
            raise StoppedError(Stop.MEMORY)
        return _unless_refused(result)

    def _dated(self, command: Command) -> Command:
        command = self._rules.machine.dated(command, self._wall_microseconds // 1000)
        return (
            command if knows_fingerprints(self._run.workspace.machine) else with_durations(command)
        )

    def _select(self, number: bytes) -> Result:
        """Run SELECT. As in Redis, it switches the script's database, but not the client's."""
        try:
            database = selected(number, self._rules, self._run.task.rights or ALL_RIGHTS)
        except RefusedError as error:
            return Failure(str(error))
        if database and not knows_databases(self._run.workspace.machine):
            return Failure(f"ERR {NO_DATABASES_YET}")
        self._database, self._is_restricted = database, True
        return True

    def _result_without_state(self, name: str, arguments: list[bytes]) -> Result:
        match name, arguments:
            case "PING", []:
                return "PONG"
            case "PING" | "ECHO", [message]:
                return ascii_of(message)
            case "SELECT", [number]:
                return self._select(number)
            case "TIME", []:
                # Time stands still while a script runs.
                return tuple(map(str, divmod(self._wall_microseconds, 10**6)))
            case "PING" | "ECHO" | "SELECT" | "TIME", _:
                return WRONG_NUMBER
            case _:
                return NOT_ALLOWED if name in TABLE else self._unknown(name)

    def _unknown(self, name: str) -> Failure:
        self._run.unknown_command = f"{UNKNOWN_IN_SCRIPT}: '{name}' {reason_for(name)}".rstrip()
        return Failure(self._run.unknown_command)


def _unless_refused(result: Result) -> Result:
    """
    Return *result*, or stop the script if *result* is a REFUSED error.

    A REFUSED error promises the client that nothing was changed. A script that caught the error
    could pass it on to the client, although the script's earlier writes had taken effect. Stopping
    the script keeps the promise, because it discards those writes.
    """
    if type(result) is Failure and result.text.startswith("REFUSED"):
        raise StoppedError(Stop.FAULT if result == INTERNAL_ERROR else Stop.COMMAND)
    return result


def _receivers(task: Task, verb: str, channel: str) -> int:
    """
    Return the reply to PUBLISH or SPUBLISH: the number of subscribers of *channel*.

    The server that received the script from the client has put its subscriber counts into *task*.
    """
    if verb == SPUBLISH:
        return task.shard_channels.get(channel, 0)
    name, count = spelled(channel), task.channels.get(channel, 0)
    for pattern, subscribers in zip(
        map(spelled, task.patterns), task.patterns.values(), strict=True
    ):
        work = work_to_compile(pattern) + work_to_match(pattern)[1] * len(name)
        count += subscribers if work <= PATTERN_WORK_MAX and matcher(pattern)(name) else 0
    return count
