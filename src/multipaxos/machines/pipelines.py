"""
Pipelines: commands that arrive together, and go through the chain as one update.

In Redis's terms, a client that sends many commands without waiting for the replies sends a
pipeline. Its commands share the overhead of an update: a place in the queue, an id and a session.
"""

from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Any, TypeVar

from typing_extensions import override

from multipaxos.machines.json_values import fingerprint
from multipaxos.machines.pieces import interruptible, pieces_of
from multipaxos.machines.state_machine import (
    EIGHTH_VERSION,
    SEVENTH_VERSION,
    THIRD_VERSION,
    Command,
    Failure,
    Result,
    StateMachine,
)
from multipaxos.machines.texts.sizes import LIMIT, VALUE_BYTES_DEFAULT, bytes_of_content

T = TypeVar("T")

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
UNWRITTEN = "UNWRITTEN"
"""
The first condition: no key was written after a link. The link and the keys follow.

Only the proposer can check that, so in a link it holds: see :mod:`multipaxos.chain.watches`.
"""
WRITTEN = "WRITTEN"
"""The condition that never holds."""
ABORTED = TRANSACTION, "1", WRITTEN
"""What the proposer puts in place of a transaction whose watched key was written."""
PRESENT = "PRESENT"
"""The read that counts how many of some keys exist, in any databases."""
CONDITIONS = frozenset({EXPECT, WATCHED, AT, REPLY, UNWRITTEN, WRITTEN})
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

LONG_WORDS, LONG_CHARACTERS = 64 * 1024, 3 * 2**20
"""A request with more words or characters is worth measuring."""

_COUNTS = {str(count): count for count in range(1000)}
_COUNT_DIGITS_MAX = 18


class LongRequest(tuple[str, ...]):  # noqa: SLOT001 - a tuple can have no further slots
    """
    A pipeline or a script's request that a thread has measured, so that the server's loop need not.

    It equals the plain tuple and has the same effect, but servers let such requests take turns, and
    save them in the background.

    State: a pipeline's unpacked *parts* and their *names*; its *characters*, and its *size* as
    JSON; and what else was *found* out about it.
    """

    def __init__(self, _words: Iterable[str]) -> None:
        """Measure the request; ValueError if it is malformed."""
        self.parts = _one_by_one(self) if self[0] in NAMES else ()
        self.names = frozenset(part[0] for part in self.parts)
        self.characters = sum(map(len, self))
        self.size = 1 + sum(bytes_of_content(tuple(some)) - 1 for some in pieces_of(self))
        self._found: dict[Hashable, Any] = {}

    @override
    def __iter__(self) -> Iterator[str]:
        return interruptible(self)

    def once(self, topic: Hashable, find: Callable[[Command], T]) -> T:
        """Return what *find* makes of this request, and remember that under *topic*."""
        if topic not in self._found:
            self._found[topic] = find(self)
        found: T = self._found[topic]
        return found


def measured(command: Command, machine: StateMachine | None = None) -> Command:
    """Return *command* as a :class:`LongRequest` if it is one, with its keys in *machine*."""
    if (command[0] not in NAMES and command[0] != SCRIPT) or (
        len(command) <= LONG_WORDS and characters_in(command) <= LONG_CHARACTERS
    ):
        return command
    try:
        long = command if type(command) is LongRequest else LongRequest(command)
    except ValueError:
        return command
    if machine is not None and machine.is_built_in and command[0] != READS:
        machine.keys_of_all([long])
    return long


def characters_in(command: Command) -> int:
    """Return the number of characters in all words of *command*."""
    return command.characters if type(command) is LongRequest else sum(map(len, command))


def names_in(command: Command) -> Collection[str]:
    """Return the names of the commands in *command*, perhaps among other words: that is quicker."""
    return command.names if type(command) is LongRequest else command


def pack(commands: Sequence[Command], *, reads: bool) -> Command:
    """
    Pack *commands* into one, each preceded by its word count.

    *reads* says that all of them are reads.

    >>> pack([("SET", "a", "1"), ("GET", "a")], reads=False)
    ('PIPELINE', '3', 'SET', 'a', '1', '2', 'GET', 'a')
    """
    return _packed(READS if reads else PIPELINE, commands)


def _packed(name: str, commands: Iterable[Command]) -> Command:
    def pieces() -> Iterator[Command]:
        yield (name,)
        for command in commands:
            yield (str(len(command)),)
            yield command

    # Without a list in between, which takes long to copy and to free if it has millions of words.
    return tuple(chain.from_iterable(pieces()))


