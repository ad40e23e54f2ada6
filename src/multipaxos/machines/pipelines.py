"""
Pipelines and transactions: several commands that are replicated as one request.

As in Redis, a pipeline is a series of commands that a client sends without waiting for the replies.
Replicating them together saves overhead: they share one place in the server's queue, one request
id, and one result that the servers remember for a retry. A transaction is a pipeline that begins
with conditions.

On the wire and on disk, such a request is one flat tuple of strings: its kind, and then each of its
conditions and commands, preceded by its length. Only this module knows that layout.
"""

from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Any, NamedTuple, TypeVar

from multipaxos.machines.chunking import MeasuredRequest, chunks_of
from multipaxos.machines.json_values import fingerprint
from multipaxos.machines.state_machine import Command, Failure, Result, StateMachine
from multipaxos.machines.texts.sizes import SIZE_LIMIT_PREFIX, VALUE_BYTES_DEFAULT, json_size
from multipaxos.machines.version_gates import SinceVersion
from multipaxos.thresholds import LARGE_ARGUMENT_COUNT, LARGE_CHARACTERS

T = TypeVar("T")

PIPELINE = "PIPELINE"
READ_PIPELINE = "READS"
"""The name of a pipeline that holds only reads."""
TRANSACTION = "TRANSACTION"
"""The name of a pipeline that begins with conditions, and runs only if they all hold."""
EXPECT = "EXPECT"
"""
The name of a transaction's condition that compares a read's result with an expected result.

The first argument is the hash of the expected result. The remaining arguments are the read command.
"""
WATCHED = "WATCHED"
"""
The name of a transaction's condition that compares a key's value with an expected value.

The key and the expected value follow. If the value is omitted, the key must not exist.
"""
AT_TIME = "AT"
"""
The name of a pseudo-condition that tells a transaction's commands what the current time is.

When a script's commands are run again, this makes them see the same time as in the first run.
"""
SCRIPT_REPLY = "REPLY"
"""
The name of a pseudo-condition that marks a transaction's commands as the writes of a script.

The remaining arguments of the condition hold the script's result. It is always the first condition
of its transaction.
"""
UNWRITTEN = "UNWRITTEN"
"""
The name of the condition that implements WATCH.

The number of a log entry and the watched keys follow. The condition requires that none of the keys
was written after that entry. It is always the first condition of its transaction.

Only the server that adds the transaction to the replicated log can check the condition, and it does
so beforehand. So when a transaction from the log is applied, the condition always counts as true:
see :mod:`multipaxos.chain.watches`.
"""
WRITTEN = "WRITTEN"
"""The name of a condition that never holds. It records that a watched key was written."""
ABORTED_TRANSACTION = TRANSACTION, "1", WRITTEN
"""
A transaction that has no commands and always fails.

If a watched key was written, the server logs this in place of the client's transaction.
"""
PRESENT = "PRESENT"
"""The name of an internal variant of EXISTS that accepts keys from several databases at once."""
CONDITIONS = frozenset({EXPECT, WATCHED, AT_TIME, SCRIPT_REPLY, UNWRITTEN, WRITTEN})
STEPWISE_MARKER = "multipaxos: watchers see each step"
"""Marks a transaction whose intermediate values are reported; see :func:`mark_stepwise`."""
SCRIPT = "SCRIPT"
"""
The name of a request to run a Lua script.

No state machine ever sees such a request. One server runs the script, and adds a transaction to the
replicated log in place of the request. That transaction holds the script's writes and its result
(see :data:`SCRIPT_REPLY`).
"""
PIPELINE_NAMES = frozenset({PIPELINE, READ_PIPELINE, TRANSACTION})
"""The names of all pipelines. No built-in state machine has commands of these names."""

PIPELINE_COMMANDS_MAX = 128
"""The maximum number of commands that a server combines into one pipeline."""
PIPELINE_CHARACTERS_MAX = 16 * 1024
"""
The approximate limit on the number of characters in a pipeline that a server forms.

The first command is always included, even if it alone exceeds the limit.
"""

