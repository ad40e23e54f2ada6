"""
Runs a request: a single command, a pipeline, a transaction, or the writes of a script.

A request runs atomically in a *keyspace*, which is a private working copy of the state. The clock
does not advance while it runs. If the request is too costly, exceeds the storage quota or hits a
bug of ours, the keyspace is discarded, so nothing of the request remains.

*Work* is an estimate of the time that commands take, in units of about a nanosecond.

A request is a tuple of *words* (strings). The *machine* is the state machine that applies it. Older
versions of the machine are still needed, to replay old entries of the replicated log.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import chain, dropwhile, filterfalse
from math import inf
from operator import itemgetter
from typing import TypeAlias, cast

from typing_extensions import override

from multipaxos.machines.commands.locks import concerns
from multipaxos.machines.commands.publishing import has_published
from multipaxos.machines.internal_errors import contain, contain_in_link
from multipaxos.machines.json_values import fingerprint
from multipaxos.machines.keyed import ANNOUNCING, COMMANDS, READING_MORE, WALKING, KeyedMachine
from multipaxos.machines.keyspace import allowances
from multipaxos.machines.keyspace.additions import split_additions
from multipaxos.machines.keyspace.databases import (
    TAG,
    Flushed,
    only,
    split_name,
    stored_name,
    tagged,
    untagged,
)
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.pages import STRING
from multipaxos.machines.keyspace.quota import (
    ENTRY_BYTES,
    MIB,
    SizedState,
    over_quota,
    resized,
    sized_state_of,
)
from multipaxos.machines.keyspace.revocation import survivors
from multipaxos.machines.keyspace.steps import ScanOrder, Steps
from multipaxos.machines.keyspace.work import (
    BRIEF_WORK,
    BYTES_PER_WORK,
    KEY_WORK,
    NOT_BRIEF,
    TOO_COSTLY,
    WORK_MAX,
    TooCostlyError,
)
from multipaxos.machines.pieces import ManyKeys, SeenKeys, characters_in
from multipaxos.machines.pipelines import (
    AT,
    EXPECT,
    MALFORMED,
    NAMES,
    PIPELINE,
    PIPELINE_CHARACTERS_MAX,
    PIPELINE_COMMANDS_MAX,
    READS,
    REPLY,
    TRANSACTION,
    UNWRITTEN,
    WATCHED,
    WRITTEN,
    LongRequest,
    commands_of,
    each_in,
    first_condition_of,
    is_effects,
    knows_databases,
    knows_effects,
    knows_fingerprints,
    knows_transactions,
    knows_watches,
    pack,
    parts_of,
    read_of,
    result_in,
    unpack,
)
from multipaxos.machines.state_machine import (
    FOURTH_VERSION,
    SEVENTH_VERSION,
    Change,
    Command,
    Failure,
    Result,
    State,
    StateMachine,
    apply_safely,
)
from multipaxos.machines.texts import as_text, is_packed, text_of
from multipaxos.machines.texts.patterns import work_to_compile
from multipaxos.machines.texts.sizes import (
    REPLY_CHARACTERS_MAX,
    TOO_LARGE,
    TOO_LONG,
    characters_of,
    compact_value_of,
)
from multipaxos.machines.versions import earlier
from multipaxos.machines.versions.seventh_reserve import reserve_for
from multipaxos.thresholds import LONG_WORDS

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

TOO_MUCH_TO_READ = Failure(
    "REFUSED this read would take too much of the server's memory: ask for less"
)
TOO_INTRICATE = Failure(
    "REFUSED this pattern has too many ranges, and would take too long to compile"
)
NO_READS = Failure("ERR a pipeline of reads holds something else")

Application: TypeAlias = tuple[SizedState, Result, tuple[Command, ...], Sequence[str]]
"""
What applying a request gives: the new state with its size, the request's result, those of its
commands that took effect, and the keys that were written.
"""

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


def inner(machine: StateMachine) -> StateMachine:
    """Unwrap *machine* if it is a :class:`Pipelined`; otherwise return it as it is."""
    return machine.machine if isinstance(machine, Pipelined) else machine


def has_reserve(machine: StateMachine) -> bool:
    """
    Tell whether *machine* lets some requests exceed the storage quota.

    Without that, workers could not drain a job queue that has filled the store.
    """
    return machine.is_built_in and machine.version >= SEVENTH_VERSION


def is_bounded(machine: StateMachine) -> bool:
    """
    Tell whether *machine* is of a version that limits the estimated running time of a request.

    These versions also accept the AT clause, which sets the time at which a transaction runs.
    """
    return machine.is_built_in and machine.version >= FOURTH_VERSION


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


# ------------------------------------------------------------------------------------ in a keyspace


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
            keys.time = _time_of(conditions, keys.time)
        if conditions[0][0] == REPLY:
            # These are a script's writes. The server that ran the script has already enforced the
            # limits of scripts, so no limit applies here.
            keys.work_max = keys.charge_max = keys.held_max = inf
            keys.repeats_script = True
            machine.results_in(keys, commands)
            return conditions[0][1:]
    perform = partial(machine.results_in, keys)
    if keys.work_max > BRIEF_WORK and machine.is_built_in and machine.version >= SEVENTH_VERSION:
        keys.free_bytes = BUILT_BYTES_MAX + BYTES_PER_CHARACTER * characters_in(command)
        perform = partial(_results_within_memory, machine, keys)
    return _results(machine, command[0], commands, perform)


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
            size = BYTES_PER_CHARACTER * max(0, keys.growth - growth) + sum(map(_bytes_of, found))
            keys.build(min(size, BYTES_PER_WORK * (keys.spent - spent)))
    return results


def _bytes_of(result: Result) -> int:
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


def _may_write(machine: StateMachine, command: Command) -> bool:
    """
    Tell whether *command* may be a write, given that *machine* does not list it as a read.

    If a built-in machine does not know the command at all, the command is assumed to be a read from
    a later version. Only that command then fails, and the rest of its pipeline still runs.
    """
    return not machine.is_built_in or command[0] in machine.forms


def _results(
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


def command_from(machine: StateMachine, name: str, arguments: Iterable[bytes]) -> Command:
    """
    Convert the bytes that a client has sent into a command, which consists of strings.

    For a built-in machine, binary values are encoded in base64. In all other arguments, such as
    keys, only the bytes that are not valid UTF-8 are escaped, so that the argument stays readable.
    See :mod:`multipaxos.machines.texts`.
    """
    keyed = inner(machine)
    if not (is_bounded(machine) and isinstance(keyed, KeyedMachine)):
        return (name, *map(text_of, arguments))
    if name in NAMES and (plain := _plain_texts(arguments := [*arguments])):
        return (name, *plain)
    # Encoding in base64 ("packing") is quick, and escaping is slow. So first pack every binary
    # argument. Afterwards, escape only the arguments that are not stored values, such as keys.
    command = (name, *map(compact_value_of, arguments))
    if not any(map(is_packed, command)):
        return command
    if name not in NAMES:
        return _with_escapes(keyed, command)
    with suppress(ValueError):
        commands = [_with_escapes(keyed, one) for one in unpack(command)]
        return (name, *pack(commands, reads=False)[1:])
    return command  # The pipeline is malformed, and will be refused later.


def _plain_texts(words: Sequence[bytes]) -> list[str] | None:
    """Decode all *words* in one go; None unless they are short, and ASCII without zeros."""
    if len(words) > LONG_WORDS or sum(map(len, words)) > PIPELINE_CHARACTERS_MAX:
        return None
    joined = b"".join(words)
    return [*map(bytes.decode, words)] if joined.isascii() and 0 not in joined else None


def _with_escapes(machine: KeyedMachine, command: Command) -> Command:
    """
    Return *command* with its base64-encoded ("packed") arguments converted to escaped text.

    Arguments that are values, such as the value of SET, are left as they are.
    """
    if machine.with_key(command) != command:
        # The command has no key, which only the state machine called "register" allows. All its
        # arguments are therefore values, and none needs converting.
        return command
    declared = machine.commands.get("SET" if command[0] == WATCHED else command[0])
    is_value = declared.syntax.is_value if declared else lambda _: False
    words = (word if is_value(at) else as_text(word) for at, word in enumerate(command[1:]))
    return (command[0], *words)


def in_database(machine: StateMachine, command: Command, database: int) -> Command:
    """
    Rewrite *command* so that it runs in the database with the number *database*.

    *command* must be valid, and *machine* must be built in. In a pipeline or transaction, each
    command and each condition is rewritten separately.
    """
    name = command[0]
    if not database:
        return command
    if name in COMMANDS and not COMMANDS[name].publishes:
        return tagged(cast("KeyedMachine", inner(machine)).with_key(command), database)
    if name in NAMES:
        parts = [in_database(machine, part, database) for part in unpack(command)]
        return (name, *pack(parts, reads=False)[1:])
    if name == EXPECT:
        return (*command[:2], *in_database(machine, read_of(command), database))
    return (name, stored_name(database, command[1]), *command[2:]) if name == WATCHED else command


def cleared_by(machine: StateMachine, requests: Iterable[Command]) -> frozenset[int]:
    """Return the numbers of the databases that *requests* flush. *machine* must be built in."""
    keyed = cast("KeyedMachine", inner(machine))
    commands = chain.from_iterable(map(commands_of, requests))
    return frozenset(chain.from_iterable(map(keyed.cleared_by, commands)))


def flushed_by(
    machine: StateMachine, requests: Sequence[Command], after: SizedState
) -> Flushed | None:
    """
    Return the databases flushed by *requests*, and the keys that the requests may have written.

    *after* is the state once the requests have run. Return None if *machine* does not support
    multiple databases.
    """
    keyed = inner(machine)
    if not (knows_databases(machine) and isinstance(keyed, KeyedMachine)):
        return None
    commands, cleared = chain.from_iterable(map(commands_of, requests)), cleared_by(keyed, requests)
    names = {*chain.from_iterable(map(keyed.keys, commands))}
    if not keyed.coding.spares_valkeys:
        names = {name for name in names if split_name(name)[0] not in cleared}
    for number in cleared:
        entries = only(after.state, number)
        left: Iterable[str] = entries
        if keyed.coding.spares_valkeys:
            # A Valkey's keys are unchanged, and too many to list. Only locks have survived besides.
            left = dict(survivors(0, entries, after.notable_of(number).keys))
        names.update(stored_name(number, key) for key in left)
    return Flushed(cleared, tuple(sorted(names)))


def walk(
    machine: KeyedMachine,
    state: State,
    read: Command,
    orders: Mapping[int, ScanOrder],
    bytes_max: int | None = None,
) -> Steps[Result]:
    """
    Run *read*, a read-only command or pipeline, as a generator that pauses after each short step.

    *orders* maps a database's number to an index of its keys, which speeds up SCAN. A database need
    not have an index.

    Only a command that visits all keys can pause. If any other takes long, the result is NOT_BRIEF,
    unless *bytes_max* is given. The read may then take any time, and that much memory.
    """
    keys, results, characters_left = (
        machine.keyspace_of(state),
        list[Result](),
        REPLY_CHARACTERS_MAX,
    )
    keys.held_max = bytes_max or keys.held_max
    is_brief = bytes_max is None and has_one_bound(machine)
    for command in commands_of(read):
        if characters_left < 0:
            return TOO_LONG
        held = keys.held
        keys.work_max = keys.spent + BRIEF_WORK if is_brief and command[0] not in WALKING else inf
        try:
            results.append((yield from _walk_one(machine, keys, command, orders)))
        except TooCostlyError:
            return NOT_BRIEF if is_brief else TOO_MUCH_TO_READ
        except Exception as error:  # noqa: BLE001 - it is contained
            results.append(contain(error))
        keys.select(0)
        keys.held = min(keys.held, held + _bytes_of(results[-1]))
        characters_left -= characters_of(results[-1])
        yield
    return tuple(results) if read[0] == READS else results[0]


def _walk_one(
    machine: KeyedMachine, keys: Keyspace, command: Command, orders: Mapping[int, ScanOrder]
) -> Steps[Result]:
    declared = machine.commands.get(command[0])
    if declared is None or not declared.walks or machine.refusal(command) is not None:
        return run(machine, keys, command)
    if max(map(work_to_compile, command)) > BRIEF_WORK:
        # Refuse a pattern that takes too long to compile, because compiling cannot be paused.
        return TOO_INTRICATE
    bare, database = untagged(command) if knows_databases(machine) else (command, 0)
    keys.select(database)
    keys.order = orders.get(database)
    result: Result = yield from declared.function(keys, *declared.syntax.parse(bare))
    return result


# --------------------------------------------------------------------------------------- on a state


def _run_unit(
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


def _applied(
    machine: StateMachine, before: SizedState, command: Command, time: int, ran: Keyspace | None
) -> tuple[SizedState, Result, Keyspace | None]:
    """
    Apply *command*, and return the new state, the result, and the Keyspace that was used.

    A Keyspace is a working copy of the state. None is returned in its place if the command is an
    invalid pipeline or too costly, or if it ran without a Keyspace, as the commands of a user's
    machine do.

    If *command* holds a script's writes, the caller may pass the script's Keyspace as *ran*. The
    writes are already in that Keyspace, so they are not run again.
    """
    keyed: KeyedMachine | None = getattr(machine, "own_keyed", None)
    state = before.state
    # apply_safely() handles two cases: a user's machine, and an invalid command in versions 1 to 3
    # of a built-in machine. Later versions need no check here: they validate a command as it runs.
    if keyed is None or (keyed.version < FOURTH_VERSION and machine.refusal(command)):
        after, result = apply_safely(machine.at(time), state, command)
        named = machine.keys_of_all([command]) if machine.is_keyed else None
        return before if after is state else resized(before, after, named), result, None
    if ran is not None:
        return sized_state_after(keyed, before, ran), result_in(command), ran
    if command[0] not in NAMES:
        own = Keyspace(state, time, keyed.coding, before)
        try:
            result = keyed.result_in(own, command)
        except TooCostlyError:
            return before, TOO_COSTLY, None
        return sized_state_after(keyed, before, own), result, own
    is_checked = keyed is not machine and (
        not first_condition_of(command) or (is_effects(command) and knows_effects(keyed))
    )
    keys, result = None, None
    if is_checked or not machine.refusal(command):
        new_keyspace = partial(Keyspace, state, time, keyed.coding, before)
        keys, result = _run_unit(keyed, new_keyspace, command)
    if not _has_succeeded(result) and (fault := machine.refusal(command)):
        return before, Failure(fault), None
    return before if keys is None else sized_state_after(keyed, before, keys), result, keys


def sized_state_after(keyed: KeyedMachine, before: SizedState, keys: Keyspace) -> SizedState:
    """
    Return the new state with its size, once commands have run in the working copy *keys*.

    *before* is the state from which the copy was made.
    """
    entries = keys.finish()
    if entries is None:
        return before
    after = keyed.state_of(entries)
    if keys.notable is None or after is not entries:
        # The size cannot be updated incrementally if the old or the new state is not a Map, so
        # measure it from scratch. This happens in the state machine called "register": while it
        # holds only one value, its state is that bare value.
        return before if after is before.state else sized_state_of(after)
    era = keys.new_era or before.era
    return SizedState(
        after,
        before.bytes + keys.growth,
        keys.notable,
        era,
        before.replaced + keys.replaced,
        keys.shares_after(before),
    )


def _has_succeeded(result: Result) -> bool:
    """Tell whether a pipeline's *result* shows that its commands have run and none has failed."""
    return type(result) is tuple and bool(result) and Failure not in map(type, result)


