"""
A busy lock passes from its holder to the next waiter, the *heir*, in the holder's own write.

A writer that enters the line at first watches only its bell, and says so by writing its name there.
The holder renames the heir's ticket to the lock's key, and rings the bell. The expiry moves with
the ticket, so the lease is still the heir's own, and the heir may trust the lock for as long as it
trusted its ticket. Its token is the link of the ring. A turn thus takes two writes, and no new
connection.

A waiter that hears nothing in time goes on like any other in line. If it finds there that the lock
was handed to it, it takes the lock anew. If it gives up, it frees the lock.
"""

from collections.abc import Callable
from contextlib import suppress
from itertools import compress, takewhile
from math import ceil
from typing import NamedTuple
from urllib.parse import quote, unquote

from typing_extensions import override

from multipaxos.client.errors import CommandError
from multipaxos.errors import MultipaxosError
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.bells import Bell, Bells
from multipaxos.recipes.leases import Hold, Leases, OnLost, holder_in, text_of_hold
from multipaxos.recipes.line import WAITING, Attempt, Blocked, Line, line_key, ticket_key
from multipaxos.recipes.lock_record import LockRecord, freeing
from multipaxos.recipes.steps import Deadline, Steps, execute, is_outage, transact

BELL_SECONDS = 0.25
"""How long a waiter relies on its bell, which stays silent if the holder dies, for example."""
WRITES_PER_TURN = 5
"""It allows the time of this many writes more for the holder, and for each waiter ahead."""
BELL_WAITS_PER_LEASE = 8
"""It leaves its bell long before its ticket is due for renewal."""
NAME_CHARACTERS_MAX = 256
"""The limit on the lock's key plus an heir's name: both are part of the key of its ticket."""
HEIRS_TOLD = 16
"""A ring names up to this many later waiters, so that most holders need not ask who is next."""


def _is_heir(name: str) -> bool:
    """Tell whether a waiter's *name* has the form ``<bell>:<random id>:<holder's name>``."""
    return ":" in name


def _text_for(heir: str) -> str:
    """Return the text of the lock's key once it was handed to *heir*."""
    _, hold_id, holder = heir.split(":")
    return text_of_hold(unquote(holder, errors="surrogatepass"), hold_id)


def _expiry(seconds: float) -> Command:
    return ("PX", str(ceil(seconds * 1000)))


class Turn(NamedTuple):
    """
    A *hold*, and the *listing* of the line up to its holder.

    *behind* has the later waiters that a ring named; it is None if the holder did not wait.
    """

    hold: Hold | None
    listing: str
    behind: list[str] | None

    def later_in(self, listing: str | None) -> list[str]:
        """Return the waiters in *listing* that came after the holder."""
        served = set(self.listing.split())
        return [name for name in (listing or "").split() if name not in served]


class Succession:
    """
    What the exclusive holders of one lock object know about the line of *key*.

    State: their *bells*; the *newest* turn; after a hand-over, the *last listing* of the line and
    who still waited in it; how long a write takes. All of it only saves requests: each transaction
    checks what it relies on.
    """

    def __init__(self, leases: Leases, key: str, *, on_lost: OnLost | None) -> None:
        """Know nothing yet."""
        self.leases = leases
        self.key = key
        self.on_lost = on_lost
        self.bells = Bells(leases.runner)
        self.newest = Turn(None, "", None)
        self.last_listing: tuple[str, list[str]] | None = None
        self._write_seconds = 0.0

    def time_write(self, seconds: float) -> None:
        """Note that a write took *seconds*. One quick write at most halves the estimate."""
        self._write_seconds = max(seconds, self._write_seconds / 2)

    def bell_seconds(self, ahead: int) -> float:
        """Return how long a waiter relies on its bell if so many others are *ahead*."""
        seconds = BELL_SECONDS + WRITES_PER_TURN * self._write_seconds * (1 + ahead)
        return min(seconds, self.leases.lease_seconds / BELL_WAITS_PER_LEASE)

    def bell_key(self, heir: str) -> str:
        """Return the key of the bell of *heir*."""
        return f"{self.key}#bell/{heir.partition(':')[0]}"

    def release(self, hold: Hold) -> Steps[bool]:
        """Release *hold* as :meth:`Leases.release` does, and to the next waiter if possible."""
        if not self.leases.is_held(hold):
            return (yield from self.leases.release(hold))
        try:
            return (yield from self.leases.release_by(self._pass_on(hold), hold))
        except MultipaxosError as error:
            if not is_outage(error):
                raise
            return True

    def _pass_on(self, hold: Hold) -> Steps[bool]:
        turn, line = self.newest, line_key(self.key)
        if turn.hold is not hold:
            turn = Turn(hold, "", None)
        if turn.behind is not None:
            waiters = turn.behind or turn.later_in((yield from execute("GET", line)).result)
            with suppress(CommandError):  # A ring needs room, so a full store may refuse it.
                if (yield from self._hand_over(hold.text, waiters)):
                    return True
        link, results = yield from transact(
            {self.key: hold.text}, freeing(hold), ("CAS", line, turn.listing, ""), ("GET", line)
        )
        if results is None:
            return (yield from self.leases.release_now([hold]))  # FLUSHDB may have revoked it.
        # Tokens from a longer chain are above the links, and the next holder must count on.
        if hold.token <= link:
            with suppress(MultipaxosError):  # The lock is free, and the waiters will find out.
                waiters = yield from self._find_heirs(
                    turn.later_in(results[-1]), is_busy=turn.behind is not None
                )
                yield from self._hand_over(LockRecord(token=hold.token).text, waiters)
        return True

    def _find_heirs(self, waiters: list[str], *, is_busy: bool) -> Steps[list[str]]:
        """Return those *waiters* that are still there, if the first needs a ring."""
        if not waiters:
            return []
        keys = [*(ticket_key(self.key, name) for name in waiters), *map(self.bell_key, waiters)]
        _, texts = yield from execute("MGET", *keys)
        present = list(compress(waiters, texts))
        # One that has left its bell has seen the release, and a hand-over would only race it.
        return present if present and (is_busy or present[0] in texts) else []

    def _hand_over(self, text: str, waiters: list[str]) -> Steps[bool]:
        """Hand the lock to the first of *waiters*, if it still waits and the key has *text*."""
        heirs = list(takewhile(_is_heir, waiters[: 1 + HEIRS_TOLD]))
        if not heirs:
            return False
        heir, *later = heirs
        ticket, bell = ticket_key(self.key, heir), self.bell_key(heir)
        _, results = yield from transact(
            {self.key: text, ticket: WAITING},
            *self._moving(ticket, _text_for(heir)),
            ("SET", bell, f"{heir} {' '.join(later)}", *_expiry(BELL_SECONDS)),
            ("GET", line_key(self.key)),
        )
        if results is not None:
            listing = results[-1] or ""
            self.last_listing = listing, listing.rpartition(f"{heir} ")[-1].split()
        return results is not None

    def _moving(self, ticket: str, text: str) -> list[Command]:
        """Return the commands that give the lock's key this *text*, and the expiry of *ticket*."""
        return [("RENAME", ticket, self.key), ("SET", self.key, text, "KEEPTTL")]


