"""
Runs a command, pipeline or transaction in a keyspace, within limits on its cost and memory.

A request is *slow* if it costs more than QUICK_COST_MAX.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import filterfalse
from math import inf
from operator import itemgetter

from multipaxos.machines.chunking import count_characters
from multipaxos.machines.json_values import fingerprint
from multipaxos.machines.keyed_machine import KeyedMachine
from multipaxos.machines.keyspace import legacy_cost_limits
from multipaxos.machines.keyspace.cost import (
    BYTES_PER_COST_UNIT,
    KEY_COST,
    QUICK_COST_MAX,
    READ_TOO_SLOW,
    REQUEST_COST_MAX,
    TOO_COSTLY,
    TooCostlyError,
)
from multipaxos.machines.keyspace.databases import (
    DATABASE_MARKER,
)
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.pages import STRING
from multipaxos.machines.pipelines import (
    AT_TIME,
    EXPECT,
    PIPELINE_COMMANDS_MAX,
    PIPELINE_NAMES,
    READ_PIPELINE,
    SCRIPT_REPLY,
    WATCHED,
    WRITTEN,
    has_cost_limit,
    read_for_condition,
    split_request,
)
from multipaxos.machines.state_machine import Command, Failure, Result, StateMachine
from multipaxos.machines.texts.sizes import (
    REPLY_CHARACTERS_MAX,
    REPLY_TOO_LONG,
    RESULT_TOO_LARGE,
    result_characters,
)
from multipaxos.machines.version_gates import SinceVersion

ALLOCATED_BYTES_MAX = BYTES_PER_COST_UNIT * QUICK_COST_MAX
"""
The most bytes of memory that a slow request may allocate for its results and for the data that it
stores. The memory taken by the request's own text is allowed on top of this.
"""
BYTES_PER_CHARACTER = 4
"""The most bytes of memory that one character of a Python string takes."""
ITEM_BYTES = 128
"""The most bytes of memory that an item of a result takes, apart from its characters."""
COMMANDS_PER_SIZE_CHECK = 16
"""
How many commands of a very long pipeline or transaction run between two checks of the size of its
results.
"""
BATCH_COMMANDS_MAX = 16 * 1024
"""The most consecutive writes to one key that run as one change."""

NOT_ONLY_READS = Failure("ERR a pipeline of reads holds something else")


def run_within_limits(
    machine: KeyedMachine, new_keyspace: Callable[[], Keyspace], pipeline: Command
) -> tuple[Keyspace | None, Result]:
    """
    Run *pipeline* within its limits, in a working copy that *new_keyspace* makes.

    Return that copy and the result. The copy is None if the pipeline is too costly.
    """
    cost_limits: Sequence[float]
    if machine.features.has_legacy_cost_limits:  # An old version of the state machine.
        if has_cost_limit(machine):
            cost_limits = (legacy_cost_limits.pipeline_cost_limit(pipeline),)
        else:
            cost_limits = (inf,)
    elif machine.quick_reads_only:  # The caller will run a slow read in another way.
        cost_limits = (QUICK_COST_MAX,)
    else:
        # Measuring the memory of each command would slow down all pipelines, so it is only done in
        # a second attempt.
        cost_limits = (QUICK_COST_MAX, REQUEST_COST_MAX)
    for cost_max in cost_limits:
        keyspace = new_keyspace()
        keyspace.cost_max = cost_max
        try:
            return keyspace, run_request(machine, keyspace, pipeline)
        except TooCostlyError:
            continue
    if machine.features.has_legacy_cost_limits:
        return None, legacy_cost_limits.PIPELINE_TOO_COSTLY
    failure = READ_TOO_SLOW if machine.quick_reads_only else TOO_COSTLY
    return None, failure


def run_request(machine: KeyedMachine, keyspace: Keyspace, command: Command) -> Result:
    """
    Run *command* in *keyspace* and return the result.

    *command* may be a pipeline or a transaction, which must be valid. Raise TooCostlyError if it
    needs too much time or memory.
    """
    if command[0] not in PIPELINE_NAMES:
        return machine.run_command(keyspace, command)
    conditions, commands = split_request(command)
    if conditions:
        if not all(map(partial(condition_holds, machine, keyspace), conditions)):
            return None
        if AT_TIME in map(itemgetter(0), conditions):
            keyspace.time = transaction_time(conditions, keyspace.time)
        if conditions[0][0] == SCRIPT_REPLY:
            # These are a Lua script's writes, and this pseudo-condition carries its reply. The
            # server that ran the script has already enforced the limits, so none applies here.
            keyspace.cost_max = keyspace.command_cost_max = keyspace.memory_bytes_max = inf
            keyspace.replays_script = True
            machine.run_commands(keyspace, commands)
            return conditions[0][1:]
    run_commands = partial(machine.run_commands, keyspace)
    if (
        keyspace.cost_max > QUICK_COST_MAX
        and machine.is_built_in
        and machine.version >= SinceVersion.BOUNDED_MEMORY
    ):
        request_bytes = BYTES_PER_CHARACTER * count_characters(command)
        keyspace.allocation_budget_bytes = ALLOCATED_BYTES_MAX + request_bytes
        run_commands = partial(_run_within_memory_limit, machine, keyspace)
    return run_pipeline(machine, command[0], commands, run_commands)


def _run_within_memory_limit(
    machine: KeyedMachine, keyspace: Keyspace, commands: Iterable[Command]
) -> list[Result]:
    """
    Run the *commands* of a slow request; raise TooCostlyError if they allocate too much memory.

    Memory needs its own limit here, because a slow request is allowed so much running time that it
    could fill the server's memory.
    """
    results: list[Result] = []
    for chunk in _split_into_chunks(machine, tuple(commands), 1):
        cost_before = keyspace.total_cost
        growth_before = keyspace.growth_bytes
        keyspace.memory_bytes = 0
        if len(chunk) > 1:
            chunk_results = machine.run_commands(keyspace, chunk)
        else:
            chunk_results = [machine.run_command(keyspace, chunk[0])]
        results += chunk_results
        cost = keyspace.total_cost - cost_before
        if cost > 0:
            # A command without a cost allocates nothing: its strings are its own arguments, or are
            # shared with the state.
            stored_bytes = BYTES_PER_CHARACTER * max(0, keyspace.growth_bytes - growth_before)
            result_bytes = sum(map(result_memory_bytes, chunk_results))
            keyspace.track_allocation(min(stored_bytes + result_bytes, BYTES_PER_COST_UNIT * cost))
    return results


def result_memory_bytes(result: Result) -> int:
    """Return the most memory that *result* takes."""
    items = len(result) if type(result) is tuple else 0
    return BYTES_PER_CHARACTER * result_characters(result) + ITEM_BYTES * items


def _split_into_chunks(
    machine: StateMachine, commands: Sequence[Command], count: int
) -> Iterator[Sequence[Command]]:
    """Split *commands* into chunks of *count*, but never within a batch of writes to one key."""
    begin = 0
    built_in = machine if isinstance(machine, KeyedMachine) else None
    while begin < len(commands):
        end = begin + count
        end_max = min(len(commands), begin + BATCH_COMMANDS_MAX)
        while built_in and end < end_max and built_in.can_batch(commands[end - 1], commands[end]):
            end += 1
        yield commands[begin:end]
        begin = end


def condition_holds(machine: KeyedMachine, keyspace: Keyspace, condition: Command) -> bool:
    """
    Return whether a transaction's *condition* holds in *keyspace*.

    EXPECT requires that a read's result has a given hash, and WATCHED that a key has a given value.
    WRITTEN records that a watched key was written, so it never holds.
    """
    if condition[0] == EXPECT:
        result = machine.run_command(keyspace, read_for_condition(condition))
        item_count = len(result) if type(result) is tuple else 0
        keyspace.add_cost(result_characters(result) + KEY_COST // 2 * item_count)
        return fingerprint(result) == condition[1]
    if condition[0] == WATCHED:
        # Keys outside database 0 have a prefix, by which select_for_each() selects their database.
        if not condition[1].startswith(DATABASE_MARKER):
            return _has_value(keyspace, *condition[1:])
        (is_same,) = [
            _has_value(keyspace, key, *condition[2:])
            for key in keyspace.select_for_each(condition[1:2])
        ]
        return is_same
    return condition[0] != WRITTEN


def _has_value(keyspace: Keyspace, key: str, value: str | None = None) -> bool:
    """Return whether *key* holds the string *value*, or is missing if that is None."""
    if value is None:
        return not keyspace.exists(key)
    return keyspace.type_name(key) == STRING and keyspace.has_value(key, value)


def transaction_time(conditions: Iterable[Command], default: int) -> int:
    """Return the time that a transaction's *conditions* specify for it, or else *default*."""
    return next((int(condition[1]) for condition in conditions if condition[0] == AT_TIME), default)


