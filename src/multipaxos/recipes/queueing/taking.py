"""A queue's ``take``, ``done`` and ``give_back``, for a program that writes the worker's loop."""

from multipaxos.recipes.execution.calls import RecipeCall
from multipaxos.recipes.execution.limiter import ConcurrencyLimiter
from multipaxos.recipes.queueing.claiming import Claimer
from multipaxos.recipes.queueing.item import Item
from multipaxos.recipes.queueing.records import Entry
from multipaxos.recipes.queueing.running import WorkerQueue, read_text
from multipaxos.recipes.queueing.settling import Claim, Ending, Settlement, put_back

# ruff: noqa: SLF001 - an item's private fields are for this module


async def take(queue: WorkerQueue, claimer: Claimer, call: RecipeCall) -> Item | None:
    """Return the first item that is due; None if none is by the deadline of *call*."""
    runner = queue.leases.runner
    # One caller of a store watches an empty queue, so that a new item does not wake them all.
    turns = runner.shared_object(queue.layout, lambda: ConcurrencyLimiter(1, runner.new_event))
    turn = None
    is_watching = False
    try:
        while not (item := await _try_to_take(queue, claimer, call)):
            if call.deadline.has_passed:
                return None
            turn = turn or turns.request_permit()
            if not turn.is_set():
                await call.wait(turn, call.deadline.seconds_left)
                continue
            if not is_watching:
                call.watch(claimer.link, key=queue.layout.wake)
            is_watching = await _wait_for_news(claimer, call)
        return item
    finally:
        if turn is not None:
            turns.release_permit(turn)


async def _wait_for_news(claimer: Claimer, call: RecipeCall) -> bool:
    """Return once a survey is worth it; return whether the watch can be used again."""
    deadline = call.deadline.capped_at(claimer.seconds_until_survey(is_watching=True))
    while change := await call.next_change(deadline):
        claimer.note_wake(change)
        if change.missed or claimer.expects_items or claimer.needs_survey:
            return not change.missed
    return True


async def _try_to_take(queue: WorkerQueue, claimer: Claimer, call: RecipeCall) -> Item | None:
    while claim := await claimer.survey_and_claim_one(call):
        (entry,) = claim.entries.values()
        assert entry.record is not None, "a claim of one has an item"
        try:
            text = await read_text(queue.layout, entry.number, entry.record, call)
        except BaseException:
            queue.leases.release_in_background(claim.lease)
            raise
        if text is not None:
            return queue.make_item(claim, entry, text, is_for_job=False)
        await claimer.drop(claim, call)
    return None


async def finish(queue: WorkerQueue, item: Item, call: RecipeCall) -> bool:
    """Remove *item*, unless it was given back; return whether its claim still had its lease."""
    claim = _claim_of(queue, item)
    if item._is_for_job:
        return queue.leases.is_held(item.hold)
    if claim is None or item.hold.is_given_back:
        return False
    (entry,) = claim.entries.values()
    _release_with(queue, Ending(claim, entry))
    if await queue.leases.release_now([item.hold], call):
        return True
    # The first run that succeeds ends the item, even if another worker has it.
    await call.transact({}, *queue.layout.remove([(entry.number, entry.record)]))
    return False


async def give_back(queue: WorkerQueue, item: Item, call: RecipeCall) -> bool:
    """Return *item* to its place, and count an attempt; return whether its claim was held."""
    claim = _claim_of(queue, item)
    if item._is_for_job:
        raise TypeError("a job cannot give its item back: raise Retry(seconds=...) instead")
    if claim is None:
        return False
    if queue.leases.is_held(item.hold):
        (entry,) = claim.entries.values()
        record = entry.record and entry.record._replace(failures=item.attempt)
        _release_with(queue, put_back(claim, entry, record, queue.layout))
    item.hold.is_given_back = True
    return await queue.leases.release(item.hold, call=call)


def _claim_of(queue: WorkerQueue, item: Item) -> Claim | None:
    """Return a claim with only *item*; None if release 0.15.0 has taken it. Raises ValueError."""
    name = queue.layout.claim_of_lease(item.hold.key)
    entry: Entry | None = getattr(item, "_entry", None)
    return entry and Claim(name, item.hold, {entry.number: entry})


def _release_with(queue: WorkerQueue, ending: Ending) -> None:
    """Let the release of a claim's lease record *ending*. The lease is condition enough."""
    settlement = Settlement([ending], queue.layout, queue.leases.runner.new_id())
    ending.claim.lease.release_commands = tuple(settlement.commands)
