"""
The reserve: extra space beyond the state's size limit, so that workers can still empty job queues.

In job queues such as Celery, a worker writes before it deletes: it records the job that it has
taken, and stores a result. If producers could fill all space, workers could not do that, so
producers must be stopped earlier.

A request does not say whether a producer or a worker has sent it. The server that receives it
guesses that from a *dry run*: it applies the request and discards the result. It then decides which
fraction of the reserve the request may use. That fraction is the request's *share*.

The server writes the share into the request, and the state machine only compares sizes. The guess
can therefore change with any release, for example to recognize another library. It begins with the
rules of version 7, which are frozen because old links are replayed with them. So make any change in
:func:`share_of`, on top of those rules. docs/quota.md has the rule for users.
"""

from collections.abc import Sequence
from typing import cast

from multipaxos.machines.commands.publishing import PUBLISHING
from multipaxos.machines.execution.pipelined import inner
from multipaxos.machines.keyed import KeyedMachine
from multipaxos.machines.keyspace.additions import split_additions, with_additions
from multipaxos.machines.keyspace.databases import split_name
from multipaxos.machines.keyspace.lock_records import SCHEDULE_RECORD
from multipaxos.machines.keyspace.quota import MIB, SizedState
from multipaxos.machines.keyspace.selection import Selection
from multipaxos.machines.pipelines import NAMES, PIPELINE, each_in, measured
from multipaxos.machines.reserve.job_queues import Stage
from multipaxos.machines.reserve.movement import Movement, movement_in, stage_in
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.machines.version_gates import Since

NOTHING = 0.0
"""The share of the reserve for a producer's write."""
HALF = 0.5
"""The share of the reserve for a write that may be a producer's or a worker's."""
ALL = 1.0
"""The share of the reserve for a worker's write."""
UNLIMITED = 2.0**20
"""
The share for a write that leaves database 0 small, if the server protects that database.

The other databases may have used up the reserve, or far more if a limit was lowered.
"""
PROTECTED_PART = 0.25
"""A protected database 0 can always grow to this fraction of the limit."""
RESERVE_MIB_MIN = 64
"""
The minimum size of the reserve, in MiB.

The reserve is as large as the quota (the state's size limit), but never smaller than this minimum.
A small quota needs a larger reserve because workers finish a short queue before any of their stored
results expire, so all those results must fit at once.
"""
SCHEDULE_RECORD_CHARACTERS_MAX = 4096


def share_of(
    before: SizedState,
    after: Selection,
    commands: Sequence[Command],
    keys: Sequence[str],
    protected_bytes: int,
) -> float:
    """
    Return the fraction of the reserve that *commands* may use.

    The fraction depends on how a dry run of the commands changed *keys*. *before* is the state
    before the dry run, and *after* shows the keys after it. Database 0 may always grow to
    *protected_bytes*.
    """
    if protected_bytes and _writes_only_database_0(after, keys):
        size = before.bytes_of(0) + after.growth_of(0)
        if size < protected_bytes:
            return UNLIMITED
    if _records_scheduled_run(commands):
        return ALL  # The job may be the one that cleans up.
    stage = stage_in(before.state, after, commands, keys)
    movement = movement_in(before.state, after, keys)
    if stage in (Stage.UNDER_WAY, Stage.RESULT) or movement is Movement.PASSES_ON:
        return ALL
    return NOTHING if stage is Stage.NEW and movement is Movement.ADDS else HALF


def _writes_only_database_0(after: Selection, keys: Sequence[str]) -> bool:
    # A write to another database may grow it in the real run, even if it has not in the dry run.
    names_other_database = any(split_name(key)[0] for key in keys)
    return not names_other_database and after.growth <= after.growth_of(0)


def _records_scheduled_run(commands: Sequence[Command]) -> bool:
    match commands:
        case [("SET", key, text, *_)] if key.endswith(SCHEDULE_RECORD):
            return text.startswith('{"due":') and len(text) <= SCHEDULE_RECORD_CHARACTERS_MAX
    return False


def with_reserve(
    machine: StateMachine, request: Command, shares: Sequence[float], quota_mib: int
) -> Command:
    """
    Return *request*, with each write marked with the number of bytes allowed beyond the size limit.

    That number is a fraction of the reserve. If *request* is a pipeline, *shares* holds one
    fraction for each of its commands. Otherwise *shares* holds a single fraction.
    """
    if not (any(shares) and quota_mib and machine.version >= Since.STATED_RESERVE):
        return request
    reserve = max(quota_mib, RESERVE_MIB_MIN) * MIB
    # For a transaction, `shares` holds a single fraction. Only the first write is marked with it,
    # but it applies to the whole transaction.
    left, is_pipeline = iter(shares), request[0] == PIPELINE
    keyed = cast("KeyedMachine", inner(machine))

    def marked(command: Command) -> Command:
        may_grow = not (machine.is_read(command) or command[0] in PUBLISHING)
        share = next(left, NOTHING) if may_grow or is_pipeline else NOTHING
        if not (share and may_grow and command[0] in machine.forms):
            return command
        bare, additions = split_additions(command)
        return with_additions(
            keyed.with_key(bare), additions._replace(reserve=int(share * reserve))
        )

    return measured(each_in(request, marked) if request[0] in NAMES else marked(request), machine)
