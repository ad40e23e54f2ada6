"""
Predicts the replies and writes that a single Redis would produce for a client's call.

The call runs at a point of the history. The simulator's linearizability check compares the
predictions with the replies that clients received.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from multipaxos.configuration.users import Users
from multipaxos.front_end.commands.actions import CommandConfig, InvalidCommandError
from multipaxos.front_end.commands.multipaxos_commands import parse_data_command
from multipaxos.front_end.commands.resp import Encoding
from multipaxos.front_end.rights import Rights
from multipaxos.instruments.simulation.redis.checker.history import (
    HistoryPoint,
    requires_client_call,
)
from multipaxos.instruments.simulation.redis.record import RecordedCall, Route
from multipaxos.instruments.simulation.redis.replies import TypedReply, parse_reply
from multipaxos.instruments.simulation.workloads.redis import scripts
from multipaxos.instruments.simulation.workloads.redis.command_generator import RawCommand
from multipaxos.machines.commands.stream_info import reports_stream_idle_times
from multipaxos.machines.commands.waits import BlockingWait, parse_wait
from multipaxos.machines.keyed_machine import COMMANDS, KeyedMachine
from multipaxos.machines.keyspace.entries import SECOND
from multipaxos.machines.state_machine import Command, Failure, Result

OK = TypedReply(b"+", b"OK")
QUEUED = TypedReply(b"+", b"QUEUED")
PUBLISH_COMMANDS = ("PUBLISH", "SPUBLISH")
"""The commands that reply with a number of subscribers. This module cannot predict that number."""
PAGE_SIZE_DEPENDENT_COMMANDS = ("MEMORY", "FINGERPRINT", "HSCAN", "SSCAN", "ZSCAN", "XINFO")
"""
The commands whose replies depend on the size of the pages that store collections. FINGERPRINT is
our own command, which returns a hash of a key's value and expiry.
"""
LONG_WAIT_SECONDS = 2.0
"""A blocking command with at least this timeout may still be waiting when the simulation ends."""
EXACT_LUA_INTEGERS = range(-(2**53), 2**53)
"""The integers that Lua represents exactly."""
_EXECABORT_ERRORS = ("ERR unknown", "ERR wrong number")
"""The prefixes of the errors for which Redis discards a whole transaction."""


class Prediction(NamedTuple):
    """The replies and the writes that the model predicts for a call."""

    replies: list[Any]
    """
    The expected replies, which may contain patterns.

    A range stands for any integer in it, a type for any of its instances, and an error for any
    error that begins with the same text.
    """
    writes: list[Command]
    """The writes that the history must have for this call."""


class ReferenceModel:
    """Runs the calls of clients at any point of the history."""

    def __init__(
        self,
        command_config: CommandConfig,
        wall_clocks: Sequence[int],
        users: Users,
        *,
        has_default_page_size: bool,
        highest_reading: Callable[[float], float],
    ) -> None:
        """
        Use the same command configuration and *users* as the servers.

        *wall_clocks* are the Unix times, in milliseconds, that a server's clock may show.
        *has_default_page_size* is true if the servers store collections in tree nodes of the
        default size. *highest_reading* bounds the servers' clocks at an instant.
        """
        self.highest_reading = highest_reading
        self.command_config = command_config
        self._wall_clocks = wall_clocks
        self.unpredictable_commands: tuple[str, ...] = PUBLISH_COMMANDS
        """The commands for which the model can predict only the type of the reply."""
        if not has_default_page_size:
            self.unpredictable_commands += PAGE_SIZE_DEPENDENT_COMMANDS
        self.permissions = {name: Rights.from_user(name, user) for name, user in users.items()}
        self._parsed: dict[tuple[RawCommand, int], Command | Failure] = {}

    def predict(
        self, call: RecordedCall, point: HistoryPoint, arguments: RawCommand | None = None
    ) -> Iterator[Prediction]:
        """
        Yield the possible outcomes of *call* at *point*.

        If the call depends on the current Unix time, there is one outcome for each time that a
        server's clock may show. Otherwise there is only one outcome.

        If *arguments* is given, that command is run instead of the call's own command.
        """
        requests = call.requests if arguments is None else (arguments,)
        for wall_clock in self._wall_clocks:
            execution = _Execution(self, call, point, wall_clock)
            replies = execution.replies_to(requests)
            yield Prediction(replies, execution.writes)
            if not execution.has_used_wall_clock:
                return

    def parse(self, arguments: RawCommand, database: int) -> Command | Failure:
        """Parse *arguments* into a command. If they are invalid, return a Failure that says why."""
        if (arguments, database) not in self._parsed:
            command: Command | Failure
            try:
                command = parse_data_command(
                    arguments[0], arguments[1:], self.command_config, database
                )
            except InvalidCommandError as error:
                command = Failure(str(error))
            self._parsed[arguments, database] = command
        return self._parsed[arguments, database]

    def blocking_wait(self, call: RecordedCall) -> BlockingWait | None:
        """Return what *call* waits for; None unless it is a single, valid command that blocks."""
        arguments = call.requests[0]
        if arguments[0].decode() not in self.command_config.blocking_commands:
            return None
        command = self.parse(arguments, call.connection.route.database)
        return None if isinstance(command, Failure) else parse_wait(command)

    def may_outlast_run(self, call: RecordedCall) -> bool:
        """Return whether *call* is a blocking command with a long timeout or with none."""
        wait = self.blocking_wait(call)
        return wait is not None and not 0 < wait.timeout_seconds < LONG_WAIT_SECONDS


@dataclass
class _Execution:
    """One execution of a call on the model."""

    model: ReferenceModel
    call: RecordedCall
    point: HistoryPoint
    """The current state, which advances with each write."""
    wall_clock: int
    """The Unix time in milliseconds."""
    writes: list[Command] = field(default_factory=list)
    has_used_wall_clock: bool = False
    """Whether any command so far has depended on :attr:`wall_clock`."""

    @property
    def _route(self) -> Route:
        return self.call.connection.route

    def replies_to(self, requests: Sequence[RawCommand]) -> list[Any]:
        """Run one command, or a transaction."""
        if len(requests) == 1:
            reply = self._reply_to(requests[0])
            if reply is None and self.model.blocking_wait(self.call):
                return [TypedReply(b"*", None)]
            return [reply]
        queued = requests[1:-1]  # The commands between MULTI and EXEC.
        errors = [self._queueing_error(arguments) for arguments in queued]
        if any(errors):
            return [OK, *(error or QUEUED for error in errors), Exception("EXECABORT")]
        exec_reply = [*map(self._reply_to, queued)]
        return [OK, *[QUEUED] * len(queued), exec_reply]

    def _queueing_error(self, arguments: RawCommand) -> Exception | None:
        """Return the error with which a transaction refuses to queue *arguments*, if any."""
        if arguments[0] == b"ECHO":
            return None
        if arguments[0].startswith(b"EVAL"):
            return self._key_permission_error(scripts.declared_keys(arguments))
        command = self.model.parse(arguments, self._route.database)
        if isinstance(command, Failure):
            return Exception(command.text) if command.text.startswith(_EXECABORT_ERRORS) else None
        return self._permission_error(command)

    def _permission_error(self, command: Command) -> Exception | None:
        """Return a NOPERM error if the client's user may not run *command*, and otherwise None."""
        permissions = self.model.permissions.get(self._route.user)
        if permissions and permissions.refusal(command, self.model.command_config.machine):
            return Exception("NOPERM")
        return None

    def _key_permission_error(self, keys: RawCommand) -> Exception | None:
        """Return a NOPERM error if the client's user may not read *keys*, and otherwise None."""
        command = self.model.parse((b"EXISTS", *keys), self._route.database)
        return None if isinstance(command, Failure) else self._permission_error(command)

    def _reply_to(self, arguments: RawCommand) -> Any:  # noqa: PLR0911 - a case for each kind
        match arguments:
            case (b"SELECT" | b"AUTH", *_):
                return OK
            case (b"WATCH", *_):
                return self._key_permission_error(arguments[1:]) or OK
            case (b"ECHO", message):
                return message
            case (b"SCRIPT", b"LOAD", source):
                return scripts.SCRIPTS_BY_SOURCE_OR_DIGEST[source].digest
            case (b"MULTIPAXOS", b"PROPOSE", _client, _sequence, _since, *command):
                # Our own client wraps each command in this way, so that retries are deduplicated.
                return self._run_command(tuple(command), resp=2, generic_types=True)
            case _ if arguments[0].startswith(b"EVAL"):
                keys = scripts.declared_keys(arguments)
                return self._key_permission_error(keys) or self._run_script(arguments)
            case _:
                return self._run_command(arguments, self._route.resp)

    def _run_script(self, call: RawCommand) -> Any:
        """
        Run the Redis commands in the arguments of the EVAL *call*, and return their replies.

        This imitates in Python the Lua script in ``workloads.redis.scripts``. A command that begins
        with IF_STRING runs only if the previous reply was a string. The argument LAST_STRING stands
        for the latest such reply.
        """
        replies = []
        names = []
        last_string = b""
        is_string = False
        for script_command in scripts.embedded_commands(call):
            is_conditional = script_command[0] == scripts.IF_STRING
            if is_conditional and not is_string:
                continue
            arguments = tuple(
                last_string if argument == scripts.LAST_STRING else argument
                for argument in script_command
            )
            if is_conditional:
                arguments = arguments[1:]
            name = arguments[0].decode()
            is_write = not COMMANDS[name].is_read
            if is_write and call[0].endswith(b"_RO"):
                reply: Any = Exception("ERR Write commands are not allowed")
            else:
                reply = self._run_command(arguments, resp=2)
            names.append(name)
            if isinstance(reply, Exception) and scripts.SCRIPTS_BY_SOURCE_OR_DIGEST[call[1]].raises:
                return Exception(f"ERR in {' '.join(names)}.")
            is_string = isinstance(reply, bytes)
            if is_string:
                last_string = reply
            replies.append(self._convert_like_lua(reply))
        return replies

    def _convert_like_lua(self, reply: Any) -> Any:
        """Return what a client gets if a Lua script returns the *reply* of a Redis command."""
        if isinstance(reply, list):
            return [*map(self._convert_like_lua, reply)]
        if reply is None or reply == TypedReply(b"*", None):
            return None if self._route.resp == 2 else TypedReply(b"_", b"")  # noqa: PLR2004 - RESP2
        is_rounded = isinstance(reply, int) and reply not in EXACT_LUA_INTEGERS
        return range(-(2**63), 2**63) if is_rounded else reply

    def _run_command(self, arguments: RawCommand, resp: int, *, generic_types: bool = False) -> Any:
        """
        Run one command, and return the expected reply in RESP version *resp*.

        If *generic_types*, the reply lacks the types that are special to the command, such as maps.
        """
        config = self.model.command_config
        without_time = self.model.parse(arguments, self._route.database)
        if isinstance(without_time, Failure):
            return parse_reply(Encoding(resp).result(without_time))
        # ``dated`` adds the current Unix time to a command that needs it.
        command = config.machine.dated(without_time, self.wall_clock)
        self.has_used_wall_clock |= command != config.machine.dated(without_time, 1)
        if refusal := self._permission_error(command):
            return refusal
        before = self.point
        supported_commands = before.machine.forms
        if command[0] not in supported_commands:
            # The version that the cluster runs lacks this command. The wording of the error varies,
            # so expect any error that begins with "ERR".
            return Exception("ERR ")
        self.point, result, _ = before.execute(command)
        # Failed writes, and blocking pops that found nothing, need not appear in the history.
        if not config.machine.is_read(command) and requires_client_call(command, result):
            self.writes.append(command)

        def to_reply(result: Result) -> Any:
            plain = Encoding(resp)
            encoding = plain if generic_types else config.reply_encoding(command, plain)
            return parse_reply(encoding.result(result))

        reply = to_reply(result)
        is_unpredictable = command[0] in self.model.unpredictable_commands
        if is_unpredictable and not isinstance(result, Failure | None):
            return type(reply)
        if not COMMANDS[command[0]].depends_on_time:
            return reply
        for time in self._other_times(before.machine, command):
            other = HistoryPoint(before.machine.at(time), before.state).execute(command)[1]
            reply = _widen_to_include(reply, to_reply(other))
        return reply

    def _other_times(self, machine: KeyedMachine, read: Command) -> list[int]:
        """
        Return the times at which the command *read* may have run, other than ``machine.time``.

        The reply to a command such as TTL depends on the time. The caller computes the reply for
        each possible time, and accepts any value from the lowest result to the highest.
        """
        called = self.call.called
        returned = self.call.returned or called
        # The command cannot have seen a time later than the arrival of its reply, because the
        # cluster's time (by which keys expire) is never ahead of the fastest clock.
        latest = max(machine.time, round(self.model.highest_reading(returned.seconds) * SECOND))
        if not any(arguments[0].startswith(b"EVAL") for arguments in self.call.requests):
            # A read of a stream's idle times goes through the log, and sees exactly the time
            # recorded there. The master answers other reads using its own clock, which may be ahead
            # of that time. So for those reads, allow times up to ``latest``.
            return [] if reports_stream_idle_times(read) else [latest]
        return []  # A script sees exactly the time of its log entry.


