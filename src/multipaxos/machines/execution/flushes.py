"""Finds the databases that requests clear by FLUSHDB or FLUSHALL, and the keys that remain."""

from collections.abc import Iterable, Sequence
from itertools import chain
from typing import cast

from multipaxos.machines.execution.pipelined import unwrap_machine
from multipaxos.machines.keyed_machine import KeyedMachine
from multipaxos.machines.keyspace.databases import (
    FlushChanges,
    isolate_database,
    qualify_key,
    split_qualified_key,
)
from multipaxos.machines.keyspace.lock_revocation import flush_survivors
from multipaxos.machines.keyspace.quota import (
    SizedState,
)
from multipaxos.machines.pipelines import (
    commands_of,
    supports_databases,
)
from multipaxos.machines.state_machine import Command, StateMachine


def flushed_databases(machine: StateMachine, requests: Iterable[Command]) -> frozenset[int]:
    """
    Return the numbers of the databases that *requests* flush.

    *machine* must be one of our key-value state machines, not a user's own.
    """
    built_in = cast("KeyedMachine", unwrap_machine(machine))
    commands = chain.from_iterable(map(commands_of, requests))
    return frozenset(chain.from_iterable(map(built_in.flushed_databases, commands)))


def flush_changes(
    machine: StateMachine, requests: Sequence[Command], after: SizedState
) -> FlushChanges | None:
    """
    Return the databases flushed by *requests*, and the keys that the requests may have written.

    Each key is *qualified*: prefixed with its database. *after* is the state once the requests have
    run. Return None if *machine* does not support multiple databases.
    """
    built_in = unwrap_machine(machine)
    if not (supports_databases(machine) and isinstance(built_in, KeyedMachine)):
        return None
    commands = chain.from_iterable(map(commands_of, requests))
    cleared = flushed_databases(built_in, requests)
    qualified_keys = {*chain.from_iterable(map(built_in.keys, commands))}
    # Our command ``multipaxos valkey`` stores a Valkey server's data in keys of its own. Whether a
    # flush preserves those keys depends on the state machine's version.
    if not built_in.features.flush_preserves_valkeys:
        qualified_keys = {
            key for key in qualified_keys if split_qualified_key(key)[0] not in cleared
        }
    for database in cleared:
        entries = isolate_database(after.state, database)
        surviving_keys: Iterable[str] = entries
        if built_in.features.flush_preserves_valkeys:
            # The Valkey keys are unchanged, and too many to list. The only other survivors are the
            # keys of distributed locks that clients hold. At time 0, none of them has expired.
            surviving_keys = dict(flush_survivors(0, entries, after.key_index_of(database).keys))
        qualified_keys.update(qualify_key(database, key) for key in surviving_keys)
    return FlushChanges(cleared, tuple(sorted(qualified_keys)))
