"""
A busy lock passes from its holder to the next waiter, the *heir*, in the holder's own write.

A writer enters the line with LOCK, and at first watches only its bell. The holder's UNLOCK gives
the lock's key the heir's text and the expiry of its ticket, and rings the bell. So the lease is
still the heir's own, and counts from when it entered. Its token is the link of the ring. See
:mod:`multipaxos.machines.lines` for both commands.

A waiter that hears nothing in time goes on like any other in line. If it finds there that the lock
was handed to it, it takes the lock anew. If it gives up, it frees the lock.
"""

from typing_extensions import override

from multipaxos.client.errors import CommandError, RefusedError
from multipaxos.machines.lines import HEIR, WAITING, bell_key
from multipaxos.recipes.bells import Bell, Bells
from multipaxos.recipes.leases import Hold, Leases, OnLost
from multipaxos.recipes.line import Attempt, Blocked, Line, line_key, ticket_key
from multipaxos.recipes.lock_record import free_text, freeing
from multipaxos.recipes.steps import NO_DEADLINE, Deadline, Reply, Steps, execute, is_outage

BELL_SECONDS = 0.25
"""How long a waiter relies on its bell, which stays silent if the holder dies, for example."""
WRITES_PER_TURN = 5
"""It allows the time of this many writes more for the holder, and for each waiter ahead."""
BELL_WAITS_PER_LEASE = 8
"""It leaves its bell long before its ticket is due for renewal."""

_FREE = free_text(0)


def _offer(*command: str, deadline: Deadline = NO_DEADLINE) -> Steps[Reply | None]:
    """Return the reply to *command*; None if servers of an older release or a quota refuse it."""
    try:
        return (yield from execute(*command, deadline=deadline))
    except (CommandError, RefusedError) as error:
        if is_outage(error):
            raise
        return None


class Succession:
    """
    What the exclusive holders of one lock object at *key* share.

    State: their *bells*; whether one of them *has held* the lock; how long a write takes.
    """

    def __init__(self, leases: Leases, key: str, *, on_lost: OnLost | None) -> None:
        """Know nothing yet."""
        self.leases = leases
        self.key = key
        self.on_lost = on_lost
        self.bells = Bells(leases.runner)
        self.has_held = False
        self._write_seconds = 0.0

    def time_write(self, seconds: float) -> None:
        """Note that a write took *seconds*. One quick write at most halves the estimate."""
        self._write_seconds = max(seconds, self._write_seconds / 2)

    def bell_seconds(self, ahead: int) -> float:
        """Return how long a waiter relies on its bell if so many others are *ahead*."""
        seconds = BELL_SECONDS + WRITES_PER_TURN * self._write_seconds * (1 + ahead)
        return min(seconds, self.leases.lease_seconds / BELL_WAITS_PER_LEASE)

    def pass_on(self, hold: Hold) -> Steps[bool]:
        """Release *hold*, to the next waiter if possible; return whether that was done."""
        self.has_held = True
        line, free = line_key(self.key), free_text(hold.token)
        ticket = hold.ticket_key or ticket_key(self.key, "")
        reply = yield from _offer("UNLOCK", self.key, line, ticket, hold.text, free)
        return reply is not None and reply.result is True


class HeirLine(Line[Hold]):
    """A writer's way through the line of a lock. State: the hold that is *due* to it as an heir."""

    def __init__(self, succession: Succession, attempt: Attempt[Hold], deadline: Deadline) -> None:
        """Stand outside the line."""
        super().__init__(succession.leases, succession.key, attempt, deadline)
        self._succession = succession
        self._due: Hold | None = None

    @override
    def _arrive(self) -> Steps[Hold | Blocked]:
        # The first turn has shown that the key is a lock, and what its tokens have to exceed.
        if self._succession.has_held and not self._deadline.is_over:
            self._leave()
            found = yield from self._enter_as_heir()
            if found is not None:
                return found
        return (yield from super()._arrive())

    @override
    def _enter(self) -> Steps[Hold | Blocked | None]:
        return (yield from self._enter_as_heir()) or (yield from super()._enter())

    def _enter_as_heir(self) -> Steps[Hold | Blocked | None]:
        """Return the lock if it comes soon, else Blocked; None if the chain refuses heirs."""
        bell = self._succession.bells.borrow()
        try:
            return (yield from self._listen(bell))
        finally:
            self._succession.bells.put_back(bell)

    def _listen(self, bell: Bell) -> Steps[Hold | Blocked | None]:
        leases, key, asked_at = self._leases, self._key, self._leases.runner.now()
        name = f"{bell.id}{HEIR}{leases.runner.new_id()}"
        hold = self._due = leases.new_hold(key, is_kept=False, on_lost=self._succession.on_lost)
        hold.ticket_key, hold.release = ticket_key(key, name), (("SET", key, _FREE),)
        leaving = ("DEL", hold.ticket_key), ("CAS", key, hold.text, _FREE)
        ticket = Hold(hold.ticket_key, WAITING + hold.text, leaving)
        hold.until = ticket.until = leases.now() + leases.trusted_seconds
        entering = ("LOCK", key, self._line_key, ticket.key, hold.text, leases.milliseconds)
        try:
            reply = yield from _offer(*entering, deadline=self._deadline)
        except BaseException:
            leases.abandon(hold, ticket)  # The command may have been applied.
            raise
        if reply is None:
            return None
        self._succession.time_write(leases.runner.now() - asked_at)
        if reply.result is True:
            return (yield from self._inherit(hold, reply.link))
        self._ticket = ticket
        if reply.result is not None:
            end = Deadline.after(leases.runner.now, self._succession.bell_seconds(reply.result))
            end = min(end, self._deadline, key=lambda deadline: deadline.at)
            ring = yield from bell.hear(bell_key(key, name), name, from_link=reply.link, end=end)
            if ring is not None:
                return (yield from self._inherit(hold, ring.link))
        _, listing = yield from execute("GET", self._line_key, deadline=self._deadline)
        before, own, _ = (listing or "").partition(f"{name} ")
        self._listing, self._ahead = (before + own, before.split()) if own else ("", [])
        ticket.is_kept = True
        leases.add(ticket)
        return Blocked()

    def _inherit(self, hold: Hold, link: int) -> Steps[Hold | Blocked]:
        """Return *hold*, which was granted in *link*, or a new one if its lease is not fresh."""
        if self._leases.is_due(hold):
            return (yield from self._take_anew(hold))
        self._ticket, hold.token = None, link
        hold.release = (freeing(hold), ("DEL", hold.ticket_key))
        self._leases.add(hold)
        return hold

    def _take_anew(self, handed: Hold) -> Steps[Hold | Blocked]:
        hold = self._leases.new_hold(self._key, is_kept=False, on_lost=handed.on_lost)
        reply = yield from self._leases.take(
            hold, {self._key: handed.text}, ticket=self._ticket, deadline=self._deadline
        )
        if reply is None:
            return Blocked()
        self._ticket, hold.token = None, reply.link
        hold.release = (freeing(hold),)
        return hold

    @override
    def _take_turn(self, ticket: Hold) -> Steps[Hold | Blocked]:
        found, due = (yield from super()._take_turn(ticket)), self._due
        if isinstance(found, Blocked) and due and found.seen.get(self._key) == due.text:
            return (yield from self._take_anew(due))
        return found
