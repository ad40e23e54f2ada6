"""
The reserve: extra space beyond the state's size limit, so that workers can still empty job queues.

In job queues such as Celery, a worker writes before it deletes: it records the job that it has
taken, and stores a result. If producers could fill all space, workers could not do that, so
producers must be stopped earlier.

A request does not say whether a producer or a worker has sent it. The server that receives it
infers that from a dry run: it applies the request and discards the result. It then decides which
fraction of the reserve the request may use.

The server writes that limit into the request, and the state machine only compares sizes. The
heuristic can therefore change with any release, for example to recognize another library. It builds
on the rules of state machine version 7, which are frozen because old links are replayed with them.
So make any change in :func:`reserve_fraction`, on top of those rules. See also docs/quota.md.

A worker's write may still get OOM if it had no dry run, and other clients use up the last
``NEAR_LIMIT_MIB`` while it is in flight. Writes that are in flight together can exceed the space
that is set aside for database 0 by their own size.
"""

from collections.abc import Sequence
from typing import cast

from multipaxos.machines.commands.publishing import PUBLISH_COMMANDS
from multipaxos.machines.execution.pipelined import unwrap_machine
from multipaxos.machines.keyed_machine import KeyedMachine
from multipaxos.machines.keyspace.database_selection import DatabaseSelection
from multipaxos.machines.keyspace.databases import split_qualified_key
from multipaxos.machines.keyspace.injected_arguments import inject_arguments, split_injected
from multipaxos.machines.keyspace.quota import MIB, SizedState
from multipaxos.machines.keyspace.recipe_formats import (
    LAST_RUN_SUFFIX,
    NEW_ITEM_PREFIX,
    QUEUE_WAKE_SUFFIX,
)
from multipaxos.machines.pipelines import PIPELINE, PIPELINE_NAMES, map_commands, measure_if_large
from multipaxos.machines.quota_reserve.job_queues import TaskStage
from multipaxos.machines.quota_reserve.queue_effects import (
    QueueEffect,
    classify_queue_effect,
    classify_task_stage,
)
from multipaxos.machines.state_machine import Command, StateMachine

NO_RESERVE = 0.0
"""The fraction of the reserve for a producer's write."""
HALF_RESERVE = 0.5
"""The fraction of the reserve for a write that may be a producer's or a worker's."""
FULL_RESERVE = 1.0
"""The fraction of the reserve for a worker's write."""
UNLIMITED_RESERVE = 2.0**20
"""
The fraction for a write that leaves database 0 small, if the server guarantees that database space.

The other databases may have used up the reserve, or far more if a limit was lowered.
"""
PROTECTED_FRACTION = 0.25
"""A protected database 0 can always grow to this fraction of the limit."""
RESERVE_MIB_MIN = 64
"""
The minimum size of the reserve, in MiB.

The reserve is as large as the quota (the state's size limit), but never smaller than this minimum.
A small quota needs a larger reserve because workers finish a short queue before any of their stored
results expire, so all those results must fit at once.
"""
SCHEDULE_RECORD_CHARACTERS_MAX = 4096
"""The longest value that is recognized as the record of a scheduled job's last run."""


def reserve_fraction(
    before: SizedState,
    after: DatabaseSelection,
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
        size = before.database_bytes(0) + after.database_growth_bytes(0)
        if size < protected_bytes:
            return UNLIMITED_RESERVE
    if _records_scheduled_run(commands):
        return FULL_RESERVE  # The scheduled job may free space.
    if (wake_value := _queue_wake_value(commands)) is not None:
        return NO_RESERVE if wake_value.startswith(NEW_ITEM_PREFIX) else FULL_RESERVE
    stage = classify_task_stage(before.state, after, commands, keys)
    effect = classify_queue_effect(before.state, after, keys)
    if stage in (TaskStage.IN_FLIGHT, TaskStage.RESULT) or effect is QueueEffect.ADVANCES_TASK:
        return FULL_RESERVE
    if stage is TaskStage.NEW and effect is QueueEffect.ADDS:
        return NO_RESERVE
    return HALF_RESERVE


def _writes_only_database_0(after: DatabaseSelection, keys: Sequence[str]) -> bool:
    # A write to another database may grow it in the real run, even if it has not in the dry run.
    names_other_database = any(split_qualified_key(key)[0] for key in keys)
    return not names_other_database and after.growth_bytes <= after.database_growth_bytes(0)


def _records_scheduled_run(commands: Sequence[Command]) -> bool:
    match commands:
        case [("SET", key, value, *_)] if key.endswith(LAST_RUN_SUFFIX):
            return value.startswith('{"due":') and len(value) <= SCHEDULE_RECORD_CHARACTERS_MAX
    return False


def _queue_wake_value(commands: Sequence[Command]) -> str | None:
    """Return how our library's queue has labelled *commands*, if they add or move its items."""
    for command in reversed(commands[-2:]):  # An atomic function's commit may end with a DEL.
        match command:
            case ("SET", key, value, *_) if key.endswith(QUEUE_WAKE_SUFFIX):
                return value
    return None


def annotate_with_reserve(
    machine: StateMachine, request: Command, fractions: Sequence[float], quota_mib: int
) -> Command:
    """
    Return *request*, with each write marked with the number of bytes allowed beyond the size limit.

    That number is a fraction of the reserve. If *request* is a pipeline, *fractions* holds one
    fraction for each of its commands. Otherwise *fractions* holds a single fraction.
    """
    if not any(fractions) or not quota_mib:
        return request
    reserve_bytes = max(quota_mib, RESERVE_MIB_MIN) * MIB
    # A transaction has a single fraction. Only the first write is annotated with it, but it applies
    # to the whole transaction.
    remaining = iter(fractions)
    is_pipeline = request[0] == PIPELINE
    keyed_machine = cast("KeyedMachine", unwrap_machine(machine))

    def annotate(command: Command) -> Command:
        may_grow = not (machine.is_read(command) or command[0] in PUBLISH_COMMANDS)
        fraction = NO_RESERVE
        if may_grow or is_pipeline:
            fraction = next(remaining, NO_RESERVE)
        known_commands = machine.forms
        if not (fraction and may_grow and command[0] in known_commands):
            return command
        client_command, injected = split_injected(command)  # Split off what the server has added.
        return inject_arguments(
            keyed_machine.with_key(client_command),  # Fills in the key, if it was omitted.
            injected._replace(reserve_bytes=int(fraction * reserve_bytes)),
        )

    if request[0] in PIPELINE_NAMES:
        annotated = map_commands(request, annotate)
    else:
        annotated = annotate(request)
    return measure_if_large(annotated, machine)  # A large request caches its size and keys.
