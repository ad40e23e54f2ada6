"""
A busy lock passes from its holder to the next waiter, the *heir*, in the holder's own write.

A writer enters the line with ACQUIRE, and at first watches only the bell of its store. The holder's
RELEASE gives the lock's key the heir's text and the expiry of its ticket, and rings the bell. So
the lease is still the heir's own, and counts from when it entered. Its token is the link of the
ring. See :mod:`multipaxos.machines.commands.locks` for the commands.

A waiter that hears nothing in time goes on like any other in line. If it finds there that the lock
was handed to it, it takes the lock anew. If it gives up, it frees the lock.
"""

from contextlib import suppress
from dataclasses import dataclass

from typing_extensions import override

from multipaxos.errors import MultipaxosError
from multipaxos.machines.keyspace.lock_records import HEIR, WAITING, bell_key, record_text
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.calls import Call, offer
from multipaxos.recipes.leases import IDLE_SECONDS, Hold, Leases, OnLost
from multipaxos.recipes.line import Attempt, Blocked, Line, line_key, ticket_key

BELL_SECONDS = 0.25
"""How long a waiter relies on its bell, which stays silent if the holder dies, for example."""
WRITES_PER_TURN = 5
"""It allows the time of this many writes more for the holder, and for each waiter ahead."""
BELL_WAITS_PER_LEASE = 8
"""It leaves its bell long before its ticket is due for renewal."""


@dataclass(eq=False)
class Bell:
    """The *key* that the heirs of one store watch, and the *link* in which one last entered."""

    key: str
    link: int = 0

    async def stay_connected(self, call: Call) -> None:
        """Watch for as long as heirs keep coming, so that their watches need no new connection."""
        link = 0
        with suppress(MultipaxosError):  # The store has ended, as the heirs' own watches will show.
            while link != (link := self.link):
                call.watch(link, key=self.key)
                await call.sleep(IDLE_SECONDS)
        self.link = 0


class Succession:
    """What the exclusive holders of one lock object at *key* share."""

    def __init__(self, leases: Leases, key: str, *, on_lost: OnLost | None) -> None:
        """Know nothing yet."""
        self.leases = leases
        self.key = key
        self.on_lost = on_lost
        self.has_record = False
        """Whether the lock has a record of an older library, which must stay."""
        self._write_seconds = 0.0
        """An estimate of how long a write takes."""

    def time_write(self, seconds: float) -> None:
        """Note that a write took *seconds*. One quick write at most halves the estimate."""
        self._write_seconds = max(seconds, self._write_seconds / 2)

    def bell_seconds(self, ahead: int) -> float:
        """Return how long a waiter relies on its bell if this many others are *ahead*."""
        seconds = BELL_SECONDS + WRITES_PER_TURN * self._write_seconds * (1 + ahead)
        return min(seconds, self.leases.lease_seconds / BELL_WAITS_PER_LEASE)

    def freeing(self, hold: Hold) -> Command:
        """Return the command that frees the lock of *hold* on any chain."""
        free = record_text(hold.token)
        return ("SET", self.key, free) if self.has_record else ("DEL", self.key)

    def passing_on(self, hold: Hold) -> Command:
        """Return the command that gives the lock of *hold* to the next heir, or else frees it."""
        words = (
            self.key,
            line_key(self.key),
            hold.ticket_key or ticket_key(self.key, ""),
            hold.text,
        )
        if self.has_record:
            return ("UNLOCK", *words, record_text(hold.token))
        return ("RELEASE", *words)

    async def pass_on(self, hold: Hold, call: Call) -> bool:
        """Release *hold*, to the next waiter if possible; return whether that was done."""
        reply = await offer(call.execute(*self.passing_on(hold)))
        return reply is not None and reply.result is True