def run_pipeline(
    machine: StateMachine,
    kind: str,
    commands: Sequence[Command],
    run_commands: Callable[[Iterable[Command]], Sequence[Result]],
) -> Result:
    """
    Run the *commands* of a pipeline with *run_commands*, and return the pipeline's result.

    *kind* is the pipeline's command name. Once the results are too long to be sent, only the writes
    are still run, and the result is an error.
    """
    if kind == READ_PIPELINE and any(
        _may_write(machine, command) for command in filterfalse(machine.is_read, commands)
    ):
        return (NOT_ONLY_READS,) * len(commands)
    if len(commands) <= PIPELINE_COMMANDS_MAX:
        return tuple(run_commands(commands))
    results: list[Result] = []
    characters_left = REPLY_CHARACTERS_MAX
    for chunk in _split_into_chunks(machine, commands, COMMANDS_PER_SIZE_CHECK):
        if characters_left < 0:
            run_commands(filterfalse(machine.is_read, chunk))
        else:
            chunk_results = tuple(run_commands(chunk))
            results += chunk_results
            characters_left -= result_characters(chunk_results)
    if characters_left < 0:
        return REPLY_TOO_LONG if kind == READ_PIPELINE else RESULT_TOO_LARGE
    return tuple(results)


def _may_write(machine: StateMachine, command: Command) -> bool:
    """
    Return whether *command* may be a write, given that *machine* does not list it as a read.

    If a built-in machine does not know the command at all, the command is assumed to be a read from
    a later version. Only that command then fails, and the rest of its pipeline still runs.
    """
    # ``forms`` maps the name of each known command to its signatures.
    return not machine.is_built_in or command[0] in machine.forms
