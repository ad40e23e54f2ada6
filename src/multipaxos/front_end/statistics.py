"""
Counts the commands and the errors of all clients of a server or a proxy, for INFO and SLOWLOG.

A command that is submitted to the cluster is counted when its outcome arrives, and its time runs
from its submission. Any other command, such as PING, is counted when it is read, with a time of
zero.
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
from multipaxos.front_end.commands.actions import ConnectionState, Evaluate, Propose
from multipaxos.front_end.commands.script_tasks import ScriptCall
from multipaxos.front_end.commands.slow_log import SLOW_SECONDS, SlowLog, words_of
from multipaxos.front_end.log import Log
from multipaxos.front_end.refusals import REASON_CHARACTERS, Refusals
from multipaxos.front_end.requests.errors import not_done
from multipaxos.front_end.requests.ids import new_run_id
from multipaxos.front_end.requests.interface import must_divide
from multipaxos.loop.reactor import Scheduler
from multipaxos.machines.keyed import COMMANDS, HEAVY
from multipaxos.machines.pipelines import ALONE, LEFT_OUT, NAMES, PIPELINE, READS, commands_of
from multipaxos.machines.state_machine import Command, Failure

ERROR_CODES = 128
"""
The maximum number of different error codes that get a counter of their own. A limit is needed
because scripts can invent codes. As in Redis, the counters go to the codes that are seen first.
"""

_REJECTING = ("ERR wrong number", "ERR unknown", "NOAUTH", "NOPERM", "REFUSED")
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
    """What INFO commandstats says of one command."""

    calls: int = 0
    seconds: float = 0.0
    rejected: int = 0
    """How often the command was refused before it could run. This is not included in ``calls``."""
    failed: int = 0
    """How many of the calls have got an error."""


class Statistics:
    """The counts of one server or one proxy since its start."""

    def __init__(self, log: Log, clock: Scheduler) -> None:
        """Begin with all counts at zero. Refused commands are logged to *log*."""
        self.commands: defaultdict[str, CommandCounts] = defaultdict(CommandCounts)
        """The counts of each command by its name, such as ``GET`` or ``CLIENT|LIST``."""
        self.errors: Counter[str] = Counter()
        """The number of error replies, by their first word."""
        self.connections_opened = self.connections_refused = 0
        self.refusals = Refusals(log, clock)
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
            names = sorted(map(name_in, commands))
        for name, (*same,) in groupby(names):
            counts, calls = self.commands[name], len(same)
            counts.calls += calls
            counts.seconds += calls * seconds

    def add_request(
        self, caller: ConnectionState, request: Command, outcome: Outcome, seconds: float
    ) -> None:
        """Count the commands in *request* and their errors. Add a slow request to SLOWLOG."""
        commands = commands_of(request)
        if request[0] in (PIPELINE, READS) and len(commands) > 1 and must_divide(outcome):
            return  # Its commands are sent again in smaller groups, and counted then.
        result = outcome.result if isinstance(outcome, Chosen) else _failure_in(not_done(outcome))
        results = (
            result if request[0] in NAMES and type(result) is tuple else (result,) * len(commands)
        )
        if Failure in map(type, results):
            # Skip the commands that could not run as part of a batch. Our client library sends each
            # of them again by itself, and they are counted then.
            pairs = [*zip(commands, results, strict=False)]
            commands = tuple(one for one, own in pairs if one != LEFT_OUT and own != ALONE)
            for command, own in pairs:
                if type(own) is Failure and command != LEFT_OUT and own != ALONE:
                    self.add_error(caller, name_in(command), own.text)
        self.add_calls(commands, seconds)
        if seconds > SLOW_SECONDS and commands:
            suspect = next((one for one in commands if one[0] in HEAVY), commands[0])
            self.slow_log.add(caller, words_of(suspect), seconds)

    def add_scripts(
        self,
        caller: ConnectionState,
        actions: Sequence[Evaluate | Propose],
        replies: Sequence[resp.Reply],
        seconds: float,
    ) -> None:
        """
        Count *actions*, which have run together, and the errors among their *replies*.

        The actions are scripts and, in a transaction, possibly ordinary commands as well.
        """
        for action, reply in zip(actions, replies, strict=False):
            name = action.name if isinstance(action, Evaluate) else name_in(action.command)
            counts = self.commands[name]
            counts.calls += 1
            counts.seconds += seconds
            if reply.startswith(b"-"):
                self.add_error_reply(caller, name, reply)
        if seconds > SLOW_SECONDS and (
            script := next((one for one in actions if isinstance(one, Evaluate)), None)
        ):
            self.slow_log.add(caller, _words_of_script(script), seconds)

    def add_invalid(self, caller: ConnectionState, name: str, reply: resp.Reply) -> None:
        """Count a command that gets the error *reply* as soon as it is read."""
        error = _failure_in(reply).text
        if name and error.startswith(_REJECTING):
            self.commands[name].rejected += 1
            self._add_code(caller, name, error)
            return
        if name:
            self.commands[name].calls += 1
        self.add_error(caller, name, error)

    def add_error_reply(self, caller: ConnectionState, name: str, reply: resp.Reply) -> None:
        """
        Count the error in *reply*, which is encoded in RESP.

        *name* is the command's name, or empty if it is unknown. :meth:`add_error` does the
        counting.
        """
        self.add_error(caller, name, _failure_in(reply).text)

    def add_error(self, caller: ConnectionState, name: str, error: str) -> None:
        """Count a command's *error*. *name* is the command's name, or empty if it is unknown."""
        if name:
            self.commands[name].failed += 1
        self._add_code(caller, name, error)

    def _add_code(self, caller: ConnectionState, name: str, error: str) -> None:
        found = _CODE.match(error)
        is_counted = found and (found[0] in self.errors or len(self.errors) < ERROR_CODES)
        self.errors[found[0] if found and is_counted else "ERR"] += 1
        self.refusals.note(caller, name, error)


def name_in(command: Command) -> str:
    """
    Return the name under which a *command* of the state machine is counted.

    >>> name_in(("GET", "stream")), name_in(("XINFO", "stream", "s"))
    ('GET', 'XINFO|STREAM')
    """
    name = command[0]
    if name in _SUBCOMMANDS and (word := "".join(command[1:2]).upper()) in _SUBCOMMANDS[name]:
        return f"{name}|{word}"
    return name


def _failure_in(reply: resp.Reply) -> Failure:
    return Failure(reply[1 : 1 + REASON_CHARACTERS].decode(errors="replace").rstrip("\r\n"))


def _words_of_script(script: Evaluate) -> list[bytes]:
    step, source = script
    words = [*script.name.encode().split(b"|"), step.digest.encode() if source is None else source]
    return (
        [*words, b"%d" % step.key_count, *step.arguments] if isinstance(step, ScriptCall) else words
    )
