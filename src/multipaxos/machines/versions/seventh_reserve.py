"""
How version 7 of the state machine decides by how much a request may exceed the storage quota.

The space beyond the quota is called the *reserve*, and lets workers drain a full job queue. Logs of
version 7 are replayed with this code, so its behaviour must never change.

From version 8 on, a request itself states how far it may exceed the quota.
"""

from collections.abc import Sequence

from multipaxos.machines.keyspace.quota import MIB
from multipaxos.machines.keyspace.selection import Selection
from multipaxos.machines.reserve.job_queues import Stage
from multipaxos.machines.reserve.movement import Movement, movement_in, stage_in
from multipaxos.machines.state_machine import Command, State

_RESERVE_MIB_MIN = 64
_PARTS = 8
"""
A job queue of an unrecognized library may exceed the quota by at most the quota divided by this.

A request may use all of that extra space if it clearly moves a task along (``Movement.PASSES_ON``),
and half of it if the request's purpose is unclear.
"""


def reserve_for(
    before: State,
    after: Selection,
    commands: Sequence[Command],
    keys: Sequence[str],
    quota_mib: int,
) -> int:
    """Return by how many bytes *commands* may exceed the quota, given what they did to *keys*."""
    stage = stage_in(before, after, commands, keys)
    for_known_queues = max(quota_mib, _RESERVE_MIB_MIN) * MIB * stage // Stage.UNDER_WAY
    movement, part = movement_in(before, after, keys), quota_mib * MIB // _PARTS
    if movement is Movement.ADDS:
        return for_known_queues
    return max(for_known_queues, part // 2 if movement is Movement.OTHER else part)
