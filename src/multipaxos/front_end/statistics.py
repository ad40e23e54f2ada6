"""
Counts the commands and errors of all clients of a server or our Redis proxy, for INFO and SLOWLOG.

A command that is submitted to the cluster is counted when its outcome arrives, and its time runs
from its submission. Any other command, such as PING, is counted when it is read, with a time of
zero.

The commands that a script calls are not counted. A server counts a proxy's scripts as EVALSHA.
Of several commands that were decided together, SLOWLOG may show only one.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import groupby
from operator import itemgetter

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import ConnectionState, Propose, RunScript
from multipaxos.front_end.commands.script_protocol import ScriptCall
from multipaxos.front_end.commands.slow_log import SLOW_SECONDS, SlowLog, slow_log_arguments
from multipaxos.front_end.log import Log
from multipaxos.front_end.refusals import REASON_CHARACTERS, RefusalTracker
from multipaxos.front_end.requests.errors import failure_reply
from multipaxos.front_end.requests.ids import new_run_id
from multipaxos.front_end.requests.interface import must_split_pipeline
from multipaxos.loop.reactor import Scheduler
from multipaxos.machines.keyed_machine import COMMANDS, EXPENSIVE_COMMANDS
from multipaxos.machines.pipelines import (
    PIPELINE,
    PIPELINE_NAMES,
    PLACEHOLDER_COMMAND,
    READ_PIPELINE,
    RESEND_ALONE,
    commands_of,
)
from multipaxos.machines.state_machine import Command, Failure

ERROR_CODES_MAX = 128
"""
The maximum number of different error codes that get a counter of their own. A limit is needed
because scripts can invent codes. As in Redis, the counters go to the codes that are seen first.
"""

_REJECTION_PREFIXES = ("ERR wrong number", "ERR unknown", "NOAUTH", "NOPERM", "REFUSED")
"""
The prefixes of the errors that Redis gives before it runs a command. A command that gets one of
these errors is counted as rejected, not as failed.
"""
_CODE = re.compile("[A-Z_]{1,32}(?![^ :])")
_SUBCOMMANDS = {
    name: frozenset(re.findall(rf"(?:^{name}|\|) ([A-Z]+)\b", declared.usage))
    for name, declared in COMMANDS.items()
    if name in ("MEMORY", "OBJECT", "XGROUP", "XINFO")
}
"""
Maps commands such as XINFO to the names of their subcommands. As in Redis, each of these
subcommands is counted separately.
"""
_WITH_SUBCOMMANDS = frozenset(_SUBCOMMANDS)
_name_of = itemgetter(0)


@dataclass(slots=True)
class CommandCounts:
    """One command's counters for INFO commandstats."""

    calls: int = 0
    seconds: float = 0.0
    rejected: int = 0
    """How often the command was refused before it could run. This is not included in ``calls``."""
    failed: int = 0
    """How many of the calls have got an error."""


