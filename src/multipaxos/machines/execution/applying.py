"""Applies a request to a state, unless the new state would exceed the storage quota."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from math import inf
from typing import TypeAlias

from multipaxos.machines.commands.publishing import has_published
from multipaxos.machines.execution.running import (
    run_within_limits,
)
from multipaxos.machines.internal_errors import contain_in_link
from multipaxos.machines.keyed import KeyedMachine
from multipaxos.machines.keyspace.additions import split_additions
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.quota import (
    ENTRY_BYTES,
    MIB,
    SizedState,
    over_quota,
    resized,
    sized_state_of,
)
from multipaxos.machines.keyspace.work import (
    TOO_COSTLY,
    TooCostlyError,
)
from multipaxos.machines.pipelines import (
    NAMES,
    PIPELINE,
    commands_of,
    first_condition_of,
    has_reserve,
    is_bounded,
    is_effects,
    knows_effects,
    result_in,
)
from multipaxos.machines.state_machine import Command, Failure, Result, StateMachine, apply_safely
from multipaxos.machines.version_gates import Since
from multipaxos.machines.versions import earlier
from multipaxos.machines.versions.seventh_reserve import reserve_for

Application: TypeAlias = tuple[SizedState, Result, tuple[Command, ...], Sequence[str]]
"""
What applying a request gives: the new state with its size, the request's result, those of its
commands that took effect, and the keys that were written.
"""


def apply_within(
    quota_mib: int,
    machine: StateMachine,
    before: SizedState,
    command: Command,
    time: int,
    ran: Keyspace | None = None,
) -> Application:
    """
    Apply *command* to the state *before*, unless the new state would exceed the storage quota.

    *quota_mib* is the quota in MiB, or 0 for no quota. *time* is when the command runs.

    A transaction is refused as a whole, whereas each command of a pipeline is refused or applied by
    itself. Likewise, a bug in one command fails a whole transaction, but in a pipeline it fails
    only that command.

    If *command* holds the writes of a script that ran on this server, the caller may pass the
    script's working copy of the state as *ran*. The writes are then not run again.
    """
    try:
        if application := _applied_whole(quota_mib, machine, before, command, time, ran):
            return application
        failure = over_quota(quota_mib)
    except Exception as error:
        if getattr(machine, "own_keyed", None) is None:
            raise  # The wrapper in guard.py handles the errors of a user's machine.
        failure = contain_in_link(error)
    steps = machine.steps(command)
    if steps == (command,):
        return before, failure, (), ()
    results: list[Result] = []
    applied: list[Command] = []
    written: list[str] = []
    for step in steps:
        before, result, done, names = apply_within(quota_mib, machine, before, step, time)
        results.append(result)
        applied += done
        written += names
    return before, tuple(results), tuple(applied), written


def _applied_whole(
    quota_mib: int,
    machine: StateMachine,
    before: SizedState,
    command: Command,
    time: int,
    ran: Keyspace | None,
) -> Application | None:
    """Apply all of *command*; return None if the state would exceed its quota."""
    free_bytes = quota_mib * MIB - before.bytes if quota_mib else inf
    if command[0] in NAMES and _exceeds_by_guess(machine, command, free_bytes):
        return None
    after, result, keys = _applied(machine, before, command, time, ran)
    written = () if keys is None else keys.written
    if after is before:
        if keys is not None and keys.new_era:
            before = replace(before, era=keys.new_era)
        applied = (command,) if has_published(machine, command, result) else ()
        return before, result, applied, written
    if keys is None or machine.version < Since.BOUNDED_WORK:
        fits = after.bytes - before.bytes <= max(0, free_bytes)
    else:
        # A pipeline must be within the quota after each of its commands, so check its peak growth.
        # Any other request need only be within the quota at its end.
        #
        # ENTRY_BYTES is a margin for the state machine called "register". Its state grows by that
        # much when a second key is added, because the state changes from a bare value into a Map.
        fits = keys.peak + ENTRY_BYTES <= free_bytes or (
            command[0] != PIPELINE
            and after.bytes - before.bytes - keys.exempt <= max(0, free_bytes)
        )
    if not fits and keys is not None and command[0] != PIPELINE and has_reserve(machine):
        commands = commands_of(command)
        if machine.version < Since.STATED_RESERVE:
            reserve = reserve_for(before.state, keys, commands, machine.keys(command), quota_mib)
        else:
            reserve = max((split_additions(one)[1].reserve for one in commands), default=0)
        fits = after.bytes - before.bytes - keys.exempt <= free_bytes + reserve
    return (after, result, (command,), written) if fits else None


def _applied(
    machine: StateMachine, before: SizedState, command: Command, time: int, ran: Keyspace | None
) -> tuple[SizedState, Result, Keyspace | None]:
    """
    Apply *command*, and return the new state, the result, and the Keyspace that was used.

    A Keyspace is a working copy of the state. None is returned in its place if the command is an
    invalid pipeline or too costly, or if it ran without a Keyspace, as the commands of a user's
    machine do.

    If *command* holds a script's writes, the caller may pass the script's Keyspace as *ran*. The
    writes are already in that Keyspace, so they are not run again.
    """
    keyed: KeyedMachine | None = getattr(machine, "own_keyed", None)
    state = before.state
    # apply_safely() handles two cases: a user's machine, and an invalid command in versions 1 to 3
    # of a built-in machine. Later versions need no check here: they validate a command as it runs.
    if keyed is None or (keyed.version < Since.BOUNDED_WORK and machine.refusal(command)):
        after, result = apply_safely(machine.at(time), state, command)
        named = machine.keys_of_all([command]) if machine.is_keyed else None
        return before if after is state else resized(before, after, named), result, None
    if ran is not None:
        return sized_state_after(keyed, before, ran), result_in(command), ran
    if command[0] not in NAMES:
        own = Keyspace(state, time, keyed.coding, before)
        try:
            result = keyed.result_in(own, command)
        except TooCostlyError:
            return before, TOO_COSTLY, None
        return sized_state_after(keyed, before, own), result, own
    is_checked = keyed is not machine and (
        not first_condition_of(command) or (is_effects(command) and knows_effects(keyed))
    )
    keys, result = None, None
    if is_checked or not machine.refusal(command):
        new_keyspace = partial(Keyspace, state, time, keyed.coding, before)
        keys, result = run_within_limits(keyed, new_keyspace, command)
    if not _has_succeeded(result) and (fault := machine.refusal(command)):
        return before, Failure(fault), None
    return before if keys is None else sized_state_after(keyed, before, keys), result, keys


def sized_state_after(keyed: KeyedMachine, before: SizedState, keys: Keyspace) -> SizedState:
    """
    Return the new state with its size, once commands have run in the working copy *keys*.

    *before* is the state from which the copy was made.
    """
    entries = keys.finish()
    if entries is None:
        return before
    after = keyed.state_of(entries)
    if keys.notable is None or after is not entries:
        # The size cannot be updated incrementally if the old or the new state is not a Map, so
        # measure it from scratch. This happens in the state machine called "register": while it
        # holds only one value, its state is that bare value.
        return before if after is before.state else sized_state_of(after)
    era = keys.new_era or before.era
    return SizedState(
        after,
        before.bytes + keys.growth,
        keys.notable,
        era,
        before.replaced + keys.replaced,
        keys.shares_after(before),
    )


def _has_succeeded(result: Result) -> bool:
    """Tell whether a pipeline's *result* shows that its commands have run and none has failed."""
    return type(result) is tuple and bool(result) and Failure not in map(type, result)


def _exceeds_by_guess(machine: StateMachine, pipeline: Command, free_bytes: float) -> bool:
    """
    Tell whether to refuse *pipeline* without running it, on an estimate that it exceeds the quota.

    The estimate is used in only two cases: for an invalid pipeline, and in the oldest versions of
    the state machine, which do not measure the state's growth while commands run.
    """
    return earlier.exceeds_by_padding(pipeline, free_bytes) and (
        not is_bounded(machine) or machine.refusal(pipeline) is not None
    )
