"""Counts the items of a queue."""

from multipaxos.recipes.execution.calls import RecipeCall
from multipaxos.recipes.queueing.layout import QueueLayout
from multipaxos.recipes.queueing.old_items import OldItems

READS_MAX = 4
"""How often a count is repeated because workers have made new claims meanwhile."""


async def count_unfinished(layout: QueueLayout, call: RecipeCall) -> int:
    """
    Return the number of items that wait, are delayed or are claimed.

    The lists of the claims must be read together with their names. If workers keep making claims,
    each of the newest claims counts as one item, so a queue with work never seems empty.
    """
    old_items = OldItems(layout, call)
    _, (old_bounds, claims) = await call.read_all(
        old_items.bounds_read, ("SMEMBERS", layout.claims)
    )
    old_count = await old_items.count(old_bounds)
    count = 0
    for _ in range(READS_MAX):
        counted_claims = claims
        _, (claims, *counts) = await call.read_all(
            ("SMEMBERS", layout.claims),
            ("LLEN", layout.waiting),
            ("ZCARD", layout.delayed),
            *(("LLEN", layout.claimed(claim)) for claim in counted_claims),
        )
        new_claims = set(claims).difference(counted_claims)
        count = sum(counts) + len(new_claims)
        if not new_claims:
            break
    return old_count + count
