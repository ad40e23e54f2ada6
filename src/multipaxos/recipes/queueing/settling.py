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


class Settlement:
    """The *conditions* and *commands* that remove the items of *endings* from their claims."""

    def __init__(self, endings: Sequence[Ending], layout: QueueLayout, leases: LeaseSet) -> None:
        self.gone: list[Ending] = []
        """The endings whose items have left their claims already."""
        self.endings_by_claim: dict[Claim, list[Ending]] = defaultdict(list)
        for ending in endings:
            if ending.stored_record in ending.claim.stored_records:
                self.endings_by_claim[ending.claim].append(ending)
            else:
                self.gone.append(ending)
        self.conditions: list[Command] = []
        self.commands: list[Command] = []
        additions: list[Command] = []
        for claim, own_endings in self.endings_by_claim.items():
            name = claim.name.serialized
            key = layout.claimed(name)
            self.conditions.append(expect_result(("LLEN", key), len(claim.stored_records)))
            if len(own_endings) == len(claim.stored_records):
                leases.forget(claim.lease)  # A renewal would take the deleted lease for lost.
                self.commands += layout.end_claim(name)
            else:
                self.commands += [("LREM", key, "1", each.stored_record) for each in own_endings]
            additions += [command for each in own_endings for command in each.commands]
        if additions:
            self.commands += [*additions, layout.wake_workers(leases.runner.new_id())]

    def confirm(self) -> None:
        """Note that the commands have been applied."""
        for claim, endings in self.endings_by_claim.items():
            for ending in endings:
                claim.stored_records.remove(ending.stored_record)


async def settle(
    endings: Sequence[Ending], layout: QueueLayout, leases: LeaseSet, call: RecipeCall
) -> list[Ending]:
    """Record *endings* with a write of their own; return those whose items had gone."""
    while (settlement := Settlement(endings, layout, leases)).commands:
        reply = await call.transact({}, *settlement.commands, conditions=settlement.conditions)
        if reply.result is not None:
            settlement.confirm()
            break
        for claim in settlement.endings_by_claim:
            key = layout.claimed(claim.name.serialized)
            _, stored_records = await call.execute("LRANGE", key, "0", "-1")
            claim.stored_records = [*stored_records]
    return settlement.gone
