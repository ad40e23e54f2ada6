"""
Checks that the servers enforce the quota, which limits the size of the stored data.

A request may state a *reserve*, the number of bytes by which it may exceed the quota. No request
may grow the data beyond the quota plus its reserve. A request that would fit must not be refused.

The checks compute all sizes themselves, instead of trusting the servers' counters. Sizes depend on
the capacity of the tree nodes that store collections, and a simulation may lower that capacity. So
call these checks inside ``RunEnvironment.patch_for_servers()``, where the lowered capacity applies.
"""

from itertools import pairwise

from multipaxos.chain.links import Update, updates_in
from multipaxos.instruments.invariants.applied_state import AppliedStateChecker
from multipaxos.instruments.invariants.names import APPLIED_ONCE
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.machines.charter import quota_mib_of
from multipaxos.machines.keyed_machine import COMMANDS
from multipaxos.machines.keyspace.injected_arguments import split_injected
from multipaxos.machines.keyspace.quota import MIB, is_over_quota, measure_state
from multipaxos.machines.pipelines import commands_of
from multipaxos.machines.state_machine import State
from multipaxos.runtime.node.requests.quota_reserve import RESERVE_MIB_MIN

_EXEMPT_COMMANDS = {
    "CLAIM",  # The project's own command for taking an item from a work queue.
    *(name for name, declaration in COMMANDS.items() if declaration.is_quota_exempt),
}
"""The commands that the quota never refuses, so that locks and queues work in a full store."""


def check_quota(applied: AppliedStateChecker) -> None:
    """Check each request in the replicated log. Raises InvariantViolation."""
    model = applied.model
    for link in range(1, model.length):
        after = model.state_before(link + 1)
        updates = updates_in(applied.votes.chosen[link].value)
        state_pairs = pairwise((*after.intermediate_states, after.value))
        for update, states in zip(updates, state_pairs, strict=True):
            if problem := _describe_violation(applied, link, update, *states):
                # The quota has no invariant of its own, so use that for applying requests.
                raise InvariantViolation(APPLIED_ONCE, link, f"{update.request_id} {problem}")


def _describe_violation(
    applied: AppliedStateChecker, link: int, update: Update, before: State, after: State
) -> str:
    """
    Describe how the request *update* breaks the quota's rules; return "" if it does not.

    *before* and *after* are the states before and after the update.
    """
    model = applied.model
    commands = commands_of(update.command)
    # The quota is part of the charter.
    quota_mib = quota_mib_of(model.charter_before(link))
    # The server that admits a command injects the reserve into it, as an extra argument.
    reserve = max((split_injected(command)[1].reserve_bytes for command in commands), default=0)
    if reserve > max(quota_mib, RESERVE_MIB_MIN) * MIB:
        return f"states a reserve of {reserve} bytes, which is more than a server may grant"
    if not quota_mib or any(command[0] in _EXEMPT_COMMANDS for command in commands):
        return ""

    def fits(state: State) -> bool:
        size = measure_state(state).bytes
        return size <= quota_mib * MIB + reserve or size <= measure_state(before).bytes

    if after is not before:
        return "" if fits(after) else f"exceeds the quota, and its reserve of {reserve} bytes"
    execution = model.applied_requests.get(update.request_id)
    if execution is None or execution.link != link or not is_over_quota(execution.result):
        return ""
    machine = model.machine_for_link(link).at(model.state_before(link + 1).time)
    state_if_applied, _ = machine.apply(before, update.command)
    return "is refused although it fits the quota" if fits(state_if_applied) else ""
