"""Runs a long read in short steps, so that the server can do other work between them."""

from collections.abc import Mapping
from math import inf

from multipaxos.machines.execution.pipelined import (
    has_one_bound,
)
from multipaxos.machines.execution.running import (
    memory_of,
    run,
)
from multipaxos.machines.internal_errors import contain
from multipaxos.machines.keyed import WALKING, KeyedMachine
from multipaxos.machines.keyspace.databases import (
    untagged,
)
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.steps import ScanOrder, Steps
from multipaxos.machines.keyspace.work import (
    BRIEF_WORK,
    NOT_BRIEF,
    TooCostlyError,
)
from multipaxos.machines.pipelines import (
    READS,
    commands_of,
    knows_databases,
)
from multipaxos.machines.state_machine import (
    Command,
    Failure,
    Result,
    State,
)
from multipaxos.machines.texts.patterns import work_to_compile
from multipaxos.machines.texts.sizes import (
    REPLY_CHARACTERS_MAX,
    TOO_LONG,
    characters_of,
)

TOO_MUCH_TO_READ = Failure(
    "REFUSED this read would take too much of the server's memory: ask for less"
)
TOO_INTRICATE = Failure(
    "REFUSED this pattern has too many ranges, and would take too long to compile"
)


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
        keys.held = min(keys.held, held + memory_of(results[-1]))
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
