"""
Pipelines: commands that arrive together, and go through the chain as one update.

In Redis's terms, a client that sends many commands without waiting for the replies sends a
pipeline. Its commands share the overhead of an update: a place in the queue, an id and a session.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain, filterfalse, takewhile
from operator import itemgetter

from typing_extensions import override

from multipaxos.machines.fingerprints import fingerprint
from multipaxos.machines.moments import NOW, with_duration
from multipaxos.machines.sizes import REPLY_CHARACTERS_MAX, TOO_LARGE, TOO_LONG, characters_of
from multipaxos.machines.state_machine import (
    THIRD_VERSION,
    Change,
    Command,
    End,
    Failure,
    Result,
    State,
    StateMachine,
)

PIPELINE = "PIPELINE"
READS = "READS"
"""A pipeline of reads only."""
TRANSACTION = "TRANSACTION"
"""A pipeline that begins with conditions, and runs only if they all hold."""
EXPECT = "EXPECT"
"""The condition that a read has a certain result; its fingerprint and the read follow."""
WATCHED = "WATCHED"
"""The condition that a key has a certain value; the key and its value, if any, follow."""
NAMES = frozenset({PIPELINE, READS, TRANSACTION})
"""No built-in state machine has commands of these names."""

PIPELINE_COMMANDS_MAX = 128
"""The maximum number of commands in one update."""
PIPELINE_CHARACTERS_MAX = 16 * 1024
"""The approximate limit on their characters, not counting the first command."""

MEASURED_TOGETHER = 16
"""A transaction with more commands than a pipeline measures its results after each so many."""

TOGETHER = "TOGETHER"
"""The subcommand with which a client batches the commands of many callers."""
LEFT_OUT = ("ALONE",)
"""Replaces an invalid command in a pipeline. No state machine knows it."""
ALONE = Failure("ERR unknown command 'ALONE'")
"""The result of that placeholder. The caller resends its command alone to get the real error."""

MALFORMED = "ERR what stands in the pipeline cannot be told apart"
NO_READS = Failure("ERR a pipeline of reads holds something else")


def pack(commands: Sequence[Command], *, reads: bool) -> Command:
    """
    Pack *commands* into one, each preceded by its word count.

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
    Pack *commands* into one that runs only if each *watched* key still has its value.

    >>> pack_transaction({"a": "1", "b": None}, [("INCR", "a")])
    ('TRANSACTION', '3', 'WATCHED', 'a', '1', '2', 'WATCHED', 'b', '2', 'INCR', 'a')
    """
    return pack_conditional([expect_value(*item) for item in watched.items()], commands)


def pack_conditional(conditions: Iterable[Command], commands: Sequence[Command]) -> Command:
    """Pack *commands* into one that runs only if all *conditions* hold, or else returns None."""
    return (TRANSACTION, *pack((*conditions, *commands), reads=False)[1:])


def expect(read: Command, result: Result) -> Command:
    """
    Return the condition that *read* still has this *result*, which is not part of the condition.

    It needs a machine that :func:`knows_fingerprints`.
    """
    return (EXPECT, fingerprint(result), *read)


def expect_value(key: str, text: str | None) -> Command:
    """Return the condition that *key* has the value *text*, or is missing if that is None."""
    return (WATCHED, key) if text is None else (WATCHED, key, text)


def unpack(pipeline: Command) -> tuple[Command, ...]:
    """
    Return the commands that :func:`pack` put into *pipeline*; ValueError if it is malformed.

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
    if len(_newest) >= _KEPT or sum(map(len, pipeline)) > _SHORT_CHARACTERS:
        _newest.clear()
    _newest[id(pipeline)] = (pipeline, unpacked)
    return unpacked


_KEPT = 16
_SHORT_CHARACTERS = 2**20
"""Only one longer pipeline is kept."""
_newest: dict[int, tuple[Command, tuple[Command, ...]]] = {}
"""The newest unpacked pipelines, by identity: several callers unpack those of one link."""
_newest_keys: list[tuple[object, tuple[str, ...] | None]] = [(None, None)]
"""The last commands whose keys were asked for, and those: digest, expiry and watches all ask."""


def commands_of(command: Command) -> tuple[Command, ...]:
    """Return the commands in *command*; anything but a valid pipeline is a single command."""
    if command[0] not in NAMES:
        return (command,)
    try:
        commands = unpack(command)
    except ValueError:
        return (command,)
    return commands if command[0] != TRANSACTION else commands[len(_conditions_of(command)) :]


def _conditions_of(transaction: Command) -> tuple[Command, ...]:
    return tuple(takewhile(lambda command: command[0] in (EXPECT, WATCHED), unpack(transaction)))


def _read_of(condition: Command) -> Command:
    """Return the read whose result decides whether *condition* holds."""
    return condition[2:] if condition[0] == EXPECT else ("GET", *condition[1:2])


def inner(machine: StateMachine) -> StateMachine:
    """Return the machine whose commands *machine* pipelines, or itself if it pipelines none."""
    return machine.machine if isinstance(machine, Pipelining) else machine


