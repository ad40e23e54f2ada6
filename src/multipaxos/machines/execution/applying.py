"""
Applies a request to a state machine's state, unless the new state would exceed the storage quota.

Every version of the machine must replay its log exactly. ``SinceVersion`` names the first version
that has each feature.
"""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from math import inf
from typing import TypeAlias

from multipaxos.machines.commands.publishing import has_published
from multipaxos.machines.execution.running import (
    run_within_limits,
)
from multipaxos.machines.internal_errors import report_deterministic_bug
from multipaxos.machines.keyed_machine import KeyedMachine
from multipaxos.machines.keyspace.cost import (
    TOO_COSTLY,
    TooCostlyError,
)
from multipaxos.machines.keyspace.injected_arguments import split_injected
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.quota import (
    ENTRY_BYTES,
    MIB,
    SizedState,
    measure_state,
    over_quota_failure,
    remeasure_state,
)
from multipaxos.machines.pipelines import (
    PIPELINE,
    PIPELINE_NAMES,
    commands_of,
    first_condition_of,
    has_cost_limit,
    has_quota_reserve,
    is_script_effects,
    script_result_of,
    supports_script_effects,
)
from multipaxos.machines.state_machine import Command, Failure, Result, StateMachine, apply_safely
from multipaxos.machines.version_gates import SinceVersion
from multipaxos.machines.versions import definitions
from multipaxos.machines.versions.quota_reserve_v7 import reserve_bytes_for

ApplyOutcome: TypeAlias = tuple[SizedState, Result, tuple[Command, ...], Sequence[str]]
"""
What applying a request gives: the new state with its size, the request's result, those of its
commands that took effect, and the keys that were written.
"""


def apply_within_quota(
    quota_mib: int,
    machine: StateMachine,
    before: SizedState,
    command: Command,
    time: int,
    script_keyspace: Keyspace | None = None,
) -> ApplyOutcome:
    """
    Apply *command* to the state *before*, unless the new state would exceed the storage quota.

    *quota_mib* is the quota in MiB, or 0 for no quota. *time* is when the command runs.

    A transaction is refused as a whole, whereas each command of a pipeline is refused or applied by
    itself. Likewise, a bug in one command fails a whole transaction, but in a pipeline it fails
    only that command.

    If *command* holds the writes of a script that ran on this server, the caller may pass the
    script's working copy of the state as *script_keyspace*. The writes are then not run again.
    """
    try:
        if outcome := _apply_if_it_fits(quota_mib, machine, before, command, time, script_keyspace):
            return outcome
        failure = over_quota_failure(quota_mib)
    except Exception as error:
        if getattr(machine, "built_in_machine", None) is None:
            raise  # The wrapper in guard.py handles the errors of a user's machine.
        failure = report_deterministic_bug(error)
    steps = machine.steps(command)  # The commands of a pipeline, or else just this command.
    if steps == (command,):
        return before, failure, (), ()
    results: list[Result] = []
    applied: list[Command] = []
    written: list[str] = []
    for step in steps:
        before, result, step_applied, step_written = apply_within_quota(
            quota_mib, machine, before, step, time
        )
        results.append(result)
        applied += step_applied
        written += step_written
    return before, tuple(results), tuple(applied), written


def _apply_if_it_fits(
    quota_mib: int,
    machine: StateMachine,
    before: SizedState,
    command: Command,
    time: int,
    script_keyspace: Keyspace | None,
) -> ApplyOutcome | None:
    """Apply all of *command*; return None if the state would exceed its quota."""
    free_bytes = quota_mib * MIB - before.bytes if quota_mib else inf
    if command[0] in PIPELINE_NAMES and _exceeds_by_estimate(machine, command, free_bytes):
        return None
    after, result, keyspace = _apply_ignoring_quota(machine, before, command, time, script_keyspace)
    written = () if keyspace is None else keyspace.written_keys
    if after is before:
        if keyspace is not None and keyspace.new_change_marker:
            # A new marker makes the server check the written keys for expiries and freed memory.
            before = replace(before, change_marker=keyspace.new_change_marker)
        # PUBLISH takes effect without changing the state.
        applied = (command,) if has_published(machine, command, result) else ()
        return before, result, applied, written
    if keyspace is None or machine.version < SinceVersion.BOUNDED_COST:
        fits = after.bytes - before.bytes <= max(0, free_bytes)
    else:
        # A pipeline must be within the quota after each of its commands, so check its peak growth.
        # Any other request need only be within the quota at its end.
        #
        # ENTRY_BYTES is a margin for a state machine that stores a single value without a Map. Its
        # state grows by that much when a second key turns it into a Map.
        fits = keyspace.peak_growth_bytes + ENTRY_BYTES <= free_bytes or (
            command[0] != PIPELINE
            and after.bytes - before.bytes - keyspace.quota_exempt_bytes <= max(0, free_bytes)
        )
    if not fits and keyspace is not None and command[0] != PIPELINE and has_quota_reserve(machine):
        # The reserve is the number of bytes by which this request may exceed the quota.
        commands = commands_of(command)
        if machine.version < SinceVersion.EXPLICIT_QUOTA_RESERVE:
            named_keys = machine.keys(command)
            reserve = reserve_bytes_for(before.state, keyspace, commands, named_keys, quota_mib)
        else:
            reserves = (injected.reserve_bytes for _, injected in map(split_injected, commands))
            reserve = max(reserves, default=0)
        fits = after.bytes - before.bytes - keyspace.quota_exempt_bytes <= free_bytes + reserve
    return (after, result, (command,), written) if fits else None


