"""Collects the endings of a worker's jobs, and records them with few writes."""

from collections import Counter
from collections.abc import Sequence
from math import inf

from multipaxos.recipes.execution.calls import RecipeCall, log, none_if_refused
from multipaxos.recipes.leasing.leases import LeaseSet
from multipaxos.recipes.queueing.claiming import CLAIM_ITEMS_MAX
from multipaxos.recipes.queueing.layout import QueueLayout
from multipaxos.recipes.queueing.settling import Claim, Ending, Settlement, drop_overtaken


class Recorder:
    """Knows a worker's claims until all their items have left. It keeps *claim_names* current."""

    def __init__(self, layout: QueueLayout, leases: LeaseSet, claim_names: set[str]) -> None:
        self._layout = layout
        self._leases = leases
        self._claim_names = claim_names
        self._endings: list[tuple[float, Ending]] = []
        """Unrecorded endings with their times. Any thread appends, and only the loop removes."""
        self._open_counts: Counter[Claim] = Counter()
        """How many items of each claim have no ending, or one that is not recorded."""

    @property
    def has_claims(self) -> bool:
        """Whether any claimed item is still to be recorded."""
        return bool(self._open_counts)

    @property
    def oldest_ending_at(self) -> float:
        """The time of the first ending that is not recorded; infinite if there is none."""
        return self._endings[0][0] if self._endings else inf

    def add_claim(self, claim: Claim) -> None:
        """Expect an ending for each item of *claim*."""
        self._open_counts[claim] = len(claim.entries)
        self._claim_names.add(claim.name)

    def add(self, ending: Ending) -> None:
        """Keep *ending* for the next write."""
        self._endings.append((self._leases.runner.now(), ending))

    def next_endings(self) -> list[Ending]:
        """Return the endings for one write."""
        return [ending for _, ending in self._endings[:CLAIM_ITEMS_MAX]]

    def settlement_of(self, endings: Sequence[Ending]) -> Settlement:
        """Return the write that records *endings*."""
        settlement = Settlement(endings, self._layout, self._leases.runner.new_id())
        for claim in settlement.ended_claims:
            self._leases.forget(claim.lease)  # A renewal would take the deleted lease for lost.
        return settlement

    async def record(self, endings: Sequence[Ending], call: RecipeCall) -> None:
        """Record *endings*, which are the first ones, with a write of their own."""
        if await none_if_refused(self._write(endings, call)):
            self.conclude(endings)
        elif len(endings) == 1:
            self.give_up(endings)
        else:
            # The write may be too large. And a store that is full beyond its reserve still takes
            # the writes that only delete.
            await self.record(endings[: len(endings) // 2], call)
            await self.record(endings[len(endings) // 2 :], call)

    async def _write(self, endings: Sequence[Ending], call: RecipeCall) -> bool:
        while (settlement := self.settlement_of(endings)).commands:
            reply = await call.transact({}, *settlement.commands, conditions=settlement.conditions)
            if reply.result is not None:
                settlement.confirm()
                break
            endings = await drop_overtaken(endings, self._layout, call)
        return True

    def conclude(self, endings: Sequence[Ending]) -> None:
        """Forget *endings*, which are the first ones, and the claims that have no other items."""
        del self._endings[: len(endings)]
        for ending in endings:
            self.close(ending.claim)

    def close(self, claim: Claim) -> None:
        """Expect one ending less of *claim*."""
        self._open_counts[claim] -= 1
        if not self._open_counts[claim]:
            del self._open_counts[claim]
            self._leases.forget(claim.lease)
            self._claim_names.discard(claim.name)

    def give_up(self, endings: Sequence[Ending]) -> None:
        """Conclude *endings* that cannot be recorded. Their claims will be abandoned."""
        self.conclude(endings)
        for ending in endings:
            message = "the job for item %s of the queue %r has ended, but may be repeated"
            log.warning(message, ending.entry.number, self._layout.key)
