"""
Predicts the replies and writes that a single Redis would produce for a client's call.

A *call* is one command or one transaction. The *history* is the series of states that a single copy
of the data goes through when it replays the replicated log, and a *place* is one of those states.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from multipaxos.configuration.users import Users
from multipaxos.front_end.commands.actions import CommandRules, RefusedError
from multipaxos.front_end.commands.own_commands import machine_command
from multipaxos.front_end.commands.resp import Encoding
from multipaxos.front_end.rights import Rights
from multipaxos.instruments.simulation.redis.judge.history import Place, needs_caller
from multipaxos.instruments.simulation.redis.record import RecordedCall, Route
from multipaxos.instruments.simulation.redis.replies import Typed, parsed
from multipaxos.instruments.simulation.workloads.redis import scripts
from multipaxos.instruments.simulation.workloads.redis.declared import Words
from multipaxos.machines.commands.stream_reports import tells_idle_times
from multipaxos.machines.commands.waits import Wait, wait_of
from multipaxos.machines.keyed import COMMANDS, KeyedMachine
from multipaxos.machines.keyspace.entries import SECOND
from multipaxos.machines.pipelines import knows_effects
from multipaxos.machines.state_machine import Command, Failure, Result

OK, QUEUED = Typed(b"+", b"OK"), Typed(b"+", b"QUEUED")
PUBLISHING = ("PUBLISH", "SPUBLISH")
"""The commands that reply with a number of subscribers. This module cannot predict that number."""
BY_PAGES = ("MEMORY", "FINGERPRINT", "HSCAN", "SSCAN", "ZSCAN", "XINFO")
"""
The commands whose replies depend on the size of the pages (tree nodes) that store collections.
"""
LONG_WAIT_SECONDS = 2.0
"""A blocking command with at least this timeout may still be waiting when the simulation ends."""
LUA_NUMBERS = range(-(2**53), 2**53)
"""The integers that Lua represents exactly."""
_DISCARDING = ("ERR unknown", "ERR wrong number")
"""The prefixes of the errors for which Redis discards a whole transaction."""


class Prediction(NamedTuple):
    """The replies and the writes that the copy predicts for a call."""

    replies: list[Any]
    """
    The expected replies, which may contain patterns.

    A range stands for any integer in it, a type for any of its instances, and an error for any
    error that begins with the same text.
    """
    writes: list[Command]
    """The writes that the history must have for this call."""


class SingleCopy:
    """Runs the calls of clients at any place of the history."""

    def __init__(
        self,
        rules: CommandRules,
        wall_clocks: Sequence[int],
        users: Users,
        *,
        has_usual_pages: bool,
    ) -> None:
        """
        Use the same *rules* and *users* as the servers.

        *wall_clocks* are the Unix times, in milliseconds, that a server's clock may show.
        *has_usual_pages* says whether the servers store collections in tree nodes of the default
        size.
        """
        self.rules, self._wall_clocks = rules, wall_clocks
        self.unknowable = PUBLISHING if has_usual_pages else PUBLISHING + BY_PAGES
        """The commands for which the copy can predict only the type of the reply."""
        self.rights = {name: Rights.of(name, user) for name, user in users.items()}
        self._parsed: dict[tuple[Words, int], Command | Failure] = {}

    def outcomes(
        self, call: RecordedCall, place: Place, words: Words | None = None
    ) -> Iterator[Prediction]:
        """
        Yield the possible outcomes of *call* at *place*.

        If the call depends on the current Unix time, there is one outcome for each time that a
        server's clock may show. Otherwise there is only one outcome.

        If *words* is given, that command is run instead of the call's own command.
        """
        for wall_clock in self._wall_clocks:
            run = _Execution(self, call, place, wall_clock)
            replies = run.replies_to(call.requests if words is None else (words,))
            yield Prediction(replies, run.writes)
            if not run.has_used_wall_clock:
                return

    def parse(self, words: Words, database: int) -> Command | Failure:
        """Parse *words* into a command. If they are invalid, return a Failure that says why."""
        if (words, database) not in self._parsed:
            found: Command | Failure
            try:
                found = machine_command(words[0], words[1:], self.rules, database)
            except RefusedError as error:
                found = Failure(str(error))
            self._parsed[words, database] = found
        return self._parsed[words, database]

    def wait_of(self, call: RecordedCall) -> Wait | None:
        """Return what *call* waits for; None unless it is a single, valid command that blocks."""
        words = call.requests[0]
        if words[0].decode() not in self.rules.blocking:
            return None
        command = self.parse(words, call.connection.route.database)
        return None if isinstance(command, Failure) else wait_of(command)

    def may_outlast_run(self, call: RecordedCall) -> bool:
        """Tell whether *call* is a blocking command with a long timeout or with none."""
        wait = self.wait_of(call)
        return wait is not None and not 0 < wait.seconds < LONG_WAIT_SECONDS


@dataclass
class _Execution:
    """One execution of a call on the copy."""

    copy: SingleCopy
    call: RecordedCall
    place: Place
    """The current state, which advances with each write."""
    wall_clock: int
    """The Unix time in milliseconds."""
    writes: list[Command] = field(default_factory=list)
    has_used_wall_clock: bool = False
    """Whether any command so far has depended on :attr:`wall_clock`."""

    @property
    def _route(self) -> Route:
        return self.call.connection.route

    def replies_to(self, requests: Sequence[Words]) -> list[Any]:
        """Run one command, or a transaction."""
        if len(requests) == 1:
            reply = self._reply_to(requests[0])
            is_nil = reply is None and self.copy.wait_of(self.call)
            return [Typed(b"*", None) if is_nil else reply]
        faults = [self._queueing_error(words) for words in requests[1:-1]]
        if any(faults):
            return [OK, *(fault or QUEUED for fault in faults), Exception("EXECABORT")]
        return [OK, *[QUEUED] * len(faults), [*map(self._reply_to, requests[1:-1])]]

    def _queueing_error(self, words: Words) -> Exception | None:
        """Return the error with which a transaction refuses to queue *words*, if any."""
        if words[0] == b"ECHO":
            return None
        if words[0].startswith(b"EVAL"):
            return self._refusal_of_keys(scripts.keys_of(words))
        command = self.copy.parse(words, self._route.database)
        if isinstance(command, Failure):
            return Exception(command.text) if command.text.startswith(_DISCARDING) else None
        return self._refusal_of(command)

    def _refusal_of(self, command: Command) -> Exception | None:
        """Return the error for *command* if the client's user lacks the right to it."""
        rights = self.copy.rights.get(self._route.user)
        return (
            Exception("NOPERM")
            if rights and rights.refusal(command, self.copy.rules.machine)
            else None
        )

    def _refusal_of_keys(self, keys: Words) -> Exception | None:
        """Return a NOPERM error if the client's user may not read *keys*, and otherwise None."""
        command = self.copy.parse((b"EXISTS", *keys), self._route.database)
        return None if isinstance(command, Failure) else self._refusal_of(command)

    def _reply_to(self, words: Words) -> Any:  # noqa: PLR0911 - a case for each kind
        match words:
            case (b"SELECT" | b"AUTH", *_):
                return OK
            case (b"WATCH", *_):
                return self._refusal_of_keys(words[1:]) or OK
            case (b"ECHO", message):
                return message
            case (b"SCRIPT", b"LOAD", source):
                return scripts.BY_FIRST_ARGUMENT[source].digest
            case (b"MULTIPAXOS", b"PROPOSE", _client, _sequence, _since, *command):
                return self._command(tuple(command), resp=2, is_bare=True)
            case _ if words[0].startswith(b"EVAL"):
                return self._refusal_of_keys(scripts.keys_of(words)) or self._script(words)
            case _:
                return self._command(words, self._route.resp)

    def _script(self, call: Words) -> Any:
        """
        Run the Redis commands in the arguments of the EVAL *call*, and return their replies.

        This imitates in Python the Lua script in ``workloads.redis.scripts``.
        """
        replies, names, last, is_string = [], [], b"", False
        for given in scripts.commands_in(call):
            is_conditional = given[0] == scripts.IF_STRING
            if is_conditional and not is_string:
                continue
            words = tuple(last if one == scripts.LAST_STRING else one for one in given)
            is_write = not COMMANDS[words[is_conditional].decode()].reads
            if is_write and call[0].endswith(b"_RO"):
                reply: Any = Exception("ERR Write commands are not allowed")
            else:
                reply = self._command(words[is_conditional:], resp=2)
            names.append(words[is_conditional].decode())
            if isinstance(reply, Exception) and scripts.BY_FIRST_ARGUMENT[call[1]].raises:
                return Exception(f"ERR in {' '.join(names)}.")
            is_string = isinstance(reply, bytes)
            last = reply if is_string else last
            replies.append(self._through_lua(reply))
        return replies

    def _through_lua(self, reply: Any) -> Any:
        """Return what a client gets if a Lua script returns the *reply* of a Redis command."""
        if isinstance(reply, list):
            return [*map(self._through_lua, reply)]
        if reply is None or reply == Typed(b"*", None):
            return None if self._route.resp == 2 else Typed(b"_", b"")  # noqa: PLR2004 - RESP2
        is_rounded = isinstance(reply, int) and reply not in LUA_NUMBERS
        return range(-(2**63), 2**63) if is_rounded else reply

    def _command(self, words: Words, resp: int, *, is_bare: bool = False) -> Any:
        """
        Run one command, and return the expected reply in RESP version *resp*.

        If *is_bare*, the reply lacks the types that are special to the command, such as maps.
        """
        rules, undated = self.copy.rules, self.copy.parse(words, self._route.database)
        if isinstance(undated, Failure):
            return parsed(Encoding(resp).result(undated))
        command = rules.machine.dated(undated, self.wall_clock)
        self.has_used_wall_clock |= command != rules.machine.dated(undated, 1)
        if refusal := self._refusal_of(command):
            return refusal
        before = self.place
        if command[0] not in before.machine.forms:
            # The version that the cluster runs lacks this command. The wording of the error varies,
            # so expect any error that begins with "ERR".
            return Exception("ERR ")
        self.place, result, _ = before.after(command)
        if not rules.machine.is_read(command) and needs_caller(command, result):
            self.writes.append(command)

        def reply_of(result: Result) -> Any:
            encoding = Encoding(resp) if is_bare else rules.encoding_of(command, Encoding(resp))
            return parsed(encoding.result(result))

        reply = reply_of(result)
        if command[0] in self.copy.unknowable and not isinstance(result, Failure | None):
            return type(reply)
        if not COMMANDS[command[0]].tells_time:
            return reply
        for time in self._other_times(before.machine, command):
            other = Place(before.machine.at(time), before.state).after(command)[1]
            reply = _spanning(reply, reply_of(other))
        return reply

    def _other_times(self, machine: KeyedMachine, read: Command) -> list[int]:
        """
        Return the times at which the command *read* may have run, other than ``machine.time``.

        The reply to a command such as TTL depends on the time. The caller computes the reply for
        each possible time, and accepts any value from the lowest result to the highest.
        """
        called, returned = self.call.called, self.call.returned or self.call.called
        # The command cannot have seen a time later than the arrival of its reply, because the
        # cluster's time (by which keys expire) is never ahead of the simulation's time.
        latest = max(machine.time, round(returned.seconds * SECOND))
        if not any(words[0].startswith(b"EVAL") for words in self.call.requests):
            # A read of a stream's idle times goes through the log, and sees exactly the time
            # recorded there. The leader answers other reads using its own clock, which may be ahead
            # of that time. So for those reads, allow times up to ``latest``.
            return [] if tells_idle_times(read) else [latest]
        if knows_effects(machine):
            # A script sees exactly the time of its log entry.
            return []
        # Under earlier versions of the state machine, a server runs a script before the script's
        # log entry is committed. So the script may have seen any time during the call.
        return [max(0, machine.time - round((returned.seconds - called.seconds) * SECOND)), latest]


