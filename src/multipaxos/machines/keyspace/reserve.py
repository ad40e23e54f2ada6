"""
The reserve: room beyond a full state's limit, in which workers can go on to empty their queues.

A worker writes before it deletes: it records the task that it has taken, and stores a result.
Producers would take any room that it needs for that, so they must stop earlier. Nothing says who
sent a request, so it is judged by what it does to its keys. Known :mod:`.job_queues` get more,
since they keep finished jobs. docs/quota.md gives the argument.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from multipaxos.machines.keyspace.databases import entries_of
from multipaxos.machines.keyspace.entries import Entry, expiry_of, text_at
from multipaxos.machines.keyspace.job_queues import Stage, is_of_active_job, stage_of
from multipaxos.machines.keyspace.pages import STREAM, head_in, stream_counters
from multipaxos.machines.keyspace.quota import MIB, growth_of
from multipaxos.machines.keyspace.selection import Selection
from multipaxos.machines.state_machine import Command, State

RESERVE_PARTS = 8
"""The general reserve is one of so many parts of the limit."""
JOBS_RESERVE_MIB_MIN = 64
"""A small queue grows most: it is empty before the first result expires, or a log is trimmed."""


class Limit(NamedTuple):
    """The *bytes* of a state that is full, and the *jobs_reserve* beyond them."""

    bytes: int
    jobs_reserve: int

    @classmethod
    def of_quota(cls, quota_mib: int) -> "Limit":
        """Return the limit that this quota sets."""
        return cls(quota_mib * MIB, max(quota_mib, JOBS_RESERVE_MIB_MIN) * MIB)


def reserve_for(
    before: State, after: Selection, commands: Sequence[Command], keys: Sequence[str], limit: Limit
) -> int:
    """Return by how many bytes *commands* may exceed *limit*, given what they did to *keys*."""
    named, created, has_active_job = [], [], False
    for key in after.visiting(keys):
        named.append(key)
        find = entries_of(before, after.database).get
        has_active_job |= is_of_active_job(key, find)
        if text_at(after.time, find(key)) is None and after.stored(key) is not None:
            created.append(key)
    stage = stage_of(
        commands,
        named,
        created,
        has_active_job=has_active_job,
        asks_unicode=after.coding.asks_unicode,
    )
    for_jobs = limit.jobs_reserve * stage // Stage.UNDER_WAY
    return max(for_jobs, _part_of(limit.bytes // RESERVE_PARTS, before, after, keys))


def _part_of(reserve: int, before: State, after: Selection, keys: Iterable[str]) -> int:
    """Return the part of the general *reserve* for a request that has changed *keys*."""
    time = after.time
    added, lasting = Counter[str | None](), Counter[str | None]()
    removed = trimmed = string_growth = 0
    has_new_object = is_record = False
    for key in after.visiting(keys):
        entries = entries_of(before, after.database)
        old, new = entries.get(key), after.entry(key)
        old_kind, had, had_counters = _elements_in(entries.get, old, time)
        kind, has, counters = _elements_in(after.entry, new, time)
        if kind == STREAM and counters == had_counters:  # Only its groups can have changed.
            is_record |= text_at(time, new) != text_at(time, old)
        string_growth += _size_if_lasting_string(key, new) - _size_if_lasting_string(key, old)
        if old_kind == STREAM:  # A producer may trim a log, which takes no task from a queue.
            trimmed += max(0, had - has)
        else:
            removed += max(0, had - has)
        added[kind] += max(0, has - had)
        if not expiry_of(new):
            lasting[kind] += max(0, has - had)
            has_new_object |= kind == "hash" and had == 0 and has > 1
    # A sorted set that grows along with a hash or a set is their index, and not a queue.
    is_indexed = added["zset"] > 0 and added["hash"] + added["set"] > 0
    new_tasks = lasting["list"] + (0 if is_indexed else lasting["zset"]) - removed
    has_new_data = string_growth > 0 or has_new_object or lasting[STREAM] > trimmed
    # A worker that takes a task may log that in a stream.
    if new_tasks > 0 or (not removed and has_new_data):
        return 0
    return reserve if removed or trimmed or is_record or is_indexed else reserve // 2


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
