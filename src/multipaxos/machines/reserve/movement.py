"""Classifies a request by what it has done to its keys."""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from enum import Enum, auto

from multipaxos.machines.keyspace.databases import entries_of
from multipaxos.machines.keyspace.entries import Entry, expiry_of, text_at
from multipaxos.machines.keyspace.pages import STREAM, head_in, stream_counters
from multipaxos.machines.keyspace.quota import growth_of
from multipaxos.machines.keyspace.selection import Selection
from multipaxos.machines.reserve.job_queues import Stage, is_of_active_job, stage_of
from multipaxos.machines.state_machine import Command, State


class Movement(Enum):
    """What a request does to the collections that it names, whichever library has sent it."""

    ADDS = auto()
    """The request adds a task to a queue, or adds data without an expiry."""
    PASSES_ON = auto()
    """
    The request moves a task along. Either it removes elements and adds no more tasks than it
    removes, or it records that a worker has taken a task.
    """
    OTHER = auto()


def stage_in(
    before: State, after: Selection, commands: Sequence[Command], keys: Sequence[str]
) -> Stage:
    """
    Classify a request by what it does in a known job queue, such as adding or retrying a task.

    *commands* are the request's commands, and *keys* are the keys that they name.
    """
    named, created, has_active_job = [], [], False
    for key in after.visiting(keys):
        named.append(key)
        find = entries_of(before, after.database).get
        has_active_job |= is_of_active_job(key, find)
        if text_at(after.time, find(key)) is None and after.stored(key) is not None:
            created.append(key)
    return stage_of(
        commands,
        named,
        created,
        has_active_job=has_active_job,
        asks_unicode=after.coding.asks_unicode,
    )


def movement_in(before: State, after: Selection, keys: Iterable[str]) -> Movement:
    """Classify a request by comparing its *keys* in the states *before* and *after* it."""
    time = after.time
    added, lasting = Counter[str | None](), Counter[str | None]()
    removed = trimmed = string_growth = 0
    has_new_object = is_record = False
    for key in after.visiting(keys):
        entries = entries_of(before, after.database)
        old, new = entries.get(key), after.entry(key)
        old_kind, had, had_counters = _elements_in(entries.get, old, time)
        kind, has, counters = _elements_in(after.entry, new, time)
        if kind == STREAM and counters == had_counters:
            # The stream's counters are the same, so any change must be in its consumer groups. Such
            # a change counts as a record of a worker's progress, such as taking a task.
            is_record |= text_at(time, new) != text_at(time, old)
        string_growth += _size_if_lasting_string(key, new) - _size_if_lasting_string(key, old)
        if old_kind == STREAM:
            # Count trimmed stream entries separately from removed elements. Producers trim streams
            # too, so trimming does not show that a worker has taken a task.
            trimmed += max(0, had - has)
        else:
            removed += max(0, had - has)
        added[kind] += max(0, has - had)
        if not expiry_of(new):
            lasting[kind] += max(0, has - had)
            has_new_object |= kind == "hash" and had == 0 and has > 1
    # If a sorted set grows together with a hash or a set, treat it as an index, not as a queue.
    is_indexed = added["zset"] > 0 and added["hash"] + added["set"] > 0
    new_tasks = lasting["list"] + (0 if is_indexed else lasting["zset"]) - removed
    has_new_data = string_growth > 0 or has_new_object or lasting[STREAM] > trimmed
    # New data alone does not count as ADDS if the request has also removed an element. The reason
    # is that a worker may take a task and log that in a stream, in the same request.
    if new_tasks > 0 or (not removed and has_new_data):
        return Movement.ADDS
    return Movement.PASSES_ON if removed or trimmed or is_record or is_indexed else Movement.OTHER


def _elements_in(
    find: Callable[[str], Entry], entry: Entry, time: int
) -> tuple[str | None, int, list[str]]:
    """
    Return the type, the length and the counters of the collection in *entry*.

    Only a stream has counters. For any other type, the list of counters is empty.
    """
    head = head_in(entry, time)
    if head and head.kind == STREAM:
        counters = stream_counters(find, text_at(time, entry) or "")
        return STREAM, int(counters[0]), counters
    return (head.kind, head.elements, []) if head else (None, 0, [])


def _size_if_lasting_string(key: str, entry: Entry) -> int:
    is_lasting_string = entry is not None and not (expiry_of(entry) or head_in(entry))
    return growth_of(key, None, entry) if is_lasting_string else 0
