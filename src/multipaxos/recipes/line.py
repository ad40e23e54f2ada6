"""
Waiting in line: contenders take turns in their order of arrival, and watches wake them.

The key ``<key>#line`` lists the waiters. Each holds a *ticket*, a key that vanishes when it leaves
the line or dies. A waiter watches only the ticket before its own, so a hand-over wakes one waiter,
however many there are. Only the first in line tries to take what they all want, unless a subclass
knows a shorter way. The list expires with the last ticket.

The line provides fairness, and nothing else. Safety rests on each recipe's own transaction.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from itertools import compress
from os.path import commonprefix
from typing import Generic, TypeAlias, TypeVar

from multipaxos.errors import MultipaxosError
from multipaxos.machines.keyspace.lock_records import WAITING
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.calls import Call, Deadline, offer
from multipaxos.recipes.crowds import Gate
from multipaxos.recipes.leases import Hold, Leases

A = TypeVar("A")

WAITERS_MAX = 16
"""The most callers of one store that stand in a line. Others wait in their program, in order."""
CHECKED_TOGETHER = 64
"""In a long line, a waiter checks only this many before it, unless they are all gone."""
ROOM_BYTES = 200
"""A ticket is so much longer than a hold, to pay for a reader's keys in a full store."""


@dataclass(frozen=True, slots=True)
class Blocked:
    """
    An attempt is pointless until a key differs from what was *seen* in *link*.

    If nothing was seen, the attempt lost a race and can be repeated at once.
    """

    link: int = 0
    seen: Mapping[str, str | None] = field(default_factory=dict)


Attempt: TypeAlias = Callable[[Call, Hold | None], Awaitable[A | Blocked]]
"""Tries once to take something, in a transaction that releases the given ticket."""


class Waiter:
    """Waits for changes in a *call*, but looks again after *patience_seconds*."""

    def __init__(self, call: Call, *, patience_seconds: float) -> None:
        """Watch nothing yet."""
        self._call = call
        self._patience_seconds = patience_seconds
        self._woken_by = 0
        """The newest link that has woken it."""

    async def wait(self, blocked: Blocked, deadline: Deadline) -> None:
        """Return once an attempt that was *blocked* may succeed, or at the *deadline*."""
        if not blocked.seen:
            return
        # A read may precede writes in its own link, so the watch must include that link.
        link = max(blocked.link, self._woken_by + 1)
        prefix = commonprefix(list(blocked.seen))  # noqa: RUF071 - keys are no paths
        if len(blocked.seen) == 1 and prefix:
            self._call.watch(link, key=prefix)
        else:
            self._call.watch(link, prefix=prefix)
        end = deadline.within(self._patience_seconds)
        while change := await self._call.next_change(end):
            if change.missed or blocked.seen.get(change.key or "", change.value) != change.value:
                self._woken_by = change.link
                return


def line_key(key: str) -> str:
    """Return the key that lists the names of the waiters for *key*."""
    return f"{key}#line"


def ticket_key(key: str, name: str) -> str:
    """Return the key of the ticket of the waiter *name* for *key*."""
    return f"{line_key(key)}/{name}"


