"""
Turns each finished run of a script into its *effects*, and checks the limits on the state's size.

The effects are a transaction with the script's writes and its reply, which goes into the replicated
log in place of the script.
"""

from math import inf

from multipaxos.chain.evaluation import Evaluated
from multipaxos.chain.links import Update
from multipaxos.front_end.commands.script_tasks import DATA_BYTES_MAX, Report, Stop
from multipaxos.machines.execution.applying import Application, apply_within
from multipaxos.machines.keyspace.quota import MIB, SizedState
from multipaxos.machines.keyspace.work import WORK_MAX
from multipaxos.machines.pieces import characters_in
from multipaxos.machines.pipelines import effects_of, measured, result_in
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.machines.texts.sizes import fits_message
from multipaxos.machines.workspace import WRITES_MAX, Workspace
from multipaxos.runtime.node.reserve import share_of, with_reserve
from multipaxos.runtime.scripting.runs import Run
from multipaxos.system.memory import Limit

LINK_CHARACTERS = 2**20
"""
The limit on the total length of the effects in one entry of the log.

Once it is reached, the remaining scripts wait for the next entry.
"""


class Settlement:
    """
    Computes the effects of a batch of scripts that run one after the other.

    Its work is done in the thread that runs the scripts, so this class must not touch any object
    that belongs to the server's main thread.
    """

    def __init__(
        self, machine: StateMachine, *, quota_mib: int, limit: Limit, protected_bytes: int
    ) -> None:
        """
        Prepare to compute effects, subject to two limits on the size of the stored data.

        *quota_mib* is the cluster's quota in MiB, or 0 for none. *limit* is the size that this
        server's memory allows. Database 0 may always grow to *protected_bytes*.
        """
        self.effects: dict[Run, tuple[Command, Command, Application | None]] = {}
        """
        Maps each run to a tuple of three items:

        1. The transaction that replaces the script in the log.
        2. The script's reply, encoded as strings.
        3. The result of applying that transaction, or None if it was not applied in advance.
        """
        self._machine, self._quota_mib, self._limit = machine, quota_mib, limit
        self._protected_bytes = protected_bytes
        self._characters_left = LINK_CHARACTERS

    def settle(self, run: Run) -> SizedState | None:
        """
        Compute and store the effects of *run*.

        Return the state for the next run, or None if no further run may follow in this batch.
        """
        keys, machine, share = run.workspace, self._machine, 0.0
        is_at_limit = run.stop is None and self._is_at_limit(keys)
        # A coalesced run combines the scripts of several clients. Stopping it makes the server
        # submit those scripts again one by one. That is necessary in two cases:
        # - The run has writes for the audit log, which must name each script's user.
        # - The data has exceeded a size limit during the run, so each script must be checked
        #   separately.
        if run.task.is_coalesced and (run.logged or is_at_limit):
            run.stop = run.stop or Stop.COALESCED
        if run.stop is None and is_at_limit and keys.growth > 0:
            named = machine.keys_of_all(keys.writes) or ()
            share = share_of(keys.before, keys, keys.writes, named, self._protected_bytes)
            if keys.before.bytes + keys.growth > self._limit.bytes + share * self._limit.reserve:
                run.stop = Stop.SERVER_MEMORY
        command = measured(
            with_reserve(machine, _effects_of(run), [share], self._quota_mib), machine
        )
        application = None
        if run.stop is None and len(keys.writes) <= WRITES_MAX:
            # Apply the effects now, reusing the state that the script has built. With more than
            # WRITES_MAX writes that would be wrong: some writes are then merged, and the merged
            # writes may store a collection in a different layout than the script did.
            application = apply_within(
                self._quota_mib, machine, keys.before, command, keys.time, ran=keys
            )
        elif run.stop is None:
            # keys_used() goes through all the writes and caches its result. Call it in this thread,
            # so that the event loop does not have to do that work later.
            keys.keys_used()
        self.effects[run] = command, result_in(command), application
        self._characters_left -= characters_in(command)
        return application[0] if application and self._characters_left > 0 else None

    def _is_at_limit(self, keys: Workspace) -> bool:
        return keys.before.bytes + keys.peak > min(self._quota_mib * MIB or inf, self._limit.bytes)


def without_writes(script: Update, report: Report) -> Evaluated:
    """
    Return effects that write nothing, for a *script* that was stopped or aborted.

    *report* says why.
    """
    return Evaluated(script, effects_of(report.words(), ()), report.words())


def _effects_of(run: Run) -> Command:
    """
    Return the transaction with the writes and the reply of *run*.

    Every server will have to apply these writes. If that would take too long, or if the writes are
    too large, mark the run as stopped and return a transaction without them.
    """
    if run.stop is None:
        writes, work = run.workspace.joined_writes()
        # Writes that pass a slow script advance the time, which must not prolong its keys' lives.
        time = run.workspace.time if run.is_slow and run.workspace.sets_expiry else None
        command = effects_of(run.report().words(), writes, time)
        if work <= WORK_MAX and fits_message(command, DATA_BYTES_MAX):
            return command
        run.stop = Stop.WORK if work > WORK_MAX else Stop.DATA
    return effects_of(run.report().words(), ())