BATCH_SUBCOMMAND = "TOGETHER"
"""The subcommand with which a client library sends the commands of many callers as one batch."""
PLACEHOLDER_COMMAND = ("ALONE",)
"""
A placeholder for an invalid command in a pipeline, or for a whole pipeline that must be divided.

No state machine knows it, so it fails.
"""
RESEND_ALONE = Failure("ERR unknown command 'ALONE'")
"""
The result of the placeholder :data:`PLACEHOLDER_COMMAND`.

A caller that gets this result resends its original command alone, to get the real error.
"""

MALFORMED = "ERR what stands in the pipeline cannot be told apart"

_COUNTS = {str(count): count for count in range(1000)}
_COUNT_DIGITS_MAX = 18


class RequestParts(NamedTuple):
    """What a request consists of. Only a transaction has conditions."""

    conditions: tuple[Command, ...]
    commands: tuple[Command, ...]


_recent_parts: dict[int, tuple[Command, RequestParts]] = {}
"""
A cache of the last few short transactions with their parts, by ``id()``.

A server asks for a transaction's parts a dozen times. Each entry keeps its transaction alive, so no
other object can have the same identity.
"""
_RECENT_MAX = 64
_RECENT_CHARACTERS_MAX = 32 * 1024


class WatchCondition(NamedTuple):
    """What a transaction watches: the keys given to WATCH, and since which log entry."""

    link: int
    """The number of an entry in the replicated log. Any later write to the keys fails the WATCH."""
    keys: Command
    """The watched keys, each with the prefix of its database."""


class LargeRequest(MeasuredRequest):
    """
    A large request (a command, pipeline or script) with its size and its parts already computed.

    A background thread computes them, so that the event loop does not have to. The object equals
    the plain tuple of its arguments, and has the same effect on the state.

    Servers check for this class, and take care that such a request does not delay others. For
    example, they write it to disk in the background.
    """

    def __init__(self, _arguments: Iterable[str]) -> None:
        """Measure the request; ValueError if it is malformed."""
        self.parts = _unpack_sequentially(self) if self[0] in PIPELINE_NAMES else ()
        """The conditions and commands of a pipeline."""
        self.command_names = frozenset(part[0] for part in self.parts or [self])
        self.characters = sum(map(len, self))
        self.json_bytes = 1 + sum(json_size(tuple(chunk)) - 1 for chunk in chunks_of(self))
        self._cache: dict[Hashable, Any] = {}

    def cached(self, cache_key: Hashable, compute: Callable[[Command], T]) -> T:
        """Return ``compute(self)``, which is called only once for each *cache_key*."""
        if cache_key not in self._cache:
            self._cache[cache_key] = compute(self)
        value: T = self._cache[cache_key]
        return value


def measure_if_large(command: Command, machine: StateMachine | None = None) -> Command:
    """
    Return *command* as a :class:`LargeRequest` if it is long and well-formed, or else unchanged.

    If *machine* is one of the built-in state machines and *command* is a write, also compute the
    keys that *command* names, and cache them in the LargeRequest.
    """
    if len(command) <= LARGE_ARGUMENT_COUNT and sum(map(len, command)) <= LARGE_CHARACTERS:
        return command
    try:
        large_request = command if type(command) is LargeRequest else LargeRequest(command)
    except ValueError:
        return command
    if machine is not None and machine.is_built_in and not machine.is_read(command):
        machine.keys_of_all([large_request])
    return large_request


def possible_command_names(command: Command) -> Collection[str]:
    """
    Return a collection that contains the name of every command in the request *command*.

    The collection may contain the arguments too, because leaving them out would mean unpacking the
    request.
    """
    return command.command_names if type(command) is LargeRequest else command


