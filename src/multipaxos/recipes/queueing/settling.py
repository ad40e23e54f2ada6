"""
Records how a worker's jobs have ended, many with one write.

The write does not depend on the claims' leases, so a job that has outlived its lease is finished
unless another worker has taken its item. It requires instead that each claim's list has the length
that the worker knows. A list only shrinks, so it then has the same items. For the same reason, a
write whose outcome is unknown can be repeated.
"""

from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from multipaxos.machines.pipelines import expect_result
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.execution.calls import RecipeCall
from multipaxos.recipes.leasing.leases import LeaseSet
from multipaxos.recipes.queueing.claiming import Claim
from multipaxos.recipes.queueing.layout import QueueLayout


class Ending(NamedTuple):
    """The end of the job for *stored_record*. *commands* keep the item, unless it is done."""

    claim: Claim
    stored_record: str
    commands: Sequence[Command] = ()


async def settle(
    endings: Sequence[Ending], layout: QueueLayout, leases: LeaseSet, call: RecipeCall
) -> list[Ending]:
    """Remove the items of *endings* from their claims; return those that had left already."""
    while True:
        endings_by_claim: dict[Claim, list[Ending]] = defaultdict(list)
        gone = []
        for ending in endings:
            if ending.stored_record in ending.claim.stored_records:
                endings_by_claim[ending.claim].append(ending)
            else:
                gone.append(ending)
        if not endings_by_claim or await _write(endings_by_claim, layout, leases, call):
            return gone
        for claim in endings_by_claim:
            key = layout.claimed(claim.name.serialized)
            _, stored_records = await call.execute("LRANGE", key, "0", "-1")
            claim.stored_records = [*stored_records]


async def _write(
    endings_by_claim: dict[Claim, list[Ending]],
    layout: QueueLayout,
    leases: LeaseSet,
    call: RecipeCall,
) -> bool:
    conditions: list[Command] = []
    removals: list[Command] = []
    additions: list[Command] = []
    for claim, endings in endings_by_claim.items():
        name = claim.name.serialized
        key = layout.claimed(name)
        conditions.append(expect_result(("LLEN", key), len(claim.stored_records)))
        if len(endings) == len(claim.stored_records):
            leases.forget(claim.lease)  # A renewal would take the deleted lease for lost.
            removals += layout.end_claim(name)
        else:
            removals += [("LREM", key, "1", ending.stored_record) for ending in endings]
        additions += [command for ending in endings for command in ending.commands]
    if additions:
        additions.append(layout.wake_workers(leases.runner.new_id()))
    reply = await call.transact({}, *removals, *additions, conditions=conditions)
    if reply.result is None:
        return False
    for claim, endings in endings_by_claim.items():
        for ending in endings:
            claim.stored_records.remove(ending.stored_record)
    return True