class Line(Generic[A]):
    """One contender's way through the line of *key*."""

    _has_turns_side_by_side = False

    def __init__(self, leases: Leases, key: str, attempt: Attempt[A], call: Call) -> None:
        """Stand outside the line."""
        self._leases = leases
        self._key = key
        self._line_key = line_key(key)
        self._attempt = attempt
        self._call = call
        self._ticket: Hold | None = None
        """The contender's ticket, once it has entered the line."""
        self._ahead: list[str] = []
        """The waiters ahead of it that may still be there."""
        self._listing = ""
        """The stored list of waiters when it arrived, or after it entered."""

    async def wait(self, prepare: Callable[[Call], Awaitable[None]] | None = None) -> A | None:
        """Return the result of the first successful attempt, or None; *prepare* for each look."""
        runner, call = self._leases.runner, self._call
        waiter = Waiter(call, patience_seconds=self._leases.lease_seconds)
        gate = runner.shared(self._line_key, lambda: Gate(WAITERS_MAX, runner.signal))
        place = gate.enter()
        try:
            if not place.is_set():
                if prepare is not None:
                    await call.persist(partial(prepare, call))
                await call.wait(place, call.deadline.seconds_left)
            while True:
                try:
                    if prepare is not None:
                        await prepare(call)
                    is_in_line = self._leases.is_held(self._ticket)
                    found = await (self._look() if is_in_line else self._arrive())
                except MultipaxosError as error:
                    await call.outlast(error)
                    continue
                if not isinstance(found, Blocked):
                    return found
                if (found.seen and call.deadline.is_over) or await self._is_pointless():
                    break
                await waiter.wait(found, call.deadline)
            ticket, self._ticket = self._ticket, None
            if ticket is not None:
                await self._leases.release(ticket, call=call)
            return None
        finally:
            gate.leave(place)
            self._leave()

    async def _is_pointless(self) -> bool:
        """Tell whether to give up before the deadline. Never by default."""
        return False

    async def _look(self) -> A | Blocked:
        assert self._ticket is not None, "it is held"
        own = self._ticket.key.removeprefix(ticket_key(self._key, ""))
        link, present = await self._find([*self._ahead, own], least=2)
        if own not in present:
            return await self._arrive()
        self._ahead = present[:-1]
        if self._ahead:
            return await self._look_from_behind(link)
        return await self._take_turn(self._ticket)

    async def _take_shortcut(self) -> A | Blocked | None:
        """Arrive in a quicker way, if there is one."""
        return None

    async def _look_from_behind(self, link: int) -> A | Blocked:
        """Go on while others were ahead in *link*."""
        return self._behind(link)

    async def _arrive(self) -> A | Blocked:
        """Make an attempt if nobody waits. Otherwise, or if it is blocked, enter the line."""
        self._leave()
        if (found := await self._take_shortcut()) is not None:
            return found
        link, listing = await self._call.execute("GET", self._line_key)
        self._listing, self._ahead = listing or "", []
        listed = self._listing.split()
        if listed:
            link, self._ahead = await self._find(listed)
        if not self._ahead:
            found = await self._attempt(self._call, None)
        elif self._call.deadline.is_over:
            found = await self._look_from_behind(link)
        else:
            found = self._behind(link)
        if not isinstance(found, Blocked):
            return found
        if self._call.deadline.is_over and (found.seen or not self._has_turns_side_by_side):
            return found  # After a lost race it tries again: in line, it would have to give up.
        is_next = not self._ahead
        entered = await self._enter()
        if entered is not None:
            return entered
        if self._ticket is None or (is_next and not self._ahead):
            return found
        return await self._look_from_behind(link) if self._ahead else Blocked()

    async def _enter(self) -> A | Blocked | None:
        """
        Take a ticket, and drop the waiters that are gone. A subclass may get further.

        If the store is full, the contender waits outside the line.
        """
        leases, key, name = self._leases, self._line_key, self._leases.runner.new_id()
        ticket = leases.new_hold(ticket_key(self._key, name), is_kept=True, on_lost=None)
        ticket.text, ticket.listed_in = WAITING + ticket.text + " " * (ROOM_BYTES + len(key)), key
        gone = set(self._listing.split()).difference(self._ahead)
        enter: list[Command] = []
        if gone:
            # If another waiter has entered meanwhile, the next one trims the listing.
            _, left = await self._call.execute("PTTL", key)
            enter += [("CAS", key, self._listing, "".join(f"{each} " for each in self._ahead))]
            enter += [("PEXPIRE", key, str(left), "NX")] if left > 0 else []
        enter += [("APPEND", key, f"{name} ")]
        enter += [("PEXPIRE", key, leases.milliseconds, when) for when in ("NX", "GT")]
        taking = leases.take(ticket, {}, *enter, ("GET", key), call=self._call)
        if reply := await offer(taking):
            self._ticket, self._listing = ticket, reply.result[-1]
            self._ahead = [each for each in self._listing.split()[:-1] if each not in gone]
            self._prepare_to_leave(ticket)
        return None

    def _prepare_to_leave(self, ticket: Hold) -> None:
        """Let the release of the first *ticket* delete the line, unless another has entered."""
        key = self._line_key
        if not self._ahead and len(ticket.release) == 1:
            # CAS clears the expiry if it succeeds, and only then does the last command delete.
            expiring = ("PEXPIRE", key, self._leases.milliseconds, "NX")
            ticket.release += (
                expiring,
                ("CAS", key, self._listing, ""),
                ("PEXPIRE", key, "0", "NX"),
            )

    async def _take_turn(self, ticket: Hold) -> A | Blocked:
        self._prepare_to_leave(ticket)
        found = await self._attempt(self._call, ticket)
        if not isinstance(found, Blocked):
            self._ticket = None
        return found

    async def _find(self, names: list[str], *, least: int = 1) -> tuple[int, list[str]]:
        """Return a link, and the *names* that may still wait; the last *least* ones surely do."""
        while True:
            earlier, last = names[:-CHECKED_TOGETHER], names[-CHECKED_TOGETHER:]
            keys = [ticket_key(self._key, name) for name in last] or [self._line_key]
            link, texts = await self._call.execute("MGET", *keys)
            present = list(compress(last, texts))
            if not earlier or len(present) >= least:
                return link, earlier + present
            # The listing has dropped most of those that are gone.
            _, listing = await self._call.execute("GET", self._line_key)
            listed = set((listing or "").split())
            names = [name for name in earlier if name in listed] + present

    def _behind(self, link: int) -> Blocked:
        return Blocked(link, {ticket_key(self._key, self._ahead[-1]): WAITING})

    def _leave(self) -> None:
        ticket, self._ticket = self._ticket, None
        if ticket is not None:
            self._leases.abandon(ticket)