def pack_pipeline(commands: Sequence[Command], *, reads: bool) -> Command:
    """
    Pack *commands* into one flat tuple, in which each command is preceded by its length.

    Pass ``reads=True`` if all the commands are read-only.

    >>> pack_pipeline([("SET", "a", "1"), ("GET", "a")], reads=False)
    ('PIPELINE', '3', 'SET', 'a', '1', '2', 'GET', 'a')
    """
    return _pack(READ_PIPELINE if reads else PIPELINE, commands)


def _pack(name: str, commands: Iterable[Command]) -> Command:
    def chunks() -> Iterator[Command]:
        yield (name,)
        for command in commands:
            yield (str(len(command)),)
            yield command

    # Avoid an intermediate list: with millions of arguments, it would take long to copy and to
    # free.
    return tuple(chain.from_iterable(chunks()))


def pack_transaction(watched: Mapping[str, str | None], commands: Sequence[Command]) -> Command:
    """
    Pack *commands* into a transaction that runs only if certain keys have the expected values.

    *watched* maps each of those keys to its expected value, or to None if it must not exist.

    >>> pack_transaction({"a": "1", "b": None}, [("INCR", "a")])
    ('TRANSACTION', '3', 'WATCHED', 'a', '1', '2', 'WATCHED', 'b', '2', 'INCR', 'a')
    """
    return pack_conditional_transaction([expect_value(*item) for item in watched.items()], commands)


def pack_conditional_transaction(
    conditions: Iterable[Command], commands: Sequence[Command]
) -> Command:
    """
    Pack *commands* into a transaction that runs only if all *conditions* hold.

    Otherwise its result is None.
    """
    return _pack(TRANSACTION, chain(conditions, commands))


def expect_result(read: Command, result: Result) -> Command:
    """
    Return a condition for a transaction: the command *read* must still return *result*.

    Only a hash of the result is stored in the condition. Use this only with a state machine for
    which :func:`supports_fingerprints` is true.
    """
    return (EXPECT, fingerprint(result), *read)


def expect_value(key: str, text: str | None) -> Command:
    """Return the condition that *key* has the value *text*, or is missing if that is None."""
    return (WATCHED, key) if text is None else (WATCHED, key, text)


def expect_unwritten(link: int, key_names: Iterable[str]) -> Command:
    """
    Return a condition for a transaction: no key in *key_names* was written after a given log entry.

    *link* is the number of that entry. Each key in *key_names* includes the prefix of its database.
    """
    return UNWRITTEN, str(link), *key_names


def mark_stepwise(writes: Sequence[Command]) -> list[Command]:
    """
    Return *writes*, marked so that clients that follow changes see the effect of each write.

    Otherwise they see only the last value that a transaction gives a key. The marker is a leading
    compare-and-set that can change nothing and needs no further permissions, so all versions of the
    state machine accept it.
    """
    first_key = writes[0][1]
    return [("CAS", first_key, STEPWISE_MARKER, STEPWISE_MARKER), *writes]


def is_stepwise(commands: Sequence[Command], machine: StateMachine) -> bool:
    """Return whether *commands* come from :func:`mark_stepwise`, and *machine* supports that."""
    is_supported = machine.is_built_in and machine.version >= SinceVersion.STEPWISE_CHANGES
    return is_supported and any(
        command[2:4] == (STEPWISE_MARKER, STEPWISE_MARKER) for command in commands[:1]
    )


def parse_watch(condition: Command) -> WatchCondition | None:
    """Parse a *condition* made by :func:`expect_unwritten`; return None for any other."""
    return WatchCondition(int(condition[1]), condition[2:]) if condition[0] == UNWRITTEN else None


def first_condition_of(request: Command) -> str | None:
    """
    Return the name of the first condition in *request*, or None if it has none.

    This is quick, because it does not unpack the request.
    """
    is_conditional = request[0] == TRANSACTION and not CONDITIONS.isdisjoint(request[2:3])
    return request[2] if is_conditional else None


