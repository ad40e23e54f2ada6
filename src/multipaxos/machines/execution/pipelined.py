"""The wrapper that lets any state machine take pipelines and transactions."""

import re
from collections.abc import Iterable, Sequence
from copy import copy
from functools import partial
from itertools import chain
from operator import itemgetter

from typing_extensions import override

from multipaxos.machines.execution.announcements import announced
from multipaxos.machines.execution.running import (
    pipeline_result,
    run_within_limits,
)
from multipaxos.machines.internal_errors import contain
from multipaxos.machines.keyed import KeyedMachine
from multipaxos.machines.keyspace import allowances
from multipaxos.machines.keyspace.databases import (
    untagged,
)
from multipaxos.machines.keyspace.work import (
    WORK_MAX,
)
from multipaxos.machines.pieces import ManyKeys, SeenKeys
from multipaxos.machines.pipelines import (
    AT,
    MALFORMED,
    NAMES,
    PIPELINE,
    READS,
    REPLY,
    TRANSACTION,
    UNWRITTEN,
    WATCHED,
    WRITTEN,
    LongRequest,
    commands_of,
    each_in,
    is_bounded,
    is_stepwise,
    knows_effects,
    knows_fingerprints,
    knows_transactions,
    knows_watches,
    parts_of,
    read_of,
)
from multipaxos.machines.state_machine import (
    Change,
    Command,
    Result,
    State,
    StateMachine,
    changes_of,
)

_UNCHANGED = (
    "kind",
    "forms",
    "examples",
    "is_keyed",
    "version",
    "is_built_in",
    "keeps_time",
    "upgraded",
    "upgraded_from",
    "ends",
    "can_wait",
    "summary",
)
"""The attributes that :class:`Pipelined` copies unchanged from the machine that it wraps."""
_NUMBER = re.compile("[0-9]{1,18}")


