"""Turns the runs of a batch into their effects, each on the state that the one before has left."""

from collections.abc import Collection, Sequence
from math import inf

from multipaxos.chain.evaluation import Evaluated
from multipaxos.chain.links import Update
from multipaxos.machines.execution import Application, apply_within, work_allowed
from multipaxos.machines.keyspace.quota import MIB, Tally
from multipaxos.machines.keyspace.reserve import Limit, reserve_for
from multipaxos.machines.pipelines import characters_in, measured
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.machines.texts.sizes import fits_message
from multipaxos.machines.workspace import WRITES_MAX, Workspace, effects_of
from multipaxos.runtime.redis.commands.script_tasks import DATA_BYTES_MAX, WORK_MAX, Stop
from multipaxos.runtime.redis.scripting.runs import Run

LINK_CHARACTERS = 2**20
"""Once the effects in a link are this long, the other scripts wait for the next."""
WORK_FACTOR = 4
"""A script's writes may spend this multiple of what a transaction as long as its effects may."""


class Settlement:
    """
    Settles each run when it has ended. That happens in its thread, so this touches no server.

    State: the *effects* of each run with their application, unless it would write a held key; and
    the *room* that is left in the link.
    """

    def __init__(
        self, machine: StateMachine, *, quota_mib: int, limit: Limit, held: Collection[str]
    ) -> None:
        """Keep the state within the chain's *quota_mib*, if any, and this server's *limit*."""
        self.effects: dict[Run, tuple[Command, Application | None]] = {}
        self._machine, self._held = machine, held
        self._quota_mib, self._limit = quota_mib, limit
        self._room = LINK_CHARACTERS

    def settle(self, run: Run) -> Tally | None:
        """Note the effects of *run*; return the state for the next, or None if none may follow."""
        keys, machine = run.workspace, self._machine
        is_blocked = writes_any(machine, keys.writes, self._held)
        # The limits on the state judge each client's script by itself, and the log names its user.
        if run.task.is_coalesced and (is_blocked or run.logged or self._is_at_limit(keys)):
            run.stop = run.stop or Stop.COALESCED
        if run.stop is None and is_blocked:
            return keys.before
        if run.stop is None and not self._fits_memory(keys):
            run.stop = Stop.SERVER_MEMORY
        command, application = measured(_effects_of(run), machine), None
        if run.stop is None and len(keys.writes) <= WRITES_MAX:  # Joined writes fill other pages.
            application = apply_within(
                self._quota_mib, machine, keys.before, command, keys.time, ran=keys
            )
        elif run.stop is None:
            keys.keys_used()  # Or the server's loop would have to look through all the writes.
        self.effects[run] = command, application
        self._room -= characters_in(command)
        return application[0] if application and self._room > 0 else None

    def _is_at_limit(self, keys: Workspace) -> bool:
        return keys.before.bytes + keys.peak > min(self._quota_mib * MIB or inf, self._limit.bytes)

    def _fits_memory(self, keys: Workspace) -> bool:
        room = self._limit.bytes - keys.before.bytes
        if keys.growth <= max(0, room):
            return True
        named = self._machine.keys_of_all(keys.writes) or ()
        reserve = reserve_for(keys.before.state, keys, keys.writes, named, self._limit)
        return keys.growth <= room + reserve


def writes_any(machine: StateMachine, writes: Sequence[Command], keys: Collection[str]) -> bool:
    """Tell whether *writes* may change any of *keys*."""
    named = machine.keys_of_all(writes) if keys else ()
    return named is None or any(map(keys.__contains__, named))


def refused(script: Update, stop: Stop) -> Evaluated:
    """Return the effects of a *script* that was stopped."""
    return Evaluated(script, effects_of(stop.report().words(), ()))


def _effects_of(run: Run) -> Command:
    """Return the effects of *run*; stop it if all servers would have too much to do for them."""
    if run.stop is None:
        writes, work = run.workspace.joined_writes()
        command = effects_of(run.report().words(), writes)
        work_max = min(WORK_MAX, WORK_FACTOR * work_allowed(command))
        if work <= work_max and fits_message(command, DATA_BYTES_MAX):
            return command
        run.stop = Stop.WORK if work > work_max else Stop.DATA
    return effects_of(run.report().words(), ())
