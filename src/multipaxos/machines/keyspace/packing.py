"""Decides which values are packed: see :mod:`multipaxos.machines.packed_text`."""

from multipaxos.machines.keyspace.pages import PAGE_PREFIX
from multipaxos.machines.keyspace.recipe_formats import HELD_PREFIX
from multipaxos.machines.keyspace.valkey_index import VALKEY_PREFIX
from multipaxos.machines.packed_text import PackedText
from multipaxos.machines.state_machine import State
from multipaxos.machines.texts import BASE64_PREFIX

PACKED_CHARACTERS_MIN = 32
"""A shorter value wastes less than the overhead that the quota charges for its key."""


def packed_entry(key: str, entry: State) -> State:
    """
    Return the *entry* of *key* in the form that takes the least memory.

    What the server itself examines is never packed: the pages and headers of collections, which
    have one byte per character anyway, held locks, a Valkey's data, and the register's own value.
    """
    text = entry[0] if type(entry) is tuple and entry else entry
    if type(text) is not str or text.isascii() or len(text) < PACKED_CHARACTERS_MIN:
        return entry
    if text.startswith((BASE64_PREFIX, HELD_PREFIX)):
        return entry
    if not key or key.startswith((PAGE_PREFIX, VALKEY_PREFIX)):
        return entry
    try:
        packed = PackedText(text)
    except UnicodeEncodeError:  # It has a lone surrogate.
        return entry
    return packed if text is entry else (packed, *entry[1:])