def _apply_ignoring_quota(
    machine: StateMachine,
    before: SizedState,
    command: Command,
    time: int,
    script_keyspace: Keyspace | None,
) -> tuple[SizedState, Result, Keyspace | None]:
    """
    Apply *command*, and return the new state, the result, and the Keyspace that was used.

    None is returned in its place if the command is an invalid pipeline or exceeds the cost limit,
    or if it ran without a Keyspace, as the commands of a user's machine do.

    If *command* holds a script's writes, the caller may pass the script's Keyspace as
    *script_keyspace*. The writes are already in that Keyspace, so they are not run again.
    """
    built_in: KeyedMachine | None = getattr(machine, "built_in_machine", None)
    state = before.state
    # apply_safely() handles two cases: a user's machine, and an invalid command in versions 1 to 3
    # of a built-in machine. Later versions need no check here: they validate a command as it runs.
    # refusal() returns the error for an invalid command.
    if built_in is None or (
        built_in.version < SinceVersion.BOUNDED_COST and machine.refusal(command)
    ):
        after, result = apply_safely(machine.at(time), state, command)
        named_keys = machine.keys_of_all([command]) if machine.is_keyed else None
        sized_after = before if after is state else remeasure_state(before, after, named_keys)
        return sized_after, result, None
    if script_keyspace is not None:
        sized_after = sized_state_after(built_in, before, script_keyspace)
        return sized_after, script_result_of(command), script_keyspace
    if command[0] not in PIPELINE_NAMES:
        working_copy = Keyspace(state, time, built_in.features, before)
        try:
            result = built_in.run_command(working_copy, command)
        except TooCostlyError:
            return before, TOO_COSTLY, None
        return sized_state_after(built_in, before, working_copy), result, working_copy
    # A condition is a precondition of a transaction, such as that of WATCH.
    can_defer_validation = built_in is not machine and (
        not first_condition_of(command)
        or (is_script_effects(command) and supports_script_effects(built_in))
    )
    keyspace = None
    result = None
    if can_defer_validation or not machine.refusal(command):
        new_keyspace = partial(Keyspace, state, time, built_in.features, before)
        keyspace, result = run_within_limits(built_in, new_keyspace, command)
    if not _has_succeeded(result) and (error_text := machine.refusal(command)):
        return before, Failure(error_text), None
    sized_after = before if keyspace is None else sized_state_after(built_in, before, keyspace)
    return sized_after, result, keyspace


def sized_state_after(built_in: KeyedMachine, before: SizedState, keyspace: Keyspace) -> SizedState:
    """
    Return the new state with its size, once commands have run in the working copy *keyspace*.

    *before* is the state from which the copy was made.
    """
    if keyspace.has_values_to_pack:
        keyspace.pack_values()
    entries = keyspace.finish()
    if entries is None:
        return before
    after = built_in.state_of(entries)
    if keyspace.key_index is None or after is not entries:
        # The size cannot be updated incrementally if the old or the new state is not a Map, so
        # measure it from scratch. One built-in machine uses no Map while it holds a single value.
        return before if after is before.state else measure_state(after)
    change_marker = keyspace.new_change_marker or before.change_marker
    return SizedState(
        after,
        before.bytes + keyspace.growth_bytes,
        keyspace.key_index,
        change_marker,
        before.replaced_bytes + keyspace.replaced_bytes,
        keyspace.database_summaries(before),
    )


def _has_succeeded(result: Result) -> bool:
    """Return whether a pipeline's *result* shows that its commands have run and none has failed."""
    return type(result) is tuple and bool(result) and Failure not in map(type, result)


def _exceeds_by_estimate(machine: StateMachine, pipeline: Command, free_bytes: float) -> bool:
    """
    Return whether to refuse *pipeline* without running it, as it is estimated to exceed the quota.

    The estimate is used in only two cases: for an invalid pipeline, and in the oldest versions of
    the state machine, which do not measure the state's growth while commands run. It counts the
    padding that SETRANGE and INCRBYFLOAT might add.
    """
    return definitions.exceeds_by_padding(pipeline, free_bytes) and (
        not has_cost_limit(machine) or machine.refusal(pipeline) is not None
    )
