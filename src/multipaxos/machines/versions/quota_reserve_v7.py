"""
How version 7 of the state machine decides by how much a request may exceed the storage quota.

The space beyond the quota is called the *reserve*, and lets the workers of a library such as Celery
drain a full job queue. Logs of version 7 are replayed with this code, so it must never change.

From version 8 on, a request itself states how far it may exceed the quota.
"""

from collections.abc import Sequence

from multipaxos.machines.keyspace.database_selection import DatabaseSelection
from multipaxos.machines.keyspace.quota import MIB
from multipaxos.machines.quota_reserve.job_queues import TaskStage
from multipaxos.machines.quota_reserve.queue_effects import (
    QueueEffect,
    classify_queue_effect,
    classify_task_stage,
)
from multipaxos.machines.state_machine import Command, State

_RESERVE_MIB_MIN = 64
_QUOTA_DIVISOR = 8
"""
A job queue of an unrecognized library may exceed the quota by at most the quota divided by this.

A request may use all of that extra space if it clearly moves a task along
(``QueueEffect.ADVANCES_TASK``), and half of it if the request's purpose is unclear.
"""


def reserve_bytes_for(
    before: State,
    after: DatabaseSelection,
    commands: Sequence[Command],
    keys: Sequence[str],
    quota_mib: int,
) -> int:
    """
    Return by how many bytes *commands* may exceed the quota, given what they did to *keys*.

    *after* is the working copy of the state in which they have run.
    """
    stage = classify_task_stage(before, after, commands, keys)
    # The stage says what the request does for a task of a recognized library. Its value is in
    # eighths of the reserve, and IN_FLIGHT gets the whole reserve.
    for_known_queues = max(quota_mib, _RESERVE_MIB_MIN) * MIB * stage // TaskStage.IN_FLIGHT
    effect = classify_queue_effect(before, after, keys)
    for_unknown_queues = quota_mib * MIB // _QUOTA_DIVISOR
    if effect is QueueEffect.ADDS:
        return for_known_queues
    divisor = 2 if effect is QueueEffect.OTHER else 1
    return max(for_known_queues, for_unknown_queues // divisor)