def fits(reply: Any, expected: Any) -> bool:
    """Tell whether *reply* matches *expected*, which may hold ranges, types and error prefixes."""
    match reply, expected:
        case int(), range():
            return reply in expected
        case _, type():
            return isinstance(reply, expected)
        case Exception(), Exception():
            return str(reply).startswith(str(expected))
        case list(), list():
            return len(reply) == len(expected) and all(map(fits, reply, expected))
        case Typed(), Typed():
            return reply.sign == expected.sign and fits(reply.content, expected.content)
        case _:
            return type(reply) is type(expected) and bool(reply == expected)


def _spanning(reply: Any, other: Any) -> Any:
    """
    Widen the expected *reply* so that it also covers the integers in the *other* reply.

    Each non-negative integer in *reply* becomes a range. The range extends to the integer at the
    same position in *other*, but not below 0.
    """
    match reply, other:
        case int(), int() if reply >= 0:
            return _spanning(range(reply, reply + 1), other)
        case range(), int():
            return range(min(reply.start, max(0, other)), max(reply.stop, other + 1))
        case list(), list() if len(reply) == len(other):
            return [*map(_spanning, reply, other)]
        case Typed(), Typed():
            return Typed(reply.sign, _spanning(reply.content, other.content))
        case _:
            return reply
