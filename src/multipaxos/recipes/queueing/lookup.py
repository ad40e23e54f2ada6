"""Counts the items of a queue, and finds or cancels one of them."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

from multipaxos.machines.pipelines import expect_result
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.execution.calls import RecipeCall
from multipaxos.recipes.queueing.layout import Place, QueueLayout, due_ms_of
from multipaxos.recipes.queueing.records import Record

READS_MAX = 4
"""How often a count is repeated because workers have made new claims meanwhile."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ItemStatus:
    """What has become of an item. It is "running" for as long as it is claimed."""

    number: int
    state: Literal["waiting", "delayed", "running", "failed"]
    attempts: int
    """How many attempts it has used up."""
    error: str | None
    """The last error, in one line."""
    traceback: str | None
    """Only a failed item has it."""


class _Found(NamedTuple):
    record: Record
    place: Place | None
    """None if the item is claimed."""


async def count_unfinished(layout: QueueLayout, call: RecipeCall) -> int:
    """
    Return the number of items that wait, are delayed or are claimed.

    The claims' items must be counted together with their names. If workers keep making claims,
    each of the newest claims counts as one item, so a queue with work never seems empty.
    """
    claims: Sequence[str] = ()
    count = 0
    for _ in range(READS_MAX):
        counted_claims = claims
        _, (claims, *counts) = await call.read_all(
            ("SMEMBERS", layout.claims),
            ("ZCARD", layout.waiting),
            ("ZCARD", layout.delayed),
            *(("ZCARD", layout.claimed(claim)) for claim in counted_claims),
        )
        new_claims = set(claims).difference(counted_claims)
        count = sum(counts) + len(new_claims)
        if not new_claims:
            break
    return count


async def find_by_unique(
    layout: QueueLayout, tasks: Sequence[str | None], unique: str, call: RecipeCall
) -> int | None:
    """Return the newest item with *unique*. Raises ValueError if several *tasks* have one."""
    _, numbers = await call.read_all(*(("LINDEX", layout.unique(t, unique), "-1") for t in tasks))
    found = {task: int(number) for task, number in zip(tasks, numbers, strict=True) if number}
    if len(found) > 1:
        names = " and ".join(map(repr, found))
        raise ValueError(
            f"the tasks {names} have items with unique={unique!r}: also pass task=, or use a number"
        )
    return next(iter(found.values()), None)


async def read_status(
    layout: QueueLayout, number: int, now_ms: int, call: RecipeCall
) -> ItemStatus | None:
    """Return the status of the item *number*; None if there is no such item."""
    if (found := await _find(layout, str(number), call)) is None:
        return None
    record, place = found
    state: Literal["waiting", "delayed", "running", "failed"] = "waiting"
    if place is None:
        state = "running"
    elif place.key == layout.failed:
        state = "failed"
    elif place.key == layout.delayed and due_ms_of(place.score) > now_ms:
        state = "delayed"
    return ItemStatus(
        number=number,
        state=state,
        attempts=record.failures,
        error=record.error,
        traceback=record.traceback,
    )


async def cancel(
    layout: QueueLayout,
    number: int,
    further_commands: Callable[[int], Sequence[Command]],
    call: RecipeCall,
) -> bool:
    """Remove the item *number* unless it is claimed; return whether this call has removed it."""
    member = str(number)
    while (found := await _find(layout, member, call)) and (place := found.place):
        reply = await call.transact(
            {},
            *layout.remove([(member, found.record)]),
            *further_commands(number),
            conditions=[expect_result(("ZSCORE", place.key, member), place.score)],
        )
        if reply.result is not None:
            return True
    return False


async def _find(layout: QueueLayout, number: str, call: RecipeCall) -> _Found | None:
    keys = layout.waiting, layout.delayed, layout.failed
    reads = [("ZSCORE", key, number) for key in keys]
    _, (*scores, stored) = await call.read_all(*reads, ("GET", layout.record(number)))
    if stored is None:
        return None
    places = (Place(key, score) for key, score in zip(keys, scores, strict=True) if score)
    return _Found(Record.parse(stored), next(places, None))