def pack_transaction(watched: Mapping[str, str | None], commands: Sequence[Command]) -> Command:
    """
    Pack *commands* into one that runs only if each *watched* key still has its value.

    >>> pack_transaction({"a": "1", "b": None}, [("INCR", "a")])
    ('TRANSACTION', '3', 'WATCHED', 'a', '1', '2', 'WATCHED', 'b', '2', 'INCR', 'a')
    """
    return pack_conditional([expect_value(*item) for item in watched.items()], commands)


def pack_conditional(conditions: Iterable[Command], commands: Sequence[Command]) -> Command:
    """Pack *commands* into one that runs only if all *conditions* hold, or else returns None."""
    return _packed(TRANSACTION, chain(conditions, commands))


def expect(read: Command, result: Result) -> Command:
    """
    Return the condition that *read* still has this *result*, which is not part of the condition.

    It needs a machine that :func:`knows_fingerprints`.
    """
    return (EXPECT, fingerprint(result), *read)


def expect_value(key: str, text: str | None) -> Command:
    """Return the condition that *key* has the value *text*, or is missing if that is None."""
    return (WATCHED, key) if text is None else (WATCHED, key, text)


def expect_unwritten(link: int, names: Iterable[str]) -> Command:
    """Return the condition that no key with these stored *names* was written after *link*."""
    return UNWRITTEN, str(link), *names


def watch_in(command: Command) -> tuple[int, Command] | None:
    """
    Return the link and the names of a valid transaction's :data:`UNWRITTEN`, if it has one.

    >>> watch_in(pack_conditional([expect_unwritten(7, ["a", "b"])], [("INCR", "a")]))
    (7, ('a', 'b'))
    """
    if command[0] != TRANSACTION or command[2:3] != (UNWRITTEN,):
        return None
    return int(command[3]), command[4 : 2 + int(command[1])]


def unpack(pipeline: Command) -> tuple[Command, ...]:
    """
    Return the commands that :func:`pack` put into *pipeline*; ValueError if it is malformed.

    >>> unpack(("READS", "2", "GET", "a", "1", "DBSIZE"))
    (('GET', 'a'), ('DBSIZE',))
    """
    if type(pipeline) is LongRequest:
        return pipeline.parts
    end = len(pipeline)
    step = 1 + _COUNTS.get(pipeline[1], 0) if 1 < end <= LONG_WORDS else 0
    if 1 < step < end // step and pipeline[1::step].count(pipeline[1]) * step == end - 1:
        # Many commands of one length are cut five times as fast by columns.
        columns = [pipeline[column::step] for column in range(2, step + 1)]
        return tuple(zip(*columns, strict=True))
    return _one_by_one(pipeline)


def _one_by_one(pipeline: Command) -> tuple[Command, ...]:
    commands = []
    place, end = 1, len(pipeline)
    while place < end:
        begin = place + 1
        place = begin + (_COUNTS.get(pipeline[place]) or _count_in(pipeline[place]))
        if not begin < place <= end:
            raise ValueError(MALFORMED)
        commands.append(pipeline[begin:place])
    return tuple(commands)


def _count_in(word: str) -> int:
    """Parse a number of words. Which other texts int() takes depends on the server's Python."""
    return int(word) if word.isascii() and len(word) <= _COUNT_DIGITS_MAX else 0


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
    if condition[0] == UNWRITTEN:
        # As the last word, the stored name of an empty key would pass for the tag of a database.
        return PRESENT, *condition[2:], f"{LIMIT}{VALUE_BYTES_DEFAULT}"
    return ("GET", *condition[1:2]) if condition[0] == WATCHED else condition[2:]


def each_in(pipeline: Command, change: Callable[[Command], Command]) -> Command:
    """Return *pipeline* with each command changed; as it is, if it is malformed."""
    conditions, commands = parts_of(pipeline)
    if commands == (pipeline,):
        return pipeline
    return _packed(pipeline[0], chain(conditions, map(change, commands)))


def is_effects(command: Command) -> bool:
    """Tell whether *command* is a transaction with a :data:`REPLY`."""
    return command[0] == TRANSACTION and command[2:3] == (REPLY,)


def knows_watches(machine: StateMachine) -> bool:
    """Tell whether all proposers of a chain with *machine* check the condition UNWRITTEN."""
    return machine.is_built_in and machine.version >= EIGHTH_VERSION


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
