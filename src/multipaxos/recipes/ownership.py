"""
What locks, elections and semaphores share: a hold belongs to the thread or task that acquired it.

Callers that share an object wait in the same line as other programs do.
"""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from functools import partial
from typing import Unpack
from weakref import ref

from multipaxos.machines.state_machine import Command
from multipaxos.recipes.leases import Hold
from multipaxos.recipes.line import Blocked, Line
from multipaxos.recipes.recipe import KeyedRecipe, Options, Source
from multipaxos.recipes.steps import Deadline, Steps, persist
from multipaxos.system.forking import tell_after_fork


class Owned(KeyedRecipe, ABC):
    """
    Something that callers acquire and release. State: the owner of each hold, oldest first.

    A hold that *is kept* is inside a ``with`` block, and stays listed until the block ends.
    """

    def __init__(self, session: Source, *, key: str, **options: Unpack[Options]) -> None:
        """Hold nothing yet."""
        super().__init__(session, key=key, **options)
        self.after_fork()
        tell_after_fork(self)

    def after_fork(self) -> None:
        """Forget all holds: they belong to the parent."""
        self._owners: dict[Hold, ref[object]] = {}

    @abstractmethod
    def _attempt(self, deadline: Deadline, ticket: Hold | None) -> Steps[Hold | Blocked]:
        """Try once to take a hold, in exchange for the *ticket*."""

    def _wait_in_line(self, deadline: Deadline) -> Steps[Hold | None]:
        return Line(self.leases, self.key, partial(self._attempt, deadline), deadline).wait()

    def _wait(self, deadline: Deadline, *, is_kept: bool) -> Steps[Hold | None]:
        """Return a new hold of the caller; None after the *deadline*."""
        hold = yield from self._wait_in_line(deadline)
        if hold is not None:
            for other, owner in self._owners.copy().items():
                if owner() is None and not (other.is_kept or self.leases.is_held(other)):
                    self._owners.pop(other, None)
            self._owners[hold] = ref(self.runner.caller())
            if is_kept:
                self._keep(hold)
        return hold

    def _keep(self, hold: Hold) -> None:
        hold.is_kept = True
        self.leases.start_keeper()

    def _own(self) -> Hold | None:
        """Return the caller's newest hold, even if it is lost."""
        caller = self.runner.caller()
        owners = reversed(self._owners.copy().items())
        return next((hold for hold, owner in owners if owner() is caller), None)

    def _current(self) -> Hold | None:
        """Return the caller's hold, or else the newest: one thread may act for another."""
        return self._own() or next(reversed(self._owners.copy()), None)

    def _give_back(self, hold: Hold | None, *, is_exit: bool = False) -> Steps[bool]:
        """Release *hold*; return whether it was held until now."""
        if hold is None:
            return False
        if is_exit or not hold.is_kept:
            self._owners.pop(hold, None)
        return (yield from self._let_go(hold))

    def _let_go(self, hold: Hold) -> Steps[bool]:
        return self.leases.release(hold)


class Fenced(Owned, ABC):
    """
    Something that a caller holds at most once, with a fencing token.

    The token is the number of the link that granted the hold, unless the recipe's keys show that a
    higher one was given before.
    """

    def _acquire_or_renew(
        self, timeout_seconds: float | None, *, is_kept: bool = False
    ) -> Steps[Hold | None]:
        """Return the caller's hold, with a whole new lease; None after *timeout_seconds*."""
        deadline, before = self._deadline(timeout_seconds), self._own()
        if before is not None:
            if not (yield from persist(partial(self._renew_own, before, deadline), deadline)):
                return None
            if self.leases.is_held(before):
                if is_kept:
                    self._keep(before)
                return before
            is_kept = is_kept or before.is_kept
        hold = yield from self._wait(deadline, is_kept=is_kept)
        if before is not None and hold is not None:
            self._owners.pop(before, None)
        return hold

    def _renew_own(self, hold: Hold, deadline: Deadline) -> Steps[bool]:
        yield from self.leases.renew([hold], deadline)
        return True

    def _enter(self) -> Steps[int]:
        """Wait for as long as it takes, renew in the background, and return the token."""
        own = self._own()
        if own is not None and own.is_kept:
            raise RuntimeError(f"this caller is already inside a with block of {self.key!r}")
        hold = yield from self._acquire_or_renew(None, is_kept=True)
        assert hold is not None, "there is no deadline"
        return hold.token

    def _take(
        self,
        hold: Hold,
        watched: Mapping[str, str | None],
        *commands: Command,
        above: int,
        ticket: Hold | None,
        deadline: Deadline,
    ) -> Steps[Hold | Blocked]:
        """Take *hold* as :meth:`Leases.take` does, with a token *above* the given one."""
        if ticket is None and not any(watched.values()):
            # One link could hold a grant, a FLUSHDB and this grant, which would repeat its token.
            # A condition that FLUSHDB makes false rules that out, and the ticket is one.
            return Blocked()
        reply = yield from self.leases.take(
            hold, watched, *commands, ticket=ticket, deadline=deadline
        )
        if reply is None:
            return Blocked()
        hold.token = max(reply.link, above + 1)
        return hold