def request_watch(request: Command) -> WatchCondition | None:
    """
    Return the keys that *request* watches, and the number of the log entry where the watch began.

    Return None if the request has no WATCH. The request must be well-formed.

    >>> conditions = [expect_unwritten(7, ["a", "b"])]
    >>> request_watch(pack_conditional_transaction(conditions, [("INCR", "a")]))
    WatchCondition(link=7, keys=('a', 'b'))
    """
    return parse_watch(_first_part(request)) if first_condition_of(request) == UNWRITTEN else None


def pack_script_effects(
    result: Command, writes: Sequence[Command], time: int | None = None
) -> Command:
    """Pack a script's *writes*, its *result* and optionally its *time* into one transaction."""
    if time is None:
        return pack_conditional_transaction([(SCRIPT_REPLY, *result)], writes)
    return pack_conditional_transaction([(SCRIPT_REPLY, *result), (AT_TIME, str(time))], writes)


def is_script_effects(request: Command) -> bool:
    """Return whether *request* was made by :func:`pack_script_effects`."""
    return first_condition_of(request) == SCRIPT_REPLY


def script_result_of(effects: Command) -> Command:
    """
    Return the script's result that the transaction *effects* holds, without unpacking the writes.

    The transaction must have been made by :func:`pack_script_effects`.
    """
    return _first_part(effects)[1:]


def _first_part(request: Command) -> Command:
    return request[2 : 2 + int(request[1])]


def unpack(pipeline: Command) -> tuple[Command, ...]:
    """
    Return the commands that :func:`pack_pipeline` put into *pipeline*; ValueError if malformed.

    >>> unpack(("READS", "2", "GET", "a", "1", "DBSIZE"))
    (('GET', 'a'), ('DBSIZE',))
    """
    if type(pipeline) is LargeRequest:
        return pipeline.parts
    end = len(pipeline)
    step = 1 + _COUNTS.get(pipeline[1], 0) if 1 < end <= LARGE_ARGUMENT_COUNT else 0
    if 1 < step < end // step and pipeline[1::step].count(pipeline[1]) * step == end - 1:
        # A shortcut if all commands have the same length: slice out all first arguments, all
        # second arguments and so on, and zip them. That is five times as fast.
        columns = [pipeline[column::step] for column in range(2, step + 1)]
        return tuple(zip(*columns, strict=True))
    return _unpack_sequentially(pipeline)


def _unpack_sequentially(pipeline: Command) -> tuple[Command, ...]:
    commands = []
    index = 1
    end = len(pipeline)
    while index < end:
        begin = index + 1
        index = begin + (_COUNTS.get(pipeline[index]) or _parse_count(pipeline[index]))
        if not begin < index <= end:
            raise ValueError(MALFORMED)
        commands.append(pipeline[begin:index])
    return tuple(commands)


def _parse_count(argument: str) -> int:
    """
    Parse the length in *argument*; return 0 if *argument* is too long or is not ASCII.

    For such an argument, the result of int() would depend on the version of the server's Python.
    """
    return int(argument) if argument.isascii() and len(argument) <= _COUNT_DIGITS_MAX else 0


def split_request(command: Command) -> RequestParts:
    """
    Split *command* into its conditions and its commands.

    A plain command, or a malformed pipeline, is returned as the only command.
    """
    if command[0] == TRANSACTION and (recent := _recent_parts.get(id(command))):
        return recent[1]
    try:
        parts = unpack(command) if command[0] in PIPELINE_NAMES else (command,)
    except ValueError:
        return RequestParts((), (command,))
    if command[0] != TRANSACTION:
        return RequestParts((), parts)
    count = 0
    while count < len(parts) and parts[count][0] in CONDITIONS:
        count += 1
    request_parts = RequestParts(parts[:count], parts[count:])
    is_short = type(command) is not LargeRequest and len(command) <= LARGE_ARGUMENT_COUNT
    if is_short and sum(map(len, command)) <= _RECENT_CHARACTERS_MAX:
        if len(_recent_parts) >= _RECENT_MAX:
            _recent_parts.clear()
        _recent_parts[id(command)] = command, request_parts
    return request_parts