def reply_matches(reply: Any, expected: Any) -> bool:
    """Return whether *reply* matches *expected*, which may be a pattern (see Prediction)."""
    match reply, expected:
        case int(), range():
            return reply in expected
        case _, type():
            return isinstance(reply, expected)
        case Exception(), Exception():
            return str(reply).startswith(str(expected))
        case list(), list():
            return len(reply) == len(expected) and all(map(reply_matches, reply, expected))
        case TypedReply(), TypedReply():
            has_same_type = reply.type_byte == expected.type_byte
            return has_same_type and reply_matches(reply.content, expected.content)
        case _:
            return type(reply) is type(expected) and bool(reply == expected)


def _widen_to_include(reply: Any, other: Any) -> Any:
    """
    Widen the expected *reply* so that it also covers the integers in the *other* reply.

    Each non-negative integer in *reply* becomes a range. The range extends to the integer at the
    same position in *other*, but not below 0.
    """
    match reply, other:
        case int(), int() if reply >= 0:
            return _widen_to_include(range(reply, reply + 1), other)
        case range(), int():
            return range(min(reply.start, max(0, other)), max(reply.stop, other + 1))
        case list(), list() if len(reply) == len(other):
            return [*map(_widen_to_include, reply, other)]
        case TypedReply(), TypedReply():
            return TypedReply(reply.type_byte, _widen_to_include(reply.content, other.content))
        case _:
            return reply