def apply_within(
    quota_mib: int,
    machine: StateMachine,
    before: SizedState,
    command: Command,
    time: int,
    ran: Keyspace | None = None,
) -> Application:
    """
    Apply *command* to the state *before*, unless the new state would exceed the storage quota.

    *quota_mib* is the quota in MiB, or 0 for no quota. *time* is when the command runs.

    A transaction is refused as a whole, whereas each command of a pipeline is refused or applied by
    itself. Likewise, a bug in one command fails a whole transaction, but in a pipeline it fails
    only that command.

    If *command* holds the writes of a script that ran on this server, the caller may pass the
    script's working copy of the state as *ran*. The writes are then not run again.
    """
    try:
        if application := _applied_whole(quota_mib, machine, before, command, time, ran):
            return application
        failure = over_quota(quota_mib)
    except Exception as error:
        if getattr(machine, "own_keyed", None) is None:
            raise  # The wrapper in guard.py handles the errors of a user's machine.
        failure = contain_in_link(error)
    steps = machine.steps(command)
    if steps == (command,):
        return before, failure, (), ()
    results: list[Result] = []
    applied: list[Command] = []
    written: list[str] = []
    for step in steps:
        before, result, done, names = apply_within(quota_mib, machine, before, step, time)
        results.append(result)
        applied += done
        written += names
    return before, tuple(results), tuple(applied), written


