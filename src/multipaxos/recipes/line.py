"""
Waiting in line: contenders take turns in their order of arrival, and watches wake them.

The key ``<key>#line`` lists the waiters. Each holds a *ticket*, a key that vanishes when it leaves
the line or dies. A waiter watches only the ticket before its own, so a hand-over wakes one waiter,
however many there are. Only the first in line tries to take what they all want, unless a subclass
knows a shorter way.

The line provides fairness, and nothing else. Safety rests on each recipe's own transaction.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from os.path import commonprefix
from typing import Generic, TypeAlias, TypeVar

from multipaxos.machines.lines import WAITING
from multipaxos.recipes.leases import Hold, Leases
from multipaxos.recipes.steps import Deadline, NextChange, Steps, Watch, execute, persist

A = TypeVar("A")


@dataclass(frozen=True, slots=True)
class Blocked:
    """
    An attempt is pointless until a key differs from what was *seen* in *link*.

    If nothing was seen, the attempt lost a race and can be repeated at once.
    """

    link: int = 0
    seen: Mapping[str, str | None] = field(default_factory=dict)


Attempt: TypeAlias = Callable[[Hold | None], Steps[A | Blocked]]
"""Tries once to take something, in a transaction that releases the given ticket."""


class Waiter:
    """
    Waits for changes until a *deadline*, but looks again after *patience_seconds*.

    State: the newest link that has woken it.
    """

    def __init__(self, deadline: Deadline, *, patience_seconds: float) -> None:
        """Watch nothing yet."""
        self._deadline = deadline
        self._patience_seconds = patience_seconds
        self._woken_by = 0

    def wait(self, blocked: Blocked) -> Steps[None]:
        """Return once an attempt that was *blocked* may succeed."""
        if not blocked.seen:
            return
        # A read may precede writes in its own link, so the watch must include that link.
        link = max(blocked.link, self._woken_by + 1)
        prefix = commonprefix(list(blocked.seen))  # noqa: RUF071 - keys are no paths
        if len(blocked.seen) == 1 and prefix:
            yield Watch(key=prefix, from_link=link)
        else:
            yield Watch(prefix=prefix, from_link=link)
        clock = self._deadline.clock
        end = min(self._deadline.at, clock() + self._patience_seconds)
        while (seconds := end - clock()) > 0 and (change := (yield NextChange(seconds))):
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
    """
    One contender's way through the line of *key*.

    State: its *ticket*, once it has entered the line; the waiters *ahead* of it that may still be
    there; the *listing* of the line when it arrived, or after it entered.
    """

    def __init__(self, leases: Leases, key: str, attempt: Attempt[A], deadline: Deadline) -> None:
        """Stand outside the line."""
        self._leases = leases
        self._key = key
        self._line_key = line_key(key)
        self._attempt = attempt
        self._deadline = deadline
        self._ticket: Hold | None = None
        self._ahead: list[str] = []
        self._listing = ""

    def wait(self, before_each_look: Callable[[], Steps[object]] | None = None) -> Steps[A | None]:
        """Return the result of the first attempt that succeeds; None after the deadline."""
        waiter = Waiter(self._deadline, patience_seconds=self._leases.lease_seconds)
        try:
            while True:
                found = yield from persist(partial(self._look, before_each_look), self._deadline)
                if not isinstance(found, Blocked):
                    return found
                if found.seen and self._deadline.is_over:
                    break
                yield from waiter.wait(found)
            ticket, self._ticket = self._ticket, None
            if ticket is not None:
                yield from self._leases.release(ticket, deadline=self._deadline)
            return None
        finally:
            self._leave()

    def _look(self, prepare: Callable[[], Steps[object]] | None) -> Steps[A | Blocked]:
        if prepare is not None:
            yield from prepare()
        if not self._leases.is_held(self._ticket):
            return (yield from self._arrive())
        assert self._ticket is not None, "it is held"
        link, present = yield from self._find([*self._ahead, self._id_of(self._ticket)])
        if self._id_of(self._ticket) not in present:
            return (yield from self._arrive())
        self._ahead = present[:-1]
        if self._ahead:
            return (yield from self._look_from_behind(link))
        return (yield from self._take_turn(self._ticket))

    def _look_from_behind(self, link: int) -> Steps[A | Blocked]:
        """Go on while others were ahead in *link*."""
        yield from ()
        return self._behind(link)

    def _arrive(self) -> Steps[A | Blocked]:
        """Make an attempt if nobody waits. Otherwise, or if it is blocked, enter the line."""
        self._leave()
        link, listing = yield from execute("GET", self._line_key, deadline=self._deadline)
        self._listing, self._ahead = listing or "", []
        listed = self._listing.split()
        if listed:
            link, self._ahead = yield from self._find(listed)
        if not self._ahead:
            found = yield from self._attempt(None)
        elif self._deadline.is_over:
            found = yield from self._look_from_behind(link)
        else:
            found = self._behind(link)
        if not isinstance(found, Blocked) or (found.seen and self._deadline.is_over):
            return found
        is_next = not self._ahead
        entered = yield from self._enter()
        if entered is not None:
            return entered
        if self._ticket is None or (is_next and not self._ahead):
            return found
        return (yield from self._look_from_behind(link)) if self._ahead else Blocked()

    def _enter(self) -> Steps[A | Blocked | None]:
        """Take a ticket, and drop the waiters that are gone. A subclass may get further."""
        key, listing, name = self._line_key, self._listing, self._leases.runner.new_id()
        own = ticket_key(self._key, name)
        ticket = Hold(own, WAITING, (("DEL", own),), is_kept=True)
        gone = set(listing.split()).difference(self._ahead)
        # If another waiter has entered meanwhile, the next one trims the listing.
        trim = [("CAS", key, listing, "".join(f"{each} " for each in self._ahead))] if gone else []
        enter = [*trim, ("APPEND", key, f"{name} "), ("GET", key)]
        reply = yield from self._leases.take(ticket, {}, *enter, deadline=self._deadline)
        if reply is not None:
            self._ticket, self._listing = ticket, reply.result[-1]
            self._ahead = [each for each in self._listing.split()[:-1] if each not in gone]
        return None

    def _take_turn(self, ticket: Hold) -> Steps[A | Blocked]:
        # All before it are gone, so the line is empty after it unless somebody has entered since.
        emptying = ("CAS", self._line_key, self._listing, "")
        ticket.release = tuple(dict.fromkeys((*ticket.release, emptying)))
        found = yield from self._attempt(ticket)
        if not isinstance(found, Blocked):
            self._ticket = None
        return found

    def _find(self, names: list[str]) -> Steps[tuple[int, list[str]]]:
        """Return a link, and those of the waiters *names* that have their tickets in it."""
        keys = [ticket_key(self._key, name) for name in names]
        link, texts = yield from execute("MGET", *keys, deadline=self._deadline)
        return link, [name for name, text in zip(names, texts, strict=True) if text is not None]

    def _behind(self, link: int) -> Blocked:
        return Blocked(link, {ticket_key(self._key, self._ahead[-1]): WAITING})

    def _id_of(self, ticket: Hold) -> str:
        return ticket.key.removeprefix(ticket_key(self._key, ""))

    def _leave(self) -> None:
        ticket, self._ticket = self._ticket, None
        if ticket is not None:
            self._leases.abandon(ticket)
