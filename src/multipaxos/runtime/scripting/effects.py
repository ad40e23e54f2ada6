"""
Turns each finished execution of a Lua script into its effects, and checks the state's size limits.

The effects are a transaction with the script's writes and its reply, which goes into the chain in
place of the script. The writes come from the execution's workspace, its private copy of the state.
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
from multipaxos.runtime.node.requests.quota_reserve import annotate_with_reserve, reserve_fraction
from multipaxos.runtime.scripting.executions import ScriptExecution
from multipaxos.system.memory import StateLimit

LINK_CHARACTERS_MAX = 2**20
"""
The limit on the total length of the effects in one link.

Once it is reached, the remaining scripts wait for the next link.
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

        *quota_mib* is the cluster's quota in MiB, or 0 for none. *memory_limit* is the size that
        this server's memory allows. Database 0 may always grow to *protected_bytes*.
        """
        self.effects: dict[ScriptExecution, tuple[Command, Command, ApplyOutcome | None]] = {}
        """
        Maps each execution to a tuple of three items:

        1. The transaction that replaces the script in the log.
        2. The script's reply, encoded as strings.
        3. The result of applying that transaction, or None if it was not applied in advance.
        """
        self._machine = machine
        self._quota_mib = quota_mib
        self._memory_limit = memory_limit
        self._protected_bytes = protected_bytes
        self._characters_left = LINK_CHARACTERS_MAX

    def add_execution(self, execution: ScriptExecution) -> SizedState | None:
        """
        Compute and store the effects of *execution*.

        Return the state for the next execution, or None if the batch must end here.
        """
        workspace = execution.workspace
        machine = self._machine
        fraction = 0.0  # How much of the reserve (space beyond the size limit) the writes may use.
        is_at_limit = execution.stop_reason is None and self._is_at_limit(workspace)
        # A coalesced request combines the scripts of several clients. Stopping it makes the server
        # submit those scripts again one by one. That is necessary in two cases:
        # - It has writes for the audit log, which must name each script's user.
        # - The data has exceeded a size limit meanwhile, so each script must be checked separately.
        if execution.request.is_coalesced and (execution.audit_entries or is_at_limit):
            execution.stop_reason = execution.stop_reason or AbortReason.COALESCED
        if execution.stop_reason is None and is_at_limit and workspace.growth_bytes > 0:
            written_keys = machine.keys_of_all(workspace.writes) or ()
            fraction = reserve_fraction(
                workspace.before, workspace, workspace.writes, written_keys, self._protected_bytes
            )
            bytes_max = self._memory_limit.bytes + fraction * self._memory_limit.reserve
            if workspace.before.bytes + workspace.growth_bytes > bytes_max:
                execution.stop_reason = AbortReason.SERVER_MEMORY
        command = _build_transaction(execution)
        command = annotate_with_reserve(machine, command, [fraction], self._quota_mib)
        command = measure_if_large(command, machine)
        outcome = None
        if execution.stop_reason is None and len(workspace.writes) <= UNMERGED_WRITES_MAX:
            # Apply the effects now, reusing the state that the script has built. With more than
            # UNMERGED_WRITES_MAX writes that would be wrong: some writes are then merged, and the
            # merged writes may store a collection in a different layout than the script did.
            outcome = apply_within_quota(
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
        self.effects[execution] = command, script_result_of(command), outcome
        self._characters_left -= count_characters(command)
        if outcome is None or self._characters_left <= 0:
            return None
        next_state, _, _, _ = outcome
        return next_state

    def _is_at_limit(self, workspace: ScriptKeyspace) -> bool:
        peak_bytes = workspace.before.bytes + workspace.peak_growth_bytes
        quota_bytes = self._quota_mib * MIB or inf
        return peak_bytes > min(quota_bytes, self._memory_limit.bytes)


def effects_without_writes(script: Update, result: ScriptResult) -> EvaluatedRequest:
    """
    Return effects that write nothing, for a *script* that was stopped or aborted.

    *result* says why.
    """
    transaction = pack_script_effects(result.to_strings(), ())
    return EvaluatedRequest(script, transaction, result.to_strings())


def _build_transaction(execution: ScriptExecution) -> Command:
    """
    Return the transaction with the writes and the reply of *execution*.

    Every server will have to apply these writes. If that would take too long, or if the writes are
    too large, mark the execution as stopped and return a transaction without them.
    """
    if execution.stop_reason is None:
        writes, cost = execution.workspace.merged_writes()
        # Writes that overtake a slow script advance the state's clock. That must not extend the
        # TTLs that the script has set, so its writes carry the time that it saw.
        time = None
        if execution.is_slow and execution.workspace.sets_expiry:
            time = execution.workspace.time
        command = pack_script_effects(execution.result().to_strings(), writes, time)
        if cost <= REQUEST_COST_MAX and fits_message(command, DATA_BYTES_MAX):
            return command
        is_too_slow = cost > REQUEST_COST_MAX
        execution.stop_reason = AbortReason.WORK if is_too_slow else AbortReason.DATA
    return pack_script_effects(execution.result().to_strings(), ())