def _applied_whole(
    quota_mib: int,
    machine: StateMachine,
    before: SizedState,
    command: Command,
    time: int,
    ran: Keyspace | None,
) -> Application | None:
    """Apply all of *command*; return None if the state would exceed its quota."""
    free_bytes = quota_mib * MIB - before.bytes if quota_mib else inf
    if command[0] in NAMES and _exceeds_by_guess(machine, command, free_bytes):
        return None
    after, result, keys = _applied(machine, before, command, time, ran)
    written = () if keys is None else keys.written
    if after is before:
        if keys is not None and keys.new_era:
            before = replace(before, era=keys.new_era)
        applied = (command,) if has_published(machine, command, result) else ()
        return before, result, applied, written
    if keys is None or machine.version < FOURTH_VERSION:
        fits = after.bytes - before.bytes <= max(0, free_bytes)
    else:
        # A pipeline must be within the quota after each of its commands, so check its peak growth.
        # Any other request need only be within the quota at its end.
        #
        # ENTRY_BYTES is a margin for the state machine called "register". Its state grows by that
        # much when a second key is added, because the state changes from a bare value into a Map.
        fits = keys.peak + ENTRY_BYTES <= free_bytes or (
            command[0] != PIPELINE
            and after.bytes - before.bytes - keys.exempt <= max(0, free_bytes)
        )
    if not fits and keys is not None and command[0] != PIPELINE and has_reserve(machine):
        commands = commands_of(command)
        if machine.version == SEVENTH_VERSION:
            reserve = reserve_for(before.state, keys, commands, machine.keys(command), quota_mib)
        else:
            reserve = max((split_additions(one)[1].reserve for one in commands), default=0)
        fits = after.bytes - before.bytes - keys.exempt <= free_bytes + reserve
    return (after, result, (command,), written) if fits else None


