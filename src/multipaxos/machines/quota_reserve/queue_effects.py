"""
Classifies a request by its effect on job queues, by comparing its keys before and after it.

The result decides how far the request may exceed the storage quota: workers must be able to drain a
full queue, while producers are refused.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from enum import Enum, auto

from multipaxos.machines.keyspace.database_selection import DatabaseSelection
from multipaxos.machines.keyspace.databases import database_entries
from multipaxos.machines.keyspace.entries import Entry, expiry_of, value_at_time
from multipaxos.machines.keyspace.pages import STREAM, collection_header, stream_counters
from multipaxos.machines.keyspace.quota import entry_growth_bytes
from multipaxos.machines.packed_text import unpack
from multipaxos.machines.quota_reserve.job_queues import (
    TaskStage,
    belongs_to_active_job,
    classify_commands,
)
from multipaxos.machines.state_machine import Command, State


class QueueEffect(Enum):
    """What a request does to the collections that it names, whichever library has sent it."""

    ADDS = auto()
    """The request adds a task to a queue, or adds data without an expiry."""
    ADVANCES_TASK = auto()
    """
    The request moves a task along. Either it removes elements and adds no more tasks than it
    removes, or it records that a worker has taken a task.
    """
    OTHER = auto()


def classify_task_stage(
    before: State, after: DatabaseSelection, commands: Sequence[Command], keys: Sequence[str]
) -> TaskStage:
    """
    Classify a request by what it does in a known job queue, such as adding or retrying a task.

    *commands* are the request's commands, and *keys* are the keys that they name. *after* is the
    resulting keyspace, which shows one Redis database at a time.
    """
    unprefixed_keys = []
    created = []
    has_active_job = False
    # This selects each key's database in turn, and yields the key without its database prefix.
    for key in after.select_for_each(keys):
        unprefixed_keys.append(key)
        get_entry = database_entries(before, after.database).get
        has_active_job |= belongs_to_active_job(key, get_entry)
        if value_at_time(after.time, get_entry(key)) is None and after.raw_value(key) is not None:
            created.append(key)
    return classify_commands(
        commands,
        unprefixed_keys,
        created,
        has_active_job=has_active_job,
        # Old versions of the state machine let Python decide what is a letter or a digit.
        uses_unicode_tables=after.features.uses_unicode_tables,
    )


def classify_queue_effect(
    before: State, after: DatabaseSelection, keys: Iterable[str]
) -> QueueEffect:
    """Classify a request by comparing its *keys* in the states *before* and *after* it."""
    time = after.time
    # The numbers of added elements, by the type of their collection.
    added: Counter[str | None] = Counter()
    added_persistent: Counter[str | None] = Counter()
    removed = trimmed = string_growth = 0
    has_new_object = records_progress = False
    for key in after.select_for_each(keys):
        entries = database_entries(before, after.database)
        old = entries.get(key)
        new = after.entry(key)
        old_type, old_length, old_counters = _describe_collection(entries.get, old, time)
        new_type, new_length, counters = _describe_collection(after.entry, new, time)
        if new_type == STREAM and counters == old_counters:
            # The stream's counters are the same, so any change must be in its consumer groups. Such
            # a change counts as a record of a worker's progress, such as taking a task.
            records_progress |= value_at_time(time, new) != value_at_time(time, old)
        string_growth += _size_if_persistent_string(key, new) - _size_if_persistent_string(key, old)
        if old_type == STREAM:
            # Count trimmed stream entries separately from removed elements. Producers trim streams
            # too, so trimming does not show that a worker has taken a task.
            trimmed += max(0, old_length - new_length)
        else:
            removed += max(0, old_length - new_length)
        added[new_type] += max(0, new_length - old_length)
        if not expiry_of(new):
            added_persistent[new_type] += max(0, new_length - old_length)
            has_new_object |= new_type == "hash" and old_length == 0 and new_length > 1
    # If a sorted set grows together with a hash or a set, treat it as an index, not as a queue.
    is_indexed = added["zset"] > 0 and added["hash"] + added["set"] > 0
    sorted_set_tasks = 0 if is_indexed else added_persistent["zset"]
    new_tasks = added_persistent["list"] + sorted_set_tasks - removed
    has_new_data = string_growth > 0 or has_new_object or added_persistent[STREAM] > trimmed
    # New data alone does not count as ADDS if the request has also removed an element. The reason
    # is that a worker may take a task and log that in a stream, in the same request.
    if new_tasks > 0 or (not removed and has_new_data):
        return QueueEffect.ADDS
    if removed or trimmed or records_progress or is_indexed:
        return QueueEffect.ADVANCES_TASK
    return QueueEffect.OTHER


def _describe_collection(
    get_entry: Callable[[str], Entry], entry: Entry, time: int
) -> tuple[str | None, int, list[str]]:
    """
    Return the type, the length and the counters of the collection in *entry*.

    Only a stream has counters: its metadata, beginning with its length. Other types have none.
    """
    header = collection_header(entry, time)
    if header is None:
        return None, 0, []
    if header.type_name == STREAM:
        counters = stream_counters(get_entry, unpack(value_at_time(time, entry) or ""))
        return STREAM, int(counters[0]), counters
    return header.type_name, header.element_count, []


def _size_if_persistent_string(key: str, entry: Entry) -> int:
    is_persistent_string = entry is not None and not (expiry_of(entry) or collection_header(entry))
    return entry_growth_bytes(key, None, entry) if is_persistent_string else 0
