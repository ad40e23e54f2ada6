"""
Turns each finished run of a script into its *effects*, and checks the limits on the state's size.

The effects are a transaction with the script's writes and its reply, which goes into the replicated
log in place of the script.
"""

from math import inf

from multipaxos.chain.evaluation import EvaluatedRequest
from multipaxos.chain.links import Update
from multipaxos.front_end.commands.script_protocol import DATA_BYTES_MAX, AbortReason, ScriptResult
from multipaxos.machines.chunking import count_characters
from multipaxos.machines.execution.applying import ApplyOutcome, apply_within_quota
from multipaxos.machines.keyspace.cost import REQUEST_COST_MAX
from multipaxos.machines.keyspace.quota import MIB, SizedState
from multipaxos.machines.pipelines import measure_if_large, pack_script_effects, script_result_of
from multipaxos.machines.script_keyspace import UNMERGED_WRITES_MAX, ScriptKeyspace
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.machines.texts.sizes import fits_message
from multipaxos.runtime.node.quota_reserve import annotate_with_reserve, reserve_fraction
from multipaxos.runtime.scripting.executions import ScriptExecution
from multipaxos.system.memory import StateLimit

LINK_CHARACTERS_MAX = 2**20
"""
The limit on the total length of the effects in one entry of the log.

Once it is reached, the remaining scripts wait for the next entry.
"""


class EffectsBuilder:
    """
    Computes the effects of a batch of scripts that run one after the other.

    Its work is done in the thread that runs the scripts, so this class must not touch any object
    that belongs to the server's main thread.
    """

    def __init__(
        self,
        machine: StateMachine,
        *,
        quota_mib: int,
        memory_limit: StateLimit,
        protected_bytes: int,
    ) -> None:
        """
        Prepare to compute effects, subject to two limits on the size of the stored data.

        *quota_mib* is the cluster's quota in MiB, or 0 for none. *memory_limit* is the size that this
        server's memory allows. Database 0 may always grow to *protected_bytes*.
        """
        self.effects: dict[ScriptExecution, tuple[Command, Command, ApplyOutcome | None]] = {}
        """
        Maps each run to a tuple of three items:

        1. The transaction that replaces the script in the log.
        2. The script's reply, encoded as strings.
        3. The result of applying that transaction, or None if it was not applied in advance.
        """
        self._machine, self._quota_mib, self._memory_limit = machine, quota_mib, memory_limit
        self._protected_bytes = protected_bytes
        self._characters_left = LINK_CHARACTERS_MAX

    def add_execution(self, execution: ScriptExecution) -> SizedState | None:
        """
        Compute and store the effects of *execution*.

        Return the state for the next run, or None if no further run may follow in this batch.
        """
        workspace, machine, fraction = execution.workspace, self._machine, 0.0
        is_at_limit = execution.stop_reason is None and self._is_at_limit(workspace)
        # A coalesced run combines the scripts of several clients. Stopping it makes the server
        # submit those scripts again one by one. That is necessary in two cases:
        # - The run has writes for the audit log, which must name each script's user.
        # - The data has exceeded a size limit during the run, so each script must be checked
        #   separately.
        if execution.request.is_coalesced and (execution.audit_entries or is_at_limit):
            execution.stop_reason = execution.stop_reason or AbortReason.COALESCED
        if execution.stop_reason is None and is_at_limit and workspace.growth_bytes > 0:
            written_keys = machine.keys_of_all(workspace.writes) or ()
            fraction = reserve_fraction(
                workspace.before, workspace, workspace.writes, written_keys, self._protected_bytes
            )
            if (
                workspace.before.bytes + workspace.growth_bytes
                > self._memory_limit.bytes + fraction * self._memory_limit.reserve
            ):
                execution.stop_reason = AbortReason.SERVER_MEMORY
        command = measure_if_large(
            annotate_with_reserve(
                machine, _build_transaction(execution), [fraction], self._quota_mib
            ),
            machine,
        )
        application = None
        if execution.stop_reason is None and len(workspace.writes) <= UNMERGED_WRITES_MAX:
            # Apply the effects now, reusing the state that the script has built. With more than
            # WRITES_MAX writes that would be wrong: some writes are then merged, and the merged
            # writes may store a collection in a different layout than the script did.
            application = apply_within_quota(
                self._quota_mib,
                machine,
                workspace.before,
                command,
                workspace.time,
                script_keyspace=workspace,
            )
        elif execution.stop_reason is None:
            # keys_used() goes through all the writes and caches its result. Call it in this thread,
            # so that the event loop does not have to do that work later.
            workspace.keys_used()
        self.effects[execution] = command, script_result_of(command), application
        self._characters_left -= count_characters(command)
        return application[0] if application and self._characters_left > 0 else None

    def _is_at_limit(self, workspace: ScriptKeyspace) -> bool:
        return workspace.before.bytes + workspace.peak_growth_bytes > min(
            self._quota_mib * MIB or inf, self._memory_limit.bytes
        )


def effects_without_writes(script: Update, result: ScriptResult) -> EvaluatedRequest:
    """
    Return effects that write nothing, for a *script* that was stopped or aborted.

    *result* says why.
    """
    return EvaluatedRequest(
        script, pack_script_effects(result.to_strings(), ()), result.to_strings()
    )


def _build_transaction(execution: ScriptExecution) -> Command:
    """
    Return the transaction with the writes and the reply of *execution*.

    Every server will have to apply these writes. If that would take too long, or if the writes are
    too large, mark the run as stopped and return a transaction without them.
    """
    if execution.stop_reason is None:
        writes, cost = execution.workspace.merged_writes()
        # Writes that pass a slow script advance the time, which must not prolong its keys' lives.
        time = (
            execution.workspace.time
            if execution.is_slow and execution.workspace.sets_expiry
            else None
        )
        command = pack_script_effects(execution.result().to_strings(), writes, time)
        if cost <= REQUEST_COST_MAX and fits_message(command, DATA_BYTES_MAX):
            return command
        execution.stop_reason = AbortReason.WORK if cost > REQUEST_COST_MAX else AbortReason.DATA
    return pack_script_effects(execution.result().to_strings(), ())
