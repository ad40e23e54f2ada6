"""
Takes items out of their claims, many with one write. Each item is either done, or is kept.

An item that is done is deleted wherever it is. So the first run that succeeds ends it, even if
another worker has it by then. An item is kept only if its claim still has it, and it is not done. A
claim ends only with its last item. None of this depends on the claim's lease, and a write whose
outcome is unknown can be repeated.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from multipaxos.machines.pipelines import expect_result
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.execution.calls import RecipeCall
from multipaxos.recipes.leasing.leases import HeldLease
from multipaxos.recipes.queueing.layout import Place, QueueLayout
from multipaxos.recipes.queueing.records import Entry, Record


@dataclass(eq=False, slots=True)
class Claim:
    """The items that were taken with one write."""

    name: str
    lease: HeldLease
    entries: dict[str, Entry]
    """The items that it still has, as far as its holder knows, by number."""


class Ending(NamedTuple):
    """The item of *entry* leaves *claim*. It is done, unless it is *kept* with a record."""

    claim: Claim
    entry: Entry
    kept: tuple[Record, Place] | None = None
    commands: Sequence[Command] = ()
    """What a subclass of the queue adds to the write."""


def put_back(claim: Claim, entry: Entry, record: Record | None, layout: QueueLayout) -> Ending:
    """Return the ending that gives an item its old place, unless it has no *record* any more."""
    if record is None:
        return Ending(claim, entry)
    return Ending(claim, entry, (record, Place(layout.waiting, entry.score)))


class Settlement:
    """The *conditions* and *commands* of the write that records *endings*."""

    def __init__(self, endings: Sequence[Ending], layout: QueueLayout, unique_id: str) -> None:
        self.conditions: list[Command] = []
        self.moves: list[Command] = []
        self.last_commands: list[Command] = []
        """These must end the write."""
        self.ended_claims: list[Claim] = []
        self._layout = layout
        self._endings = [
            each for each in endings if not each.kept or each.entry.number in each.claim.entries
        ]
        endings_by_claim: dict[Claim, list[Ending]] = defaultdict(list)
        for ending in self._endings:
            endings_by_claim[ending.claim].append(ending)
        for claim, own_endings in endings_by_claim.items():
            self._leave(claim, own_endings)
        if done := [each.entry for each in self._endings if not each.kept]:
            items = [(entry.number, entry.record) for entry in done]
            self.moves += layout.remove(items, may_wait=False)
        kept = [(each.entry.number, *each.kept) for each in self._endings if each.kept]
        if kept:
            record_keys = [layout.record(number) for number, _, _ in kept]
            self.conditions.append(expect_result(("EXISTS", *record_keys), len(kept)))
            self.moves += layout.keep(kept)
        added_commands = [command for each in self._endings for command in each.commands]
        if kept or added_commands:
            news = layout.news_of(place for _, _, place in kept)
            self.last_commands = [*added_commands, layout.announce(news, unique_id)]

    @property
    def commands(self) -> list[Command]:
        """All commands. There are none if nothing is left to record."""
        return [*self.moves, *self.last_commands]

    def _leave(self, claim: Claim, endings: Sequence[Ending]) -> None:
        key = self._layout.claimed(claim.name)
        if kept := [each.entry for each in endings if each.kept]:
            scores_read = ("ZMSCORE", key, *(entry.number for entry in kept))
            self.conditions.append(expect_result(scores_read, tuple(each.score for each in kept)))
        numbers = [each.entry.number for each in endings]
        if claim.entries.keys() <= set(numbers):
            self.ended_claims.append(claim)
            self.conditions.append(expect_result(("ZCARD", key), len(claim.entries)))
            self.moves += self._layout.end_claim(claim.name)
        else:
            self.moves.append(("ZREM", key, *numbers))

    def confirm(self) -> None:
        """Note that the write has been applied."""
        for ending in self._endings:
            ending.claim.entries.pop(ending.entry.number, None)


async def drop_overtaken(
    endings: Sequence[Ending], layout: QueueLayout, call: RecipeCall
) -> list[Ending]:
    """After a condition has failed, learn which items have left their claims, or are done."""
    for claim in dict.fromkeys(each.claim for each in endings):
        _, numbers = await call.execute("ZRANGE", layout.claimed(claim.name), "0", "-1")
        # After a restore, the claim may have items again that had left it. It is then abandoned.
        claim.entries = {n: claim.entries.get(n, Entry(n, "", None)) for n in numbers}
    _, exist = await call.read_all(*(("EXISTS", layout.record(e.entry.number)) for e in endings))
    return [
        ending if exists or not ending.kept else Ending(ending.claim, ending.entry)
        for ending, exists in zip(endings, exist, strict=True)
    ]
