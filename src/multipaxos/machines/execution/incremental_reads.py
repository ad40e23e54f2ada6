"""Runs a slow read in short steps, so that the server can do other work between them."""

from collections.abc import Mapping
from math import inf
from typing import NamedTuple

from multipaxos.machines.execution.pipelined import (
    has_uniform_cost_limit,
)
from multipaxos.machines.execution.running import (
    result_memory_bytes,
    run_request,
)
from multipaxos.machines.internal_errors import report_bug
from multipaxos.machines.keyed_machine import SCANNING_COMMANDS, KeyedMachine
from multipaxos.machines.keyspace.cost import (
    QUICK_COST_MAX,
    READ_TOO_SLOW,
    TooCostlyError,
)
from multipaxos.machines.keyspace.databases import (
    split_database,
)
from multipaxos.machines.keyspace.incremental_scan import ScanIndex, Steps
from multipaxos.machines.keyspace.key_order import KeyOrder
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.pipelines import (
    READ_PIPELINE,
    commands_of,
    supports_databases,
)
from multipaxos.machines.state_machine import (
    Command,
    Failure,
    Result,
    State,
)
from multipaxos.machines.texts.patterns import cost_to_compile
from multipaxos.machines.texts.sizes import (
    REPLY_CHARACTERS_MAX,
    REPLY_TOO_LONG,
    result_characters,
)

TOO_MUCH_TO_READ = Failure(
    "REFUSED this read would take too much of the server's memory: ask for less"
)
PATTERN_TOO_COMPLEX = Failure(
    "REFUSED this pattern has too many ranges, and would take too long to compile"
)


class Indexes(NamedTuple):
    """The indexes that speed up a read, by the number of their database. None is required."""

    for_scans: Mapping[int, ScanIndex] = {}
    for_listings: Mapping[int, KeyOrder] = {}


def read_incrementally(
    machine: KeyedMachine,
    state: State,
    read: Command,
    indexes: Indexes,
    bytes_max: int | None = None,
) -> Steps[Result]:
    """
    Run *read*, a read-only command or pipeline, as a generator that pauses after each short step.

    Only a command that may visit all keys can pause. If any other command is slow, the result is
    READ_TOO_SLOW. With *bytes_max*, the read may instead take any time, and that much memory.
    """
    keyspace = machine.keyspace_of(state)
    results: list[Result] = []
    characters_left = REPLY_CHARACTERS_MAX
    keyspace.memory_bytes_max = bytes_max or keyspace.memory_bytes_max
    # Cost is estimated running time. Old versions of the state machine have their own limits on it.
    must_be_quick = bytes_max is None and has_uniform_cost_limit(machine)
    for command in commands_of(read):
        if characters_left < 0:
            return REPLY_TOO_LONG
        memory_before = keyspace.memory_bytes
        if must_be_quick and command[0] not in SCANNING_COMMANDS:
            keyspace.cost_max = keyspace.total_cost + QUICK_COST_MAX
        else:
            keyspace.cost_max = inf
        try:
            result = yield from _run_command(machine, keyspace, command, indexes)
        except TooCostlyError:
            return READ_TOO_SLOW if must_be_quick else TOO_MUCH_TO_READ
        except Exception as error:  # noqa: BLE001 - a bug must not stop the server
            result = report_bug(error)
        results.append(result)
        keyspace.select(0)  # Back to the default database.
        keyspace.scan_index = keyspace.key_order = None
        # Of the memory that the command has used, only its result is still alive.
        retained_bytes = memory_before + result_memory_bytes(result)
        keyspace.memory_bytes = min(keyspace.memory_bytes, retained_bytes)
        characters_left -= result_characters(result)
        yield
    return tuple(results) if read[0] == READ_PIPELINE else results[0]


def _run_command(
    machine: KeyedMachine,
    keyspace: Keyspace,
    command: Command,
    indexes: Indexes,
) -> Steps[Result]:
    declaration = machine.commands.get(command[0])
    if declaration is None or not declaration.scans_keys or machine.refusal(command) is not None:
        return run_request(machine, keyspace, command)
    if max(map(cost_to_compile, command)) > QUICK_COST_MAX:
        # Refuse a pattern that takes too long to compile, because compiling cannot be paused.
        return PATTERN_TOO_COMPLEX
    stripped, database = split_database(command) if supports_databases(machine) else (command, 0)
    keyspace.select(database)
    keyspace.scan_index = indexes.for_scans.get(database)
    keyspace.key_order = indexes.for_listings.get(database)
    result: Result = yield from declaration.function(keyspace, *declaration.syntax.parse(stripped))
    return result
