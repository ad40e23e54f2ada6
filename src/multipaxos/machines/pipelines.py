"""
Pipelines: commands that arrive together, and go through the chain as one update.

A client that sends many commands without waiting for the answers sends a pipeline (the word is
Redis'). What each of them costs beside its own work, a place in the queue, a name, a session, is
then paid once for all.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain, takewhile
from operator import itemgetter

from typing_extensions import override

from multipaxos.machines.state_machine import (
    Change,
    Command,
    Failure,
    Result,
    State,
    StateMachine,
)

PIPELINE = "PIPELINE"
READS = "READS"
"""A pipeline of reads only."""
TRANSACTION = "TRANSACTION"
"""A pipeline that is done only if some keys hold what they held."""
WATCHED = "WATCHED"
"""Begins what stands in it for each of these: a key, and its text if there was one."""
NAMES = frozenset({PIPELINE, READS, TRANSACTION})
"""No built-in state machine has commands of these names."""

PIPELINE_COMMANDS_MAX = 128
"""So many commands at most go through the chain as one ..."""
PIPELINE_CHARACTERS_MAX = 16 * 1024
"""... and, beyond the first, about so many characters."""

TOGETHER = "TOGETHER"
"""The word by which a client says that it asks for the commands of many callers."""
LEFT_OUT = ("ALONE",)
"""Stands in a pipeline for a command that makes no sense: no state machine knows it either ..."""
ALONE = Failure("ERR unknown command 'ALONE'")
"""... and this is its result. Who asked for the command learns more by asking for it alone."""

MALFORMED = "ERR what stands in the pipeline cannot be told apart"
NO_READS = Failure("ERR a pipeline of reads holds something else")


def pack(commands: Sequence[Command], *, reads: bool) -> Command:
    """
    Return *commands* as one: each with the number of its words before it.

    *reads* says that all of them are reads.

    >>> pack([("SET", "a", "1"), ("GET", "a")], reads=False)
    ('PIPELINE', '3', 'SET', 'a', '1', '2', 'GET', 'a')
    """
    words = [READS if reads else PIPELINE]
    for command in commands:
        words.append(str(len(command)))
        words += command
    return tuple(words)


def pack_transaction(watched: Mapping[str, str | None], commands: Sequence[Command]) -> Command:
    """
    Return *commands* as one that is done only if each key still holds the text that was *watched*.

    >>> pack_transaction({"a": "1", "b": None}, [("INCR", "a")])
    ('TRANSACTION', '3', 'WATCHED', 'a', '1', '2', 'WATCHED', 'b', '2', 'INCR', 'a')
    """
    held = (
        (WATCHED, key) if text is None else (WATCHED, key, text) for key, text in watched.items()
    )
    return (TRANSACTION, *pack((*held, *commands), reads=False)[1:])


def unpack(pipeline: Command) -> tuple[Command, ...]:
    """
    Return the commands that :func:`pack` made *pipeline* of; ValueError if it made no such.

    >>> unpack(("READS", "2", "GET", "a", "1", "DBSIZE"))
    (('GET', 'a'), ('DBSIZE',))
    """
    known = _newest.get(id(pipeline))
    if known is not None:
        return known[1]
    commands = []
    place, end = 1, len(pipeline)
    while place < end:
        begin = place + 1
        place = begin + int(pipeline[place])
        if not begin < place <= end:
            raise ValueError(MALFORMED)
        commands.append(pipeline[begin:place])
    unpacked = tuple(commands)
    if len(_newest) >= _KEPT:
        _newest.clear()
    _newest[id(pipeline)] = (pipeline, unpacked)
    return unpacked


_KEPT = 16
_newest: dict[int, tuple[Command, tuple[Command, ...]]] = {}
"""The newest unpacked pipelines, by identity: several callers unpack those of one link."""


def commands_of(command: Command) -> tuple[Command, ...]:
    """Return what *command*, a pipeline or not, asks for; a malformed pipeline is itself one."""
    if command[0] not in NAMES:
        return (command,)
    try:
        commands = unpack(command)
    except ValueError:
        return (command,)
    return commands if command[0] != TRANSACTION else commands[len(_watched_by(command)) :]


def _watched_by(transaction: Command) -> tuple[Command, ...]:
    """Return what stands in a *transaction* for the keys that are watched."""
    return tuple(takewhile(lambda command: command[0] == WATCHED, unpack(transaction)))


def inner(machine: StateMachine) -> StateMachine:
    """Return the machine whose commands *machine* pipelines, or itself if it pipelines none."""
    return machine.machine if isinstance(machine, Pipelining) else machine


class Pipelining(StateMachine):
    """
    Does what *machine* does, and pipelines of that.

    The result of a pipeline is the tuple of its commands' results. One that fails keeps no other
    from being done, as if each had come alone; but nobody else's command comes between them. That
    of a transaction is None where a key had changed. Only built-in machines know these.
    """

    def __init__(self, machine: StateMachine) -> None:
        """Execute pipelines of the commands of *machine*."""
        self.machine = machine
        self.kind = machine.kind  # type: ignore[misc]
        self.forms = machine.forms  # type: ignore[misc]
        self.is_keyed = machine.is_keyed  # type: ignore[misc]
        self.version = machine.version  # type: ignore[misc]
        self.is_built_in = machine.is_built_in  # type: ignore[misc]
        self._names = NAMES if knows_transactions(machine) else NAMES - {TRANSACTION}
        self.keeps_time = machine.keeps_time  # type: ignore[misc]

    @override
    def initial(self) -> State:
        """Return the state before the first link."""
        return self.machine.initial()

    @override
    def upgraded(self, state: State) -> State:
        """Return *state* as this version keeps it."""
        return self.machine.upgraded(state)

    @override
    def of_version(self, version: int) -> StateMachine:
        """Return the machine in that *version*, with pipelines."""
        return self if version == self.version else Pipelining(self.machine.of_version(version))

    @override
    def at(self, time: int) -> StateMachine:
        """Return the machine as it is at *time*, with pipelines."""
        if not self.keeps_time:
            return self
        there = object.__new__(type(self))
        there.__dict__.update(self.__dict__, machine=self.machine.at(time))
        return there

    @override
    def ends(self, state: State, keys: Iterable[str] | None = None) -> Sequence[tuple[int, str]]:
        """Return the times at which entries are over."""
        return self.machine.ends(state, keys)

    @override
    def dated(self, command: Command, wall_milliseconds: int) -> Command:
        """Return *command*, or each of a transaction, with the time of day where it needs that."""
        if command[0] not in self._names:
            return self.machine.dated(command, wall_milliseconds)
        try:
            return _each_in(command, lambda one: self.machine.dated(one, wall_milliseconds))
        except ValueError:
            return command

    @override
    def refusal(self, command: Command) -> str | None:
        """Return what is wrong with *command*; of a pipeline, only that it is none."""
        if command[0] not in self._names:
            return self.machine.refusal(command)
        try:
            commands = unpack(command)
        except ValueError:
            return MALFORMED
        if command[0] != TRANSACTION:
            return None if commands else MALFORMED
        if any(len(held) not in (2, 3) for held in _watched_by(command)):
            return MALFORMED
        return next(filter(None, map(self.machine.refusal, commands_of(command))), None)

    @override
    def apply(self, state: State, command: Command) -> tuple[State, Result]:
        """Apply *command*, or each command of a pipeline."""
        if command[0] not in self._names:
            return self.machine.apply(state, command)
        commands = unpack(command)
        if command[0] == READS and not all(map(self.machine.is_read, commands)):
            return state, (NO_READS,) * len(commands)
        if command[0] == TRANSACTION:
            for _, key, *text in _watched_by(command):
                if self.machine.apply(state, ("GET", key))[1] != (text[0] if text else None):
                    return state, None
            commands = commands_of(command)
        return self.machine.apply_all(state, commands)

    @override
    def apply_all(
        self, state: State, commands: Iterable[Command]
    ) -> tuple[State, tuple[Result, ...]]:
        """Apply *commands*; *machine* may know a quicker way if none is a pipeline."""
        commands = tuple(commands)
        if self._names.isdisjoint(map(itemgetter(0), commands)):
            return self.machine.apply_all(state, commands)
        return super().apply_all(state, commands)

    @override
    def bounded(self, command: Command, bytes_max: int) -> Command:
        """Return *command*, or each of a transaction, with the bound that *machine* gives it."""
        if command[0] not in self._names:
            return self.machine.bounded(command, bytes_max)
        return _each_in(command, lambda one: self.machine.bounded(one, bytes_max))

    @override
    def is_read(self, command: Command) -> bool:
        """Tell whether *command* leaves every state as it is."""
        return command[0] == READS or self.machine.is_read(command)

    @override
    def keys(self, command: Command) -> tuple[str, ...]:
        """Return the keys that *command* names, each once."""
        if command[0] not in self._names:
            return self.machine.keys(command)
        named = self.machine.keys_of_all(commands_of(command))
        if named is None or command[0] != TRANSACTION:
            return named or ()
        return tuple(dict.fromkeys((*named, *(held[1] for held in _watched_by(command)))))

    @override
    def keys_of_all(self, commands: Iterable[Command]) -> tuple[str, ...] | None:
        """Return the keys that *commands* name, each once; None if they may change any."""
        return self.machine.keys_of_all(chain.from_iterable(map(commands_of, commands)))

    @override
    def steps(self, command: Command) -> tuple[Command, ...]:
        """Return the commands of a pipeline; those of a transaction are one step."""
        return commands_of(command) if command[0] == PIPELINE else (command,)

    @override
    def changes(self, before: State, after: State, command: Command) -> tuple[Change, ...]:
        """Return what *command* changed; what a pipeline changed twice, once."""
        if command[0] not in self._names:
            return self.machine.changes(before, after, command)
        return tuple(_merged(self.machine.changes(before, after, c) for c in commands_of(command)))

    @override
    def summary(self, state: State) -> str | None:
        """Return *state* in short."""
        return self.machine.summary(state)


def _each_in(pipeline: Command, change: Callable[[Command], Command]) -> Command:
    """Return *pipeline* with each command changed; ValueError if it is malformed."""
    held, commands = _watched_by(pipeline), commands_of(pipeline)
    return (pipeline[0], *pack((*held, *map(change, commands)), reads=False)[1:])


def without_bounds(command: Command) -> Command:
    """
    Return *command*, or each of a pipeline, as the first release knows it: an APPEND has no bound.

    Its servers would refuse the rest, while ours do it, and their states would differ.
    """
    if command[0] in (PIPELINE, READS):
        return _each_in(command, without_bounds)
    return command[:3] if command[0] == "APPEND" else command


def knows_transactions(machine: StateMachine) -> bool:
    """Tell whether *machine* does: it has keys, and all servers that have it know transactions."""
    return machine.is_built_in and machine.version > 1


def _merged(changes: Iterable[tuple[Change, ...]]) -> Iterator[Change]:
    yield from dict(chain.from_iterable(changes)).items()
