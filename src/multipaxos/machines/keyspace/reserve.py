"""
The reserve: room beyond a full state's limit, in which workers can go on to empty their queues.

A worker writes before it deletes: it records the task that it has taken, and stores a result.
Producers would take any room that it needs for that, so they must stop earlier. Nothing says who
sent a request, so it is judged by what it does to its keys. docs/quota.md gives the argument.
"""

from collections import Counter
from collections.abc import Callable, Iterable

from multipaxos.machines.keyspace.databases import entries_of
from multipaxos.machines.keyspace.entries import Entry, expiry_of, text_at
from multipaxos.machines.keyspace.pages import STREAM, head_in, stream_counters
from multipaxos.machines.keyspace.quota import growth_of
from multipaxos.machines.keyspace.selection import Selection
from multipaxos.machines.state_machine import State

RESERVE_PARTS = 8
"""The reserve is one of so many parts of the limit."""


def reserve_for(before: State, after: Selection, keys: Iterable[str], time: int, limit: int) -> int:
    """Return by how many bytes a request may exceed *limit*, given what it did to its *keys*."""
    added, lasting = Counter[str | None](), Counter[str | None]()
    removed = string_growth = 0
    has_new_object = is_record = False
    for key in after.visiting(keys):
        entries = entries_of(before, after.database)
        old, new = entries.get(key), after.entry(key)
        _, had, had_counters = _elements_in(entries.get, old, time)
        kind, has, counters = _elements_in(after.entry, new, time)
        if kind == STREAM and counters == had_counters:  # Only its groups can have changed.
            is_record |= text_at(time, new) != text_at(time, old)
        string_growth += _size_if_lasting_string(key, new) - _size_if_lasting_string(key, old)
        removed += max(0, had - has)
        added[kind] += max(0, has - had)
        if not expiry_of(new):
            lasting[kind] += max(0, has - had)
            has_new_object |= kind == "hash" and had == 0 and has > 1
    # A sorted set that grows along with a hash or a set is their index, and not a queue.
    is_indexed = added["zset"] > 0 and added["hash"] + added["set"] > 0
    new_tasks = lasting["list"] + (0 if is_indexed else lasting["zset"]) - removed
    # A worker that takes a task may log that in a stream.
    if new_tasks > 0 or (not removed and (string_growth > 0 or has_new_object or lasting[STREAM])):
        return 0
    reserve = limit // RESERVE_PARTS
    return reserve if removed or is_record or is_indexed else reserve // 2


def _elements_in(
    find: Callable[[str], Entry], entry: Entry, time: int
) -> tuple[str | None, int, list[str]]:
    """Return the kind of a collection, its elements, and a stream's counters."""
    head = head_in(entry, time)
    if head and head.kind == STREAM:
        counters = stream_counters(find, text_at(time, entry) or "")
        return STREAM, int(counters[0]), counters
    return (head.kind, head.elements, []) if head else (None, 0, [])


def _size_if_lasting_string(key: str, entry: Entry) -> int:
    is_lasting_string = entry is not None and not (expiry_of(entry) or head_in(entry))
    return growth_of(key, None, entry) if is_lasting_string else 0
