"""Runs a request in a keyspace, within its limits on time and memory."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import filterfalse
from math import inf
from operator import itemgetter

from multipaxos.machines.json_values import fingerprint
from multipaxos.machines.keyed import KeyedMachine
from multipaxos.machines.keyspace import allowances
from multipaxos.machines.keyspace.databases import (
    TAG,
)
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.pages import STRING
from multipaxos.machines.keyspace.work import (
    BRIEF_WORK,
    BYTES_PER_WORK,
    KEY_WORK,
    NOT_BRIEF,
    TOO_COSTLY,
    WORK_MAX,
    TooCostlyError,
)
from multipaxos.machines.pieces import characters_in
from multipaxos.machines.pipelines import (
    AT,
    EXPECT,
    NAMES,
    PIPELINE_COMMANDS_MAX,
    READS,
    REPLY,
    WATCHED,
    WRITTEN,
    is_bounded,
    parts_of,
    read_of,
)
from multipaxos.machines.state_machine import Command, Failure, Result, StateMachine
from multipaxos.machines.texts.sizes import (
    REPLY_CHARACTERS_MAX,
    TOO_LARGE,
    TOO_LONG,
    characters_of,
)
from multipaxos.machines.version_gates import Since

BUILT_BYTES_MAX = BYTES_PER_WORK * BRIEF_WORK
"""
The most bytes of memory that a long request may allocate for its results and for the data that it
stores. The memory taken by the request's own text is allowed on top of this.
"""
BYTES_PER_CHARACTER = 4
"""The most bytes of memory that one character of a Python string takes."""
ITEM_BYTES = 128
"""The most bytes of memory that an item of a result takes, apart from its characters."""
MEASURED_TOGETHER = 16
"""
How many commands of a very long pipeline or transaction run between two checks of the size of its
results.
"""
SERIES_COMMANDS_MAX = 16 * 1024
"""The most consecutive writes to one key that run as one change."""

NO_READS = Failure("ERR a pipeline of reads holds something else")


def run_within_limits(
    machine: KeyedMachine, new_keyspace: Callable[[], Keyspace], pipeline: Command
) -> tuple[Keyspace | None, Result]:
    """
    Run *pipeline* within its limits, in a working copy that *new_keyspace* makes.

    Return that copy and the result. The copy is None if the pipeline is too costly.
    """
    if machine.coding.has_allowances:
        bound = allowances.work_allowed(pipeline) if is_bounded(machine) else inf
        attempts: Sequence[float] = (bound,)
    else:
        # Measuring the memory of each command would slow down all pipelines, so it is only done in
        # a second attempt.
        attempts = (BRIEF_WORK,) if machine.is_brief else (BRIEF_WORK, WORK_MAX)
    for work_max in attempts:
        keys = new_keyspace()
        keys.work_max = work_max
        try:
            return keys, run(machine, keys, pipeline)
        except TooCostlyError:
            continue
    if machine.coding.has_allowances:
        return None, allowances.TOO_MANY_TOGETHER
    return None, NOT_BRIEF if machine.is_brief else TOO_COSTLY


def run(machine: KeyedMachine, keys: Keyspace, command: Command) -> Result:
    """
    Run *command* in *keys*, a working copy of the state, and return the result.

    *command* may be a pipeline or a transaction, which must be valid. Raise TooCostlyError if it
    needs too much time or memory.
    """
    if command[0] not in NAMES:
        return machine.result_in(keys, command)
    conditions, commands = parts_of(command)
    if conditions:
        if not all(map(partial(holds, machine, keys), conditions)):
            return None
        if AT in map(itemgetter(0), conditions):
            keys.time = time_of(conditions, keys.time)
        if conditions[0][0] == REPLY:
            # These are a script's writes. The server that ran the script has already enforced the
            # limits of scripts, so no limit applies here.
            keys.work_max = keys.charge_max = keys.held_max = inf
            keys.repeats_script = True
            machine.results_in(keys, commands)
            return conditions[0][1:]
    perform = partial(machine.results_in, keys)
    if (
        keys.work_max > BRIEF_WORK
        and machine.is_built_in
        and machine.version >= Since.BOUNDED_MEMORY
    ):
        keys.free_bytes = BUILT_BYTES_MAX + BYTES_PER_CHARACTER * characters_in(command)
        perform = partial(_results_within_memory, machine, keys)
    return pipeline_result(machine, command[0], commands, perform)


def _results_within_memory(
    machine: KeyedMachine, keys: Keyspace, commands: Iterable[Command]
) -> list[Result]:
    """
    Run the *commands* of a long request; raise TooCostlyError if they allocate too much memory.

    Memory needs its own limit here, because a long request is allowed so much running time that it
    could fill the server's memory.
    """
    results: list[Result] = []
    for some in _pieces(machine, tuple(commands), 1):
        spent, growth, keys.held = keys.spent, keys.growth, 0
        found = machine.results_in(keys, some) if some[1:] else [machine.result_in(keys, some[0])]
        results += found
        if keys.spent > spent:
            # Count memory only if the command has recorded some work in keys.spent. A command that
            # records none allocates nothing: its strings are its own arguments, or are shared with
            # the state.
            size = BYTES_PER_CHARACTER * max(0, keys.growth - growth) + sum(map(memory_of, found))
            keys.build(min(size, BYTES_PER_WORK * (keys.spent - spent)))
    return results


def memory_of(result: Result) -> int:
    """Return the most memory that *result* takes."""
    items = len(result) if type(result) is tuple else 0
    return BYTES_PER_CHARACTER * characters_of(result) + ITEM_BYTES * items


def _pieces(
    machine: StateMachine, commands: Sequence[Command], count: int
) -> Iterator[Sequence[Command]]:
    """Cut *commands* into pieces of *count*, but never within a series on one key."""
    begin, keyed = 0, machine if isinstance(machine, KeyedMachine) else None
    while begin < len(commands):
        end, end_max = begin + count, min(len(commands), begin + SERIES_COMMANDS_MAX)
        while keyed and end < end_max and keyed.continues(commands[end - 1], commands[end]):
            end += 1
        yield commands[begin:end]
        begin = end


def holds(machine: KeyedMachine, keys: Keyspace, condition: Command) -> bool:
    """Tell whether a transaction's *condition* holds in *keys*, a working copy of the state."""
    if condition[0] == EXPECT:
        result = machine.result_in(keys, read_of(condition))
        keys.spend(
            characters_of(result) + (KEY_WORK // 2 * len(result) if type(result) is tuple else 0)
        )
        return fingerprint(result) == condition[1]
    if condition[0] == WATCHED:
        if not condition[1].startswith(TAG):
            return _has_value(keys, *condition[1:])
        (is_same,) = [
            _has_value(keys, key, *condition[2:]) for key in keys.visiting(condition[1:2])
        ]
        return is_same
    return condition[0] != WRITTEN


def _has_value(keys: Keyspace, key: str, value: str | None = None) -> bool:
    """Tell whether *key* holds the string *value*, or is missing if that is None."""
    if value is None:
        return not keys.exists(key)
    return keys.kind(key) == STRING and keys.holds(key, value)


def time_of(conditions: Iterable[Command], otherwise: int) -> int:
    """Return the time at which a transaction with these *conditions* runs, if they name one."""
    return next((int(one[1]) for one in conditions if one[0] == AT), otherwise)


def pipeline_result(
    machine: StateMachine,
    kind: str,
    commands: Sequence[Command],
    perform: Callable[[Iterable[Command]], Sequence[Result]],
) -> Result:
    """
    Run the *commands* of a pipeline with *perform*, and return the pipeline's result.

    *kind* is the pipeline's first word. Once the results are too long to be sent, only the writes
    are still run, and the result is an error.
    """
    if kind == READS and any(
        _may_write(machine, one) for one in filterfalse(machine.is_read, commands)
    ):
        return (NO_READS,) * len(commands)
    if len(commands) <= PIPELINE_COMMANDS_MAX:
        return tuple(perform(commands))
    results: list[Result] = []
    characters_left = REPLY_CHARACTERS_MAX
    for some in _pieces(machine, commands, MEASURED_TOGETHER):
        if characters_left < 0:
            perform(filterfalse(machine.is_read, some))
        else:
            results += (found := tuple(perform(some)))
            characters_left -= characters_of(found)
    if characters_left < 0:
        return TOO_LONG if kind == READS else TOO_LARGE
    return tuple(results)


def _may_write(machine: StateMachine, command: Command) -> bool:
    """
    Tell whether *command* may be a write, given that *machine* does not list it as a read.

    If a built-in machine does not know the command at all, the command is assumed to be a read from
    a later version. Only that command then fails, and the rest of its pipeline still runs.
    """
    return not machine.is_built_in or command[0] in machine.forms
