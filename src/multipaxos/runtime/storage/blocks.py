"""Encodes a state's keys and values in *blocks*: JSON objects with many entries."""

from collections.abc import Iterator
from typing import Any

import msgspec

from multipaxos.machines.json_values import freeze, map_values, to_json_value
from multipaxos.machines.keyspace.flat_view import StateBuilder, entry_count, flatten_databases
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import State, StateMachine
from multipaxos.runtime.codec import decode
from multipaxos.runtime.codec.chunked_json import to_json

BLOCK_BYTES = 64 * 1024
"""The target size of a block, in bytes. A block that has reached it gets no further entries."""

ENTRIES_PER_STEP = 10_000
"""
The number of entries that may be processed in one go, without yielding to other work.

Processing this many takes a few milliseconds.
"""


class _Block(msgspec.Struct, forbid_unknown_fields=True):
    """
    One block, as in ``{"set":{"key":"value"},"gone":["deleted key"]}``.

    Only a checkpoint in SQLite has deleted keys. Its latest block that mentions a key wins.
    """

    set: dict[str, Any]
    gone: list[str]


_decoder = msgspec.json.Decoder(_Block)


def keyed_entries(machine: StateMachine, state: State) -> Map[str, State] | None:
    """Return the keys and values of *state*; None if the state machine has no keys."""
    return state if machine.is_keyed and isinstance(state, Map) else None


def is_mostly_deleted(old: State, new: State) -> bool:
    """
    Return whether a large state has lost most of its entries, for example through FLUSHDB.

    If so, a storage must drop its reference to the *old* state at once, so that the server can free
    the entries a few at a time. If the storage held the last reference, dropping it would free them
    all in one long pause.
    """
    old_count = entry_count(old)
    return old_count > ENTRIES_PER_STEP and old_count > 2 * entry_count(new) + ENTRIES_PER_STEP


def encode_blocks(entries: Map[str, State]) -> Iterator[bytes]:
    """Yield encoded blocks that together hold all *entries*."""
    items = iter(flatten_databases(entries).items())
    while (block := _build_block(items)).set:
        yield to_json(block)


def read_block(encoded: bytes, entries: StateBuilder) -> None:
    """Apply the block in *encoded* to *entries*."""
    block = decode(encoded, _decoder)
    entries.update(map_values(freeze, block.set))  # The state holds only immutable values.
    entries.remove(block.gone)


def _build_block(items: Iterator[tuple[str, State]]) -> _Block:
    """Return a block with the next *items*."""
    entries: dict[str, Any] = {}
    size = 0
    for key, value in items:
        if type(value) is str and value.isascii():
            entries[key] = value
            size += len(value)
        else:
            encoded = to_json(to_json_value(value))
            entries[key] = msgspec.Raw(encoded)
            size += len(encoded)
        size += len(key)
        if size >= BLOCK_BYTES:
            break
    return _Block(set=entries, gone=[])
