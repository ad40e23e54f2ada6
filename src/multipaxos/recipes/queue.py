"""
A work queue: each item is processed at least once, by one worker at a time.

>>> with Session(value, name="worker-1") as session:
...     queue = Queue(session, key="letters")
...     number = queue.put("to Ada")
...     item = queue.take()
...     print("write a letter", item.text)
...     queue.done(item)
write a letter to Ada
True
"""

from dataclasses import dataclass, field
from typing import Generic, TypeVar

from multipaxos.recipes.groups import OfSession, end_after
from multipaxos.recipes.session import AnySession, AsyncSession, Hold, Session
from multipaxos.recipes.wishes import Rule, Transact, ask, awaiting, blocking, transact

S = TypeVar("S", bound=AnySession)

WINDOW = 50
"""The number of items read per request."""


@dataclass(frozen=True, slots=True)
class Item:
    """
    An item that this worker has taken: its *number* in the queue, and its *text*.

    The *token* is higher than any earlier worker's. Anything that the work changes should refuse a
    token lower than one it has seen, because a paused worker does not know that another has taken
    over. *hold* is this worker's claim on the item.
    """

    number: int
    text: str
    token: int
    hold: Hold = field(repr=False)


class _Queue(OfSession[S], Generic[S]):
    """
    Keeps items in order until a worker says that they are done.

    A worker holds an item through its session: if the worker dies, another one gets the item.
    """

    def putting(self, text: str) -> Rule[int]:
        """Append an item and return its number. Raises UnknownOutcomeError if in doubt."""
        last_key = f"{self.key}/last"
        while True:
            last = yield from ask("GET", last_key)
            number = int(last or 0) + 1
            item = ("SET", f"{self.key}/item/{number}", text)
            # An unknown outcome propagates to the caller: a retry could add the item twice.
            counted = ("SET", last_key, str(number))
            if (yield Transact((counted, item), {last_key: last})) is not None:
                return number

    def taking(self, *, timeout_seconds: float | None = None) -> Rule[Item | None]:
        """Wait for an unclaimed item and take it; return None on timeout."""
        give_up_at = yield from end_after(timeout_seconds)
        while True:
            item = yield from self._take_first()
            if item is not None or not (yield from self._pause(give_up_at)):
                return item

    def _take_first(self) -> Rule[Item | None]:
        first, last = yield from self._bounds()
        for begin in range(first, last + 1, WINDOW):
            numbers = range(begin, min(begin + WINDOW, last + 1))
            keys = [f"{self.key}/{what}/{n}" for what in ("item", "worker") for n in numbers]
            found = (yield from ask("MGET", *keys)) or (None,) * len(keys)
            texts, workers = found[: len(numbers)], found[len(numbers) :]
            for number, text, worker in zip(numbers, texts, workers, strict=True):
                if text is None or worker is not None:
                    continue
                more = (("GET", f"{self.key}/item/{number}"), ("INCR", f"{self.key}/token"))
                taken = yield from self.session.taking(f"{self.key}/worker/{number}", *more)
                if taken is None:
                    continue
                hold, (now, token) = taken
                if now is not None:
                    return Item(number, now, token, hold)
                # Another worker finished it after our read.
                yield from self.session.giving_back(hold)
        return None

    def _bounds(self) -> Rule[tuple[int, int]]:
        """Return the numbers of the first item that is not done, and of the last one."""
        first_key = f"{self.key}/first"
        while True:
            held = (yield from ask("MGET", first_key, f"{self.key}/last")) or (None, None)
            first, last = int(held[0] or 1), int(held[1] or 0)
            if first > last or (yield from ask("EXISTS", f"{self.key}/item/{first}")) != 0:
                return first, last
            yield from transact({first_key: held[0]}, ("SET", first_key, str(first + 1)))

    def finishing(self, item: Item) -> Rule[bool]:
        """Mark *item* as done; return False if the claim was lost, so that it may be redone."""
        done = ("DEL", f"{self.key}/item/{item.number}")
        return (yield from self.session.giving_back(item.hold, done))

    def returning(self, item: Item) -> Rule[bool]:
        """Return *item* to the queue for another worker."""
        return (yield from self.session.giving_back(item.hold))


class Queue(_Queue[Session]):
    """Keeps items in order until a worker says that they are done."""

    put = blocking(_Queue.putting)
    take = blocking(_Queue.taking)
    done = blocking(_Queue.finishing)
    give_back = blocking(_Queue.returning)


class AsyncQueue(_Queue[AsyncSession]):
    """:class:`Queue` for asyncio."""

    put = awaiting(_Queue.putting)
    take = awaiting(_Queue.taking)
    done = awaiting(_Queue.finishing)
    give_back = awaiting(_Queue.returning)