class Statistics:
    """The counts of one server or one proxy since its start."""

    def __init__(self, log: Log, clock: Scheduler) -> None:
        """Refused commands are logged to *log*."""
        self.commands: defaultdict[str, CommandCounts] = defaultdict(CommandCounts)
        """The counts of each command by its name, such as ``GET`` or ``CLIENT|LIST``."""
        self.errors: Counter[str] = Counter()
        """The number of error replies, by their first word."""
        self.connections_opened = self.connections_refused = 0
        self.refusals = RefusalTracker(log, clock)
        self.slow_log = SlowLog()
        self.started_at = clock.seconds()

    @cached_property
    def run_id(self) -> str:
        """A random name for this run of the process."""
        return new_run_id()

    @property
    def calls(self) -> int:
        """The number of calls of all commands."""
        return sum(counts.calls for counts in self.commands.values())

    def add_calls(self, commands: Sequence[Command], seconds: float) -> None:
        """Count *commands*, which were answered together. *seconds* is the time that each took."""
        names = sorted(map(_name_of, commands))
        if not _WITH_SUBCOMMANDS.isdisjoint(names):
            names = sorted(map(statistics_name, commands))
        for name, (*occurrences,) in groupby(names):
            counts = self.commands[name]
            calls = len(occurrences)
            counts.calls += calls
            counts.seconds += calls * seconds

    def add_request(
        self, client_state: ConnectionState, request: Command, outcome: Outcome, seconds: float
    ) -> None:
        """Count the commands in *request* and their errors. Add a slow request to SLOWLOG."""
        # A request is one command, or a pipeline or transaction that is packed into one command.
        commands = commands_of(request)
        if (
            request[0] in (PIPELINE, READ_PIPELINE)
            and len(commands) > 1
            and must_split_pipeline(outcome)
        ):
            return  # Its commands are sent again in smaller groups, and counted then.
        if isinstance(outcome, Chosen):
            result = outcome.result
        else:
            result = _parse_error_reply(failure_reply(outcome))
        if request[0] in PIPELINE_NAMES and type(result) is tuple:
            results = result
        else:
            results = (result,) * len(commands)
        if Failure in map(type, results):
            # Skip the commands that could not run as part of a batch. Our client library sends each
            # of them again by itself, and they are counted then.
            executed = []
            for command, command_result in zip(commands, results, strict=False):
                if command == PLACEHOLDER_COMMAND or command_result == RESEND_ALONE:
                    continue
                executed.append(command)
                if type(command_result) is Failure:
                    self.add_error(client_state, statistics_name(command), command_result.text)
            commands = tuple(executed)
        self.add_calls(commands, seconds)
        if seconds > SLOW_SECONDS and commands:
            expensive = (command for command in commands if command[0] in EXPENSIVE_COMMANDS)
            likely_slowest = next(expensive, commands[0])
            self.slow_log.add(client_state, slow_log_arguments(likely_slowest), seconds)

    def add_scripts(
        self,
        client_state: ConnectionState,
        actions: Sequence[RunScript | Propose],
        replies: Sequence[resp.Reply],
        seconds: float,
    ) -> None:
        """
        Count *actions*, which have run together, and the errors among their *replies*.

        The actions are scripts and, in a transaction, possibly ordinary commands as well.
        """
        for action, reply in zip(actions, replies, strict=False):
            name = action.name if isinstance(action, RunScript) else statistics_name(action.command)
            counts = self.commands[name]
            counts.calls += 1
            counts.seconds += seconds
            if reply.startswith(b"-"):
                self.add_error_reply(client_state, name, reply)
        if seconds > SLOW_SECONDS:
            scripts = (action for action in actions if isinstance(action, RunScript))
            if first_script := next(scripts, None):
                self.slow_log.add(client_state, _script_arguments(first_script), seconds)

    def add_invalid(self, client_state: ConnectionState, name: str, reply: resp.Reply) -> None:
        """Count a command that gets the error *reply* as soon as it is read."""
        error = _parse_error_reply(reply).text
        if name and error.startswith(_REJECTION_PREFIXES):
            self.commands[name].rejected += 1
            self._add_code(client_state, name, error)
            return
        if name:
            self.commands[name].calls += 1
        self.add_error(client_state, name, error)

    def add_error_reply(self, client_state: ConnectionState, name: str, reply: resp.Reply) -> None:
        """Count the RESP-encoded error *reply* to the command *name*, which is empty if unknown."""
        self.add_error(client_state, name, _parse_error_reply(reply).text)

    def add_error(self, client_state: ConnectionState, name: str, error: str) -> None:
        """Count a command's *error*. *name* is the command's name, or empty if it is unknown."""
        if name:
            self.commands[name].failed += 1
        self._add_code(client_state, name, error)

    def _add_code(self, client_state: ConnectionState, name: str, error: str) -> None:
        match = _CODE.match(error)
        code = match[0] if match else "ERR"
        if code not in self.errors and len(self.errors) >= ERROR_CODES_MAX:
            code = "ERR"
        self.errors[code] += 1
        self.refusals.record_error(client_state, name, error)


def statistics_name(command: Command) -> str:
    """
    Return the name under which a *command* of the state machine is counted.

    >>> statistics_name(("GET", "stream")), statistics_name(("XINFO", "stream", "s"))
    ('GET', 'XINFO|STREAM')
    """
    name = command[0]
    if name in _SUBCOMMANDS:
        subcommand = "".join(command[1:2]).upper()
        if subcommand in _SUBCOMMANDS[name]:
            return f"{name}|{subcommand}"
    return name


def _parse_error_reply(reply: resp.Reply) -> Failure:
    return Failure(reply[1 : 1 + REASON_CHARACTERS].decode(errors="replace").rstrip("\r\n"))


def _script_arguments(script: RunScript) -> list[bytes]:
    step, source = script
    digest_or_source = step.digest.encode() if source is None else source
    arguments = [*script.name.encode().split(b"|"), digest_or_source]
    if isinstance(step, ScriptCall):
        arguments += [b"%d" % step.key_count, *step.arguments]
    return arguments