class Pipelined(StateMachine):
    """
    Wraps a state machine, so that it also accepts pipelines and transactions.

    A pipeline's result is the tuple of its commands' results. A failed command does not stop the
    others, and no other client's command runs between them. A transaction returns None if one of
    its conditions fails; only built-in machines support transactions.
    """

    def __init__(self, machine: StateMachine) -> None:
        """Wrap *machine*, which runs the individual commands."""
        self.machine = machine
        for name in _UNCHANGED:
            setattr(self, name, getattr(machine, name))
        self.own_keyed = machine.own_keyed if isinstance(machine, KeyedMachine) else None
        self._names = NAMES if knows_transactions(machine) else NAMES - {TRANSACTION}
        self._reads = {READS, *(name for name, form in machine.forms.items() if form.reads)}

    @override
    def initial(self) -> State:
        """Return the state before the first command."""
        return self.machine.initial()

    @override
    def of_version(self, version: int) -> StateMachine:
        """Return the given *version* of the machine, also wrapped in a Pipelined."""
        return self if version == self.version else Pipelined(self.machine.of_version(version))

    @override
    def at(self, time: int) -> StateMachine:
        """Return a wrapped machine that applies commands at *time*."""
        if not self.keeps_time:
            return self
        there = copy(self)
        there.machine = self.machine.at(time)
        return there

    @override
    def dated(self, command: Command, wall_milliseconds: int) -> Command:
        """Return *command* with the time of day added to each command in it that needs the time."""
        if command[0] not in self._names:
            return self.machine.dated(command, wall_milliseconds)
        return each_in(command, lambda one: self.machine.dated(one, wall_milliseconds))

    @override
    def refusal(self, command: Command) -> str | None:
        """
        Return the error for an invalid *command*, or None.

        The commands of a plain pipeline are not checked, because each may fail by itself. The
        commands of a transaction are all checked.
        """
        if command[0] not in self._names:
            return self.machine.refusal(command)
        conditions, commands = parts_of(command)
        if commands == (command,) or not all(map(self._is_condition, conditions)):
            return MALFORMED
        if command[0] != TRANSACTION:
            return None if commands else MALFORMED
        return next(filter(None, map(self.machine.refusal, commands)), None)

    def _is_condition(self, condition: Command) -> bool:
        if condition[0] == WATCHED:
            return len(condition) in (2, 3)
        if condition[0] == REPLY:
            return knows_effects(self.machine)
        if condition[0] == WRITTEN:
            return knows_watches(self.machine)
        if condition[0] == AT:
            is_time = len(condition) == len((AT, "time")) and _NUMBER.fullmatch(condition[1])
            return bool(is_time) and is_bounded(self.machine)
        if condition[0] == UNWRITTEN and not _NUMBER.fullmatch("".join(condition[1:2])):
            return False
        read = read_of(condition)
        return (
            knows_fingerprints(self.machine)
            and bool(read)
            and self.machine.is_read(read)
            and self.machine.refusal(read) is None
        )

    @override
    def apply(self, state: State, command: Command) -> tuple[State, Result]:
        """Apply *command*, or each command of a pipeline."""
        if command[0] not in self._names:
            return self.machine.apply(state, command)
        if isinstance(self.machine, KeyedMachine):
            try:
                new_keyspace = partial(self.machine.keyspace_of, state)
                keys, result = run_within_limits(self.machine, new_keyspace, command)
                return state if keys is None else self.machine.state_after(state, keys), result
            except Exception as error:  # noqa: BLE001 - it is contained
                failure = contain(error)
            if command[0] == TRANSACTION:
                return state, failure
            # The commands of a pipeline may come from many clients. They are run again below, so
            # that only the one that hit the bug fails.

        def perform(commands: Iterable[Command]) -> Sequence[Result]:
            nonlocal state
            state, results = self.machine.apply_all(state, commands)
            return results

        result = pipeline_result(self.machine, command[0], commands_of(command), perform)
        return state, result

    @override
    def apply_all(
        self, state: State, commands: Iterable[Command]
    ) -> tuple[State, tuple[Result, ...]]:
        """Apply *commands*; if they include no pipeline, let the wrapped machine apply them all."""
        commands = tuple(commands)
        if self._names.isdisjoint(map(itemgetter(0), commands)):
            return self.machine.apply_all(state, commands)
        return super().apply_all(state, commands)

    @override
    def bounded(self, command: Command, bytes_max: int) -> Command:
        """
        Return *command* with *bytes_max* added as the limit on the size of values that it builds.

        For a pipeline or transaction, this is done to each command in it.
        """
        if command[0] not in self._names:
            return self.machine.bounded(command, bytes_max)
        return each_in(command, lambda one: self.machine.bounded(one, bytes_max))

    @override
    def is_read(self, command: Command) -> bool:
        """Tell whether *command* is read-only."""
        return command[0] in self._reads

    @override
    def keys(self, command: Command) -> tuple[str, ...]:
        """Return the keys that *command* names, each once."""
        if command[0] not in self._names:
            return self.machine.keys(command)
        named = self.machine.keys_of_all(commands_of(command))
        if named is None or command[0] != TRANSACTION:
            return named or ()
        read = self.machine.keys_of_all(filter(None, map(read_of, parts_of(command).conditions)))
        return tuple(dict.fromkeys((*named, *(read or ()))))

    @override
    def keys_of_all(self, commands: Iterable[Command]) -> tuple[str, ...] | None:
        """
        Return the keys that *commands* name, each once.

        Return None if a command may change keys that it does not name, as FLUSHDB does.
        """
        each: list[Command] = []
        for command in (requests := [*commands]):
            if type(command) is LongRequest and len(requests) == 1 and self.is_built_in:
                return command.once((ManyKeys, self.kind, self.version), self._many_keys)
            if command[0] not in NAMES:
                each.append(command)
            else:
                each += commands_of(command)
        return self.machine.keys_of_all(each)

    def _many_keys(self, pipeline: Command) -> ManyKeys | None:
        named: list[str] = []
        for command in commands_of(pipeline):
            if (keys := self.machine.keys_of_all([command])) is None:
                return None
            named += keys
        return ManyKeys(named)

    @override
    def steps(self, command: Command) -> tuple[Command, ...]:
        """Split a plain pipeline into its commands. Any other request stays in one piece."""
        return commands_of(command) if command[0] == PIPELINE else (command,)

    @override
    def changes(self, before: State, after: State, command: Command) -> tuple[Change, ...]:
        """Return what *command* changed; a key that changed twice usually appears only once."""
        if command[0] not in self._names:
            return self.machine.changes(before, after, command)
        machine, commands = self.machine, commands_of(command)
        if after is not before and is_stepwise(commands, machine):
            return changes_of(commands, before, machine)
        # Commands that name no keys are compared only once for each name and database, so that a
        # thousand FLUSHDBs cost no more than one.
        distinct = {
            one if machine.keys(one) else (one[0], untagged(one)[1]): one for one in commands
        }.values()
        keyed = machine if isinstance(machine, KeyedMachine) and is_bounded(machine) else None
        compare = machine.changes if keyed is None else keyed.differences
        found = chain.from_iterable(compare(before, after, one) for one in distinct)
        merged: Iterable[Change]
        if keyed is not None and type(command) is LongRequest:
            # Every command reports the same final value for a key, so the first report is enough.
            seen = SeenKeys()
            merged = (change for change in found if seen.add(change[0]))
        else:
            merged = dict(found).items()
        return *merged, *(() if keyed is None else announced(keyed, before, command))


def inner(machine: StateMachine) -> StateMachine:
    """Unwrap *machine* if it is a :class:`Pipelined`; otherwise return it as it is."""
    return machine.machine if isinstance(machine, Pipelined) else machine


def has_one_bound(machine: StateMachine) -> bool:
    """Tell whether *machine* is of a version in which all requests have the same bound on work."""
    keyed = inner(machine)
    return isinstance(keyed, KeyedMachine) and not keyed.coding.has_allowances


def for_brief_reads(machine: StateMachine, time: int) -> StateMachine:
    """Return *machine* at *time*, for reads that get the result NOT_BRIEF if they take long."""
    there = machine.at(time)
    keyed = inner(there)
    if isinstance(keyed, KeyedMachine) and keyed.is_ours and not keyed.coding.has_allowances:
        keyed.is_brief = True  # at() has made a copy.
    return there


def work_allowed(machine: StateMachine, request: Command) -> int:
    """Return the most work that *machine* lets *request* spend, if that is a pipeline."""
    return WORK_MAX if has_one_bound(machine) else allowances.work_allowed(request)