def commands_of(command: Command) -> tuple[Command, ...]:
    """Return the commands in the pipeline *command*, or else *command* as the only one."""
    return split_request(command).commands if command[0] in PIPELINE_NAMES else (command,)


def is_lease_renewal(request: Command) -> bool:
    """
    Return whether *request* is a transaction of only PEXPIRE, with which recipes renew leases.

    A lease is lost if its renewal waits too long, so such a request bypasses every send window.
    """
    if request[0] != TRANSACTION or "PEXPIRE" not in possible_command_names(request):
        return False
    return all(command[0] == "PEXPIRE" for command in commands_of(request))


def read_for_condition(condition: Command) -> Command:
    """
    Return a command that reads the keys on which *condition* depends.

    For the condition AT, which depends on no key, return the empty tuple.
    """
    if condition[0] == UNWRITTEN:
        # A key must not be the command's last argument. Each key here begins with its database's
        # prefix, so an empty key is just that prefix. A prefix as the last argument would be taken
        # to select the database for the whole command. So append an argument that has no effect:
        # one that sets the size limit for values to its default.
        return PRESENT, *condition[2:], f"{SIZE_LIMIT_PREFIX}{VALUE_BYTES_DEFAULT}"
    return ("GET", *condition[1:2]) if condition[0] == WATCHED else condition[2:]


def map_commands(pipeline: Command, transform: Callable[[Command], Command]) -> Command:
    """
    Return a copy of *pipeline* in which each command is replaced by ``transform(command)``.

    A transaction's conditions stay as they are. A malformed pipeline is returned unchanged.
    """
    conditions, commands = split_request(pipeline)
    if commands == (pipeline,) or (changed := tuple(map(transform, commands))) == commands:
        return pipeline
    return _pack(pipeline[0], chain(conditions, changed))


def supports_watches(machine: StateMachine) -> bool:
    """
    Return whether *machine* supports :data:`UNWRITTEN`, the condition that implements WATCH.

    With such a version, every server checks that condition before it logs a transaction.
    """
    return machine.is_built_in and machine.version >= SinceVersion.CHECKED_WATCHES


def supports_script_effects(machine: StateMachine) -> bool:
    """Return whether *machine* accepts a transaction with a script's writes and its result."""
    return machine.is_built_in and machine.version >= SinceVersion.SCRIPT_EFFECTS


def supports_databases(machine: StateMachine) -> bool:
    """
    Return whether *machine* supports several databases.

    A command selects its database with an extra argument at its end. A machine without that support
    would mistake it for an ordinary argument.
    """
    return machine.is_built_in and machine.version >= SinceVersion.DATABASES


def supports_fingerprints(machine: StateMachine) -> bool:
    """Return whether *machine* has hash comparisons: FINGERPRINT, and the condition EXPECT."""
    return machine.is_built_in and machine.version >= SinceVersion.FINGERPRINTS


def supports_transactions(machine: StateMachine) -> bool:
    """Return whether *machine* supports transactions, as built-in ones do from version 2 on."""
    return machine.is_built_in and machine.version >= SinceVersion.TRANSACTIONS


def has_cost_limit(machine: StateMachine) -> bool:
    """
    Return whether *machine* is of a version that limits the estimated running time of a request.

    These versions also accept the AT clause, which sets the time at which a transaction runs.
    """
    return machine.is_built_in and machine.version >= SinceVersion.BOUNDED_COST


def has_quota_reserve(machine: StateMachine) -> bool:
    """Return whether *machine* lets some requests exceed the storage quota."""
    return machine.is_built_in and machine.version >= SinceVersion.QUOTA_RESERVE
