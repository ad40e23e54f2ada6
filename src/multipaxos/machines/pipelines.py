"""
Pipelines: commands that arrive together, and go through the chain as one update.

In Redis's terms, a client that sends many commands without waiting for the replies sends a
pipeline. Its commands share the overhead of an update: a place in the queue, an id and a session.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence

from multipaxos.machines.json_values import fingerprint
from multipaxos.machines.state_machine import (
    SEVENTH_VERSION,
    THIRD_VERSION,
    Command,
    Failure,
    Result,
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
AT = "AT"
"""Stands among the conditions: the commands run as at this time of the chain, as a script did."""
REPLY = "REPLY"
"""Stands first among the conditions: the commands are a script's writes, and this is its result."""
CONDITIONS = frozenset({EXPECT, WATCHED, AT, REPLY})
SCRIPT = "SCRIPT"
"""A request that its proposer replaces by a transaction with a REPLY. No machine runs it."""
NAMES = frozenset({PIPELINE, READS, TRANSACTION})
"""No built-in state machine has commands of these names."""

PIPELINE_COMMANDS_MAX = 128
"""The maximum number of commands in one update."""
PIPELINE_CHARACTERS_MAX = 16 * 1024
"""The approximate limit on their characters, not counting the first command."""

TOGETHER = "TOGETHER"
"""The subcommand with which a client batches the commands of many callers."""
LEFT_OUT = ("ALONE",)
"""Replaces an invalid command in a pipeline. No state machine knows it."""
ALONE = Failure("ERR unknown command 'ALONE'")
"""The result of that placeholder. The caller resends its command alone to get the real error."""

MALFORMED = "ERR what stands in the pipeline cannot be told apart"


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
    commands = []
    place, end = 1, len(pipeline)
    step = 1 + int(pipeline[1]) if place < end else 0
    if 1 < step < end // step and pipeline[1::step].count(pipeline[1]) * step == end - 1:
        # Many commands of one length are cut five times as fast by columns.
        columns = [pipeline[column::step] for column in range(2, step + 1)]
        return tuple(zip(*columns, strict=True))
    while place < end:
        begin = place + 1
        place = begin + int(pipeline[place])
        if not begin < place <= end:
            raise ValueError(MALFORMED)
        commands.append(pipeline[begin:place])
    return tuple(commands)


def parts_of(command: Command) -> tuple[tuple[Command, ...], tuple[Command, ...]]:
    """Return the conditions and the commands in *command*, which is its own unless it unpacks."""
    try:
        parts, count = unpack(command) if command[0] in NAMES else (command,), 0
    except ValueError:
        return (), (command,)
    if command[0] == TRANSACTION:
        while count < len(parts) and parts[count][0] in CONDITIONS:
            count += 1
    return parts[:count], parts[count:]


def commands_of(command: Command) -> tuple[Command, ...]:
    """Return the commands in *command*; anything but a valid pipeline is a single command."""
    return parts_of(command)[1] if command[0] in NAMES else (command,)


def read_of(condition: Command) -> Command:
    """Return the read whose result decides whether *condition* holds; nothing for AT."""
    return ("GET", *condition[1:2]) if condition[0] == WATCHED else condition[2:]


def each_in(pipeline: Command, change: Callable[[Command], Command]) -> Command:
    """Return *pipeline* with each command changed; as it is, if it is malformed."""
    conditions, commands = parts_of(pipeline)
    if commands == (pipeline,):
        return pipeline
    return (pipeline[0], *pack((*conditions, *map(change, commands)), reads=False)[1:])


def is_effects(command: Command) -> bool:
    """Tell whether *command* is a transaction with a :data:`REPLY`."""
    return command[0] == TRANSACTION and command[2:3] == (REPLY,)


def knows_effects(machine: StateMachine) -> bool:
    """Tell whether *machine* takes a transaction with a :data:`REPLY`."""
    return machine.is_built_in and machine.version >= SEVENTH_VERSION


def knows_databases(machine: StateMachine) -> bool:
    """Tell whether *machine* has databases. Any other would take a tag for an argument."""
    return machine.is_built_in and machine.version >= SEVENTH_VERSION


def knows_fingerprints(machine: StateMachine) -> bool:
    """Tell whether *machine* has FINGERPRINT, and takes the conditions of :func:`expect`."""
    return machine.is_built_in and machine.version >= THIRD_VERSION


def knows_transactions(machine: StateMachine) -> bool:
    """Tell whether *machine* supports transactions: it has keys, and all its servers know them."""
    return machine.is_built_in and machine.version > 1