class HeirLine(Line[Hold]):
    """A writer's way through the line of a lock."""

    def __init__(self, succession: Succession, attempt: Attempt[Hold], call: Call) -> None:
        """Stand outside the line."""
        super().__init__(succession.leases, succession.key, attempt, call)
        self._succession = succession
        self._due: Hold | None = None
        """The hold that is due to this writer as the heir of the lock."""

    @override
    async def _take_shortcut(self) -> Hold | Blocked | None:
        # ACQUIRE takes only a lock that has no key and no counter, so its link is a sound token.
        return None if self._call.deadline.is_over else await self._enter_as_heir()

    @override
    async def _enter(self) -> Hold | Blocked | None:
        return await self._enter_as_heir() or await super()._enter()

    async def _enter_as_heir(self) -> Hold | Blocked | None:
        """Return the lock if it comes soon, else Blocked; None if the chain refuses heirs."""
        leases, key, succession = self._leases, self._key, self._succession
        name, asked_at = f"{leases.runner.id}{HEIR}{leases.runner.new_id()}", leases.runner.now()
        hold = self._due = leases.new_hold(key, is_kept=False, on_lost=succession.on_lost)
        hold.ticket_key = ticket_key(key, name)
        hold.release = (succession.passing_on(hold),)
        leaving = ("DEL", hold.ticket_key), *hold.release
        ticket = Hold(hold.ticket_key, WAITING + hold.text, leaving, listed_in=self._line_key)
        hold.until = ticket.until = leases.now() + leases.trusted_seconds
        words = (key, self._line_key, ticket.key, hold.text, leases.milliseconds)
        entering = ("LOCK" if succession.has_record else "ACQUIRE", *words)
        try:
            reply = await offer(self._call.execute(*entering))
        except BaseException:
            leases.abandon(hold, ticket)  # The command may have been applied.
            raise
        if reply is None:
            return None
        succession.time_write(leases.runner.now() - asked_at)
        if reply.result is True:
            return await self._inherit(hold, reply.link)
        self._ticket = ticket
        if reply.result is not None and (link := await self._listen(name, *reply)):
            return await self._inherit(hold, link)
        _, listing = await self._call.execute("GET", self._line_key)
        before, own, _ = (listing or "").partition(f"{name} ")
        self._listing, self._ahead = (before + own, before.split()) if own else ("", [])
        ticket.is_kept = True
        leases.add(ticket)
        return Blocked()

    async def _listen(self, name: str, link: int, ahead: int) -> int | None:
        """Return the link, from *link* on, in which the bell rings for *name* in time."""
        runner, key = self._leases.runner, bell_key(self._key, name)
        bell = runner.shared(key, lambda: Bell(key))
        was_idle, bell.link = not bell.link, link
        if was_idle:
            with suppress(RuntimeError):  # The program or its event loop is ending.
                runner.job(bell.stay_connected).start()
        end = self._call.deadline.within(self._succession.bell_seconds(ahead))
        self._call.watch(link, key=key)
        while (change := await self._call.next_change(end)) and not change.missed:
            if change.value == name:
                return change.link
        return None

    async def _inherit(self, hold: Hold, link: int) -> Hold | Blocked:
        """Return *hold*, which was granted in *link*, or a new one if its lease is not fresh."""
        if self._leases.is_due(hold):
            return await self._take_anew(hold)
        self._ticket, hold.token = None, link
        hold.release = (self._succession.freeing(hold), ("DEL", hold.ticket_key))
        self._leases.add(hold)
        return hold

    async def _take_anew(self, handed: Hold) -> Hold | Blocked:
        hold = self._leases.new_hold(self._key, is_kept=False, on_lost=handed.on_lost)
        reply = await self._leases.take(
            hold, {self._key: handed.text}, ticket=self._ticket, call=self._call
        )
        if reply is None:
            return Blocked()
        self._ticket = None
        hold.release = (self._succession.freeing(hold),)
        return hold

    @override
    async def _take_turn(self, ticket: Hold) -> Hold | Blocked:
        found, due = await super()._take_turn(ticket), self._due
        if isinstance(found, Blocked) and due and found.seen.get(self._key) == due.text:
            return await self._take_anew(due)
        return found