class HeirLine(Line[Hold]):
    """A writer's way through the line of a lock. State: the later waiters that a ring *told*."""

    def __init__(self, succession: Succession, attempt: Attempt[Hold], deadline: Deadline) -> None:
        """Stand outside the line."""
        super().__init__(succession.leases, succession.key, attempt, deadline)
        self._succession = succession
        self._told: list[str] | None = None

    @override
    def wait(
        self, before_each_look: Callable[[], Steps[object]] | None = None
    ) -> Steps[Hold | None]:
        hold = yield from super().wait(before_each_look)
        if hold is not None:
            self._succession.newest = Turn(hold, self._listing, self._told)
        return hold

    @override
    def _arrive(self) -> Steps[Hold | Blocked]:
        if self._ticket is not None and (hold := (yield from self._take_anew(self._ticket))):
            return hold
        known, self._succession.last_listing = self._succession.last_listing, None
        if known is None or self._deadline.is_over:
            return (yield from super()._arrive())
        # This object's last turn ended in a hand-over, so the lock is probably still busy.
        self._leave()
        self._listing, self._ahead = known
        return (yield from self._enter()) or Blocked()

    @override
    def _enter(self) -> Steps[Hold | None]:
        bell = self._succession.bells.borrow()
        try:
            hold = yield from self._listen(bell)
        finally:
            self._succession.bells.put_back(bell)
        if self._ticket is not None:
            self._ticket.is_kept = True
            self._leases.start_keeper()
        return hold

    def _listen(self, bell: Bell) -> Steps[Hold | None]:
        """Enter the line as an heir; return the lock if *bell* rings in time."""
        leases, runner = self._leases, self._leases.runner
        name = f"{bell.id}:{runner.new_id()}:{quote(leases.name, errors='surrogatepass')}"
        ticket, bell_key = self._new_ticket(name), self._succession.bell_key(name)
        ticket.is_kept = False
        ticket.if_gone = (("CAS", self._key, _text_for(name), LockRecord().text),)
        seconds, asked_at = self._succession.bell_seconds(len(self._ahead)), runner.now()
        signing = ("SET", bell_key, name, *_expiry(seconds))
        reply = yield from self._append(ticket, ("GET", self._key), signing)
        self._succession.time_write(runner.now() - asked_at)
        self._told = []
        # Only a writer rings.
        if reply is None or holder_in(reply.result[0]) is None:
            return None
        if not all(map(_is_heir, self._ahead)):
            return None
        if self._ahead:
            seconds = self._succession.bell_seconds(len(self._ahead))
        end = Deadline(runner.now, min(runner.now() + seconds, self._deadline.at))
        ring = yield from bell.hear(bell_key, f"{name} ", from_link=reply.link, end=end)
        if ring is None:
            return None
        hold = Hold(self._key, _text_for(name), (), on_lost=self._succession.on_lost)
        hold.token = ring.link
        hold.release = (freeing(hold),)
        if not leases.inherit(hold, ticket):
            return None
        self._ticket, self._told = None, ring.value.split()[1:]
        return hold

    def _take_anew(self, ticket: Hold) -> Steps[Hold | None]:
        """Take the lock if it was handed to the *ticket*, whose own lease may be nearly over."""
        name = self._id_of(ticket)
        hold = self._leases.new_hold(self._key, is_kept=False, on_lost=self._succession.on_lost)
        handed = {self._key: _text_for(name)}
        reply = yield from self._leases.take(hold, handed, deadline=self._deadline)
        if reply is None:
            return None
        hold.token = reply.link
        hold.release, ticket.if_gone = (freeing(hold),), ()
        return hold

    @override
    def _take_turn(self, ticket: Hold) -> Steps[Hold | Blocked]:
        name = self._id_of(ticket)
        found = yield from super()._take_turn(ticket)
        if isinstance(found, Blocked) and found.seen.get(self._key) == _text_for(name):
            return Blocked()
        return found