def _exceeds_by_guess(machine: StateMachine, pipeline: Command, free_bytes: float) -> bool:
    """
    Tell whether to refuse *pipeline* without running it, on an estimate that it exceeds the quota.

    The estimate is used in only two cases: for an invalid pipeline, and in the oldest versions of
    the state machine, which do not measure the state's growth while commands run.
    """
    return earlier.exceeds_by_padding(pipeline, free_bytes) and (
        not is_bounded(machine) or machine.refusal(pipeline) is not None
    )


def _announced(machine: KeyedMachine, state: State, transaction: Command) -> Iterator[Change]:
    """
    Yield the notifications that *transaction* sends to clients, apart from changes of values.

    For example, releasing a lock notifies its next holder. The notifications depend on the state
    after each command, so the commands that lead to them are applied again, one by one.
    """
    conditions, commands = parts_of(transaction)
    if not ANNOUNCING.isdisjoint(map(itemgetter(0), commands)):
        machine = machine.at(_time_of(conditions, machine.time))
        for command in _leading_to_announcements(machine, commands):
            before, (state, _) = state, machine.apply(state, command)
            yield from machine.announcements(before, state, command)


def _leading_to_announcements(machine: KeyedMachine, commands: Sequence[Command]) -> list[Command]:
    """Return those *commands* that notify, and the earlier ones on which they depend."""
    needed: set[str] = set()
    found: list[Command] = []
    backwards = dropwhile(lambda command: command[0] not in ANNOUNCING, reversed(commands))
    for command in backwards:
        names = machine.keys_of_all([command])
        if names is None or command[0] in ANNOUNCING or any(concerns(one, needed) for one in names):
            found.append(command)
            needed.update(names or ())
            if names is None or command[0] in READING_MORE:
                found += backwards  # It may depend on any key.
    return found[::-1]


def _time_of(conditions: Iterable[Command], otherwise: int) -> int:
    return next((int(one[1]) for one in conditions if one[0] == AT), otherwise)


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
        there = object.__new__(type(self))
        there.__dict__ = {**self.__dict__, "machine": self.machine.at(time)}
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
                keys, result = _run_unit(self.machine, new_keyspace, command)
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

        result = _results(self.machine, command[0], commands_of(command), perform)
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
        """Return what *command* changed; a key that a pipeline changed twice appears once."""
        if command[0] not in self._names:
            return self.machine.changes(before, after, command)
        machine, commands = self.machine, commands_of(command)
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
        return *merged, *(() if keyed is None else _announced(keyed, before, command))
