"""
Adds new items to a queue.

A put is a transaction, which the client does not batch. So the callers of one store take turns, and
the caller whose turn it is also sends the puts of those behind it. An item with a unique text needs
reads and a conditional write, so an atomic function always adds it.
"""

from collections.abc import Iterator, Sequence
from copy import copy
from dataclasses import dataclass
from typing import NamedTuple

from multipaxos.client.errors import UnknownOutcomeError
from multipaxos.errors import MultipaxosError
from multipaxos.machines.pipelines import PIPELINE_CHARACTERS_MAX, expect_result
from multipaxos.objects.atomic.attempt import Addition, Attempt, merge_additions
from multipaxos.recipes.execution.calls import RecipeCall, RecipeRunner
from multipaxos.recipes.execution.limiter import ConcurrencyLimiter
from multipaxos.recipes.queueing.layout import QueueLayout
from multipaxos.recipes.queueing.records import Record

WRITE_CHARACTERS_MAX = 64 * 1024
"""``put_many`` begins another write after this many characters of records and texts."""

_NO_ANSWER = UnknownOutcomeError("the item was sent, and no answer came in time")


class NewItem(NamedTuple):
    """An item that is not stored yet."""

    number: int
    addition: Addition


def add_in_attempt(attempt: Attempt, item: NewItem, layout: QueueLayout) -> int:
    """Let *attempt* add *item*, unless another item absorbs it. Return the number of either."""
    if item.addition.unique_item is not None:
        key, _ = item.addition.unique_item
        if number := attempt.find_uncommitted_item(key) or _find_unclaimed(attempt, key, layout):
            return number
    attempt.add(item.addition)
    return item.number


def _find_unclaimed(attempt: Attempt, unique_key: str, layout: QueueLayout) -> int | None:
    """Return the number of the newest item with *unique_key*, if it has never been claimed."""
    number = attempt.look_up_in_queue(("LINDEX", unique_key, "-1"))
    if number is None:
        return None
    reads = [
        ("GET", layout.record(number)),
        ("ZSCORE", layout.waiting, number),
        ("ZSCORE", layout.delayed, number),
    ]
    stored, *scores = map(attempt.look_up_in_queue, reads)
    if stored is not None and any(scores) and not Record.parse(stored).was_claimed:
        return int(number)
    if attempt.has_all_reads:
        for read in reads:  # The item will never absorb again, so these may change.
            del attempt.queue_reads[read]
    return None


def split_into_writes(items: Sequence[NewItem]) -> Iterator[list[NewItem]]:
    """Split *items* into lists that each fit into a write."""
    part: list[NewItem] = []
    characters = 0
    for item in items:
        if characters >= WRITE_CHARACTERS_MAX:
            yield part
            part = []
            characters = 0
        part.append(item)
        characters += _characters([item.addition])
    if part:
        yield part


@dataclass(eq=False, slots=True)
class _Put:
    additions: Sequence[Addition]
    error: MultipaxosError | None = _NO_ANSWER
    """What to raise once the put has been sent."""


class PutBatcher:
    """Sends additions that have the same type check."""

    def __init__(self, runner: RecipeRunner) -> None:
        self._runner = runner
        self._turns = ConcurrencyLimiter(1, runner.new_event)
        self._unsent: dict[_Put, bool] = {}
        """An ordered set. Whoever pops a put sends it, or withdraws it."""

    async def put(self, additions: Sequence[Addition]) -> None:
        """Send *additions* once. After an unknown outcome, a retry could add the items twice."""
        put = _Put(additions)
        self._unsent[put] = True
        with RecipeCall(self._runner, self._turns) as turn:
            try:
                await turn.acquire_permit()
            except BaseException as error:
                is_withdrawn = self._unsent.pop(put, False)
                if is_withdrawn or not isinstance(error, MultipaxosError):
                    raise
            else:
                if self._unsent.pop(put, False):
                    await self._send([put, *self._pop_followers(_characters(put.additions))])
        if put.error is not None:
            raise copy(put.error)

    def _pop_followers(self, characters: int) -> list[_Put]:
        followers = []
        for put in [*self._unsent]:
            characters += _characters(put.additions)
            if characters > PIPELINE_CHARACTERS_MAX:
                break
            if self._unsent.pop(put, False):
                followers.append(put)
        return followers

    async def _send(self, puts: list[_Put]) -> None:
        first = puts[0].additions[0]
        commands = merge_additions(each for put in puts for each in put.additions)
        has_right_type = expect_result(first.type_check, None)
        error: MultipaxosError | None = None
        try:
            with RecipeCall(self._runner, self._runner.call_limiter) as call:
                reply = await call.transact({}, *commands, conditions=[has_right_type])
        except MultipaxosError as failure:
            error = failure
        else:
            self._turns.last_reply_at = self._runner.now()
            if reply.result is None:
                error = first.wrong_type_error()
        for put in puts:
            put.error = error


def _characters(additions: Sequence[Addition]) -> int:
    return sum(sum(map(len, addition.commands[0])) for addition in additions)