class Pipelining(StateMachine):
    """
    Adds pipelines to *machine*.

    A pipeline's result is the tuple of its commands' results. A failed command does not stop the
    others, and no other client's command runs between them. A transaction returns None if one of
    its conditions fails; only built-in machines support transactions.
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
        """Convert *state* to this version."""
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
    def ends(self, state: State, keys: Iterable[str] | None = None) -> Sequence[End]:
        """Return the expiry times of entries."""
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
        """Return what is wrong with *command*; of a pipeline, check only its packing."""
        if command[0] not in self._names:
            return self.machine.refusal(command)
        try:
            commands = unpack(command)
        except ValueError:
            return MALFORMED
        if command[0] != TRANSACTION:
            return None if commands else MALFORMED
        if not all(map(self._is_condition, _conditions_of(command))):
            return MALFORMED
        return next(filter(None, map(self.machine.refusal, commands_of(command))), None)

    def _is_condition(self, condition: Command) -> bool:
        if condition[0] == WATCHED:
            return len(condition) in (2, 3)
        read = _read_of(condition)
        return (
            knows_fingerprints(self.machine)
            and bool(read)
            and self.machine.is_read(read)
            and self.machine.refusal(read) is None
        )

    def _holds(self, condition: Command, state: State) -> bool:
        _, result = self.machine.apply(state, _read_of(condition))
        if condition[0] == EXPECT:
            return fingerprint(result) == condition[1]
        return condition[2:] == (() if result is None else (result,))

    @override
    def apply(self, state: State, command: Command) -> tuple[State, Result]:
        """Apply *command*, or each command of a pipeline."""
        if command[0] not in self._names:
            return self.machine.apply(state, command)
        commands = unpack(command)
        if command[0] == READS and not all(map(self.machine.is_read, commands)):
            return state, (NO_READS,) * len(commands)
        if command[0] == TRANSACTION:
            if not all(self._holds(condition, state) for condition in _conditions_of(command)):
                return state, None
            commands = commands_of(command)
        if len(commands) <= PIPELINE_COMMANDS_MAX:
            return self.machine.apply_all(state, commands)
        return self._apply_many(state, commands, TOO_LONG if command[0] == READS else TOO_LARGE)

    def _apply_many(
        self, state: State, commands: Sequence[Command], too_much: Failure
    ) -> tuple[State, Result]:
        """Apply *commands*; once their results exceed the limit, drop them, and skip all reads."""
        results: list[Result] = []
        room = REPLY_CHARACTERS_MAX
        for begin in range(0, len(commands), MEASURED_TOGETHER):
            some = commands[begin : begin + MEASURED_TOGETHER]
            if room < 0:
                state, _ = self.machine.apply_all(state, filterfalse(self.machine.is_read, some))
                continue
            state, found = self.machine.apply_all(state, some)
            room -= characters_of(found)
            results += found
        return state, too_much if room < 0 else tuple(results)

    @override
    def apply_all(
        self, state: State, commands: Iterable[Command]
    ) -> tuple[State, tuple[Result, ...]]:
        """Apply *commands*, using the fast path of *machine* if none is a pipeline."""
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
    def can_wait(self, state: State, command: Command) -> bool:
        """Tell whether *command* can wait for another write; a pipeline cannot."""
        return command[0] not in self._names and self.machine.can_wait(state, command)

    @override
    def keys(self, command: Command) -> tuple[str, ...]:
        """Return the keys that *command* names, each once."""
        if command[0] not in self._names:
            return self.machine.keys(command)
        named = self.machine.keys_of_all(commands_of(command))
        if named is None or command[0] != TRANSACTION:
            return named or ()
        read = self.machine.keys_of_all(filter(None, map(_read_of, _conditions_of(command))))
        return tuple(dict.fromkeys((*named, *(read or ()))))

    @override
    def keys_of_all(self, commands: Iterable[Command]) -> tuple[str, ...] | None:
        """Return the keys that *commands* name, each once; None if they may change any."""
        asked = type(self.machine), tuple(commands)
        known, keys = _newest_keys[0]
        if asked != known:
            keys = self.machine.keys_of_all(chain.from_iterable(map(commands_of, asked[1])))
            _newest_keys[0] = asked, keys
        return keys

    @override
    def steps(self, command: Command) -> tuple[Command, ...]:
        """Return the commands of a pipeline; those of a transaction are one step."""
        return commands_of(command) if command[0] == PIPELINE else (command,)

    @override
    def changes(self, before: State, after: State, command: Command) -> tuple[Change, ...]:
        """Return what *command* changed; a key that a pipeline changed twice appears once."""
        if command[0] not in self._names:
            return self.machine.changes(before, after, command)
        return tuple(_merged(self.machine.changes(before, after, c) for c in commands_of(command)))

    @override
    def summary(self, state: State) -> str | None:
        """Return *state* in short."""
        return self.machine.summary(state)


def _each_in(pipeline: Command, change: Callable[[Command], Command]) -> Command:
    """Return *pipeline* with each command changed; ValueError if it is malformed."""
    conditions, commands = _conditions_of(pipeline), commands_of(pipeline)
    return (pipeline[0], *pack((*conditions, *map(change, commands)), reads=False)[1:])


def without_bounds(command: Command) -> Command:
    """
    Return *command* in the form of the first release, where APPEND has no size limit.

    Servers of that release would refuse the longer form while ours apply it, so the states would
    differ. In a pipeline, each command is converted.
    """
    if command[0] in (PIPELINE, READS):
        return _each_in(command, without_bounds)
    return command[:3] if command[0] == "APPEND" else command


def with_durations(command: Command) -> Command:
    """Return *command*, or each command of a pipeline, in the form of the second release."""
    if NOW not in command:
        return command
    return _each_in(command, with_duration) if command[0] in NAMES else with_duration(command)


def knows_fingerprints(machine: StateMachine) -> bool:
    """Tell whether *machine* has FINGERPRINT, and takes the conditions of :func:`expect`."""
    return machine.is_built_in and machine.version >= THIRD_VERSION


def knows_transactions(machine: StateMachine) -> bool:
    """Tell whether *machine* supports transactions: it has keys, and all its servers know them."""
    return machine.is_built_in and machine.version > 1


def _merged(changes: Iterable[tuple[Change, ...]]) -> Iterator[Change]:
    yield from dict(chain.from_iterable(changes)).items()
