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
from multipaxos.machines.keyspace.lock_records import WAITING_PREFIX
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.execution.calls import Deadline, RecipeCall, none_if_refused
from multipaxos.recipes.execution.limiter import ConcurrencyLimiter
from multipaxos.recipes.leasing.leases import HeldLease, LeaseSet

A = TypeVar("A")

WAITERS_MAX = 16
"""The most callers of one store that stand in a line. Others wait in their program, in order."""
PREDECESSORS_PER_READ = 64
"""In a long line, a waiter checks only this many before it, unless they are all gone."""
ENTRY_PADDING_BYTES = 200
"""A ticket is so much longer than a hold, to pay for a reader's keys in a full store."""


@dataclass(frozen=True, slots=True)
class Blocked:
    """
    An attempt is pointless until a key differs from what was *observed_values* in *link*.

    If nothing was seen, the attempt lost a race and can be repeated at once.
    """

    link: int = 0
    observed_values: Mapping[str, str | None] = field(default_factory=dict)


Attempt: TypeAlias = Callable[[RecipeCall, HeldLease | None], Awaitable[A | Blocked]]
"""Tries once to take something, in a transaction that releases the given ticket."""


class ChangeWaiter:
    """Waits for changes in a *call*, but looks again after *poll_seconds*."""

    def __init__(self, call: RecipeCall, *, poll_seconds: float) -> None:
        """Watch nothing yet."""
        self._call = call
        self._poll_seconds = poll_seconds
        self._last_wakeup_link = 0
        """The newest link that has woken it."""

    async def wait(self, blocked: Blocked, deadline: Deadline) -> None:
        """Return once an attempt that was *blocked* may succeed, or at the *deadline*."""
        if not blocked.observed_values:
            return
        # A read may precede writes in its own link, so the watch must include that link.
        link = max(blocked.link, self._last_wakeup_link + 1)
        prefix = commonprefix(list(blocked.observed_values))  # noqa: RUF071 - keys are no paths
        if len(blocked.observed_values) == 1 and prefix:
            self._call.watch(link, key=prefix)
        else:
            self._call.watch(link, prefix=prefix)
        poll_deadline = deadline.capped_at(self._poll_seconds)
        while change := await self._call.next_change(poll_deadline):
            if (
                change.missed
                or blocked.observed_values.get(change.key or "", change.value) != change.value
            ):
                self._last_wakeup_link = change.link
                return


def wait_queue_key(key: str) -> str:
    """Return the key that lists the names of the waiters for *key*."""
    return f"{key}#line"


def queue_entry_key(key: str, name: str) -> str:
    """Return the key of the ticket of the waiter *name* for *key*."""
    return f"{wait_queue_key(key)}/{name}"


class QueuedWaiter(Generic[A]):
    """One contender's way through the line of *key*."""

    _allows_parallel_attempts = False

    def __init__(self, leases: LeaseSet, key: str, attempt: Attempt[A], call: RecipeCall) -> None:
        """Stand outside the line."""
        self._leases = leases
        self._key = key
        self._queue_key = wait_queue_key(key)
        self._attempt = attempt
        self._call = call
        self._queue_entry: HeldLease | None = None
        """The contender's ticket, once it has entered the line."""
        self._predecessors: list[str] = []
        """The waiters ahead of it that may still be there."""
        self._queue_value = ""
        """The stored list of waiters when it arrived, or after it entered."""

    async def wait(
        self, before_attempt: Callable[[RecipeCall], Awaitable[None]] | None = None
    ) -> A | None:
        """Return the result of the first successful attempt, or None; *before_attempt* for each look."""
        runner, call = self._leases.runner, self._call
        waiter = ChangeWaiter(call, poll_seconds=self._leases.lease_seconds)
        limiter = runner.shared_object(
            self._queue_key, lambda: ConcurrencyLimiter(WAITERS_MAX, runner.new_event)
        )
        permit = limiter.request_permit()
        try:
            if not permit.is_set():
                if before_attempt is not None:
                    await call.retry_on_outage(partial(before_attempt, call))
                await call.wait(permit, call.deadline.seconds_left)
            while True:
                try:
                    if before_attempt is not None:
                        await before_attempt(call)
                    is_queued = self._leases.is_held(self._queue_entry)
                    result = await (
                        self._check_position() if is_queued else self._attempt_or_enqueue()
                    )
                except MultipaxosError as error:
                    await call.back_off_or_raise(error)
                    continue
                if not isinstance(result, Blocked):
                    return result
                if (
                    result.observed_values and call.deadline.has_passed
                ) or await self._should_give_up():
                    break
                await waiter.wait(result, call.deadline)
            queue_entry, self._queue_entry = self._queue_entry, None
            if queue_entry is not None:
                await self._leases.release(queue_entry, call=call)
            return None
        finally:
            limiter.release_permit(permit)
            self._leave_queue()

    async def _should_give_up(self) -> bool:
        """Tell whether to give up before the deadline. Never by default."""
        return False

    async def _check_position(self) -> A | Blocked:
        assert self._queue_entry is not None, "it is held"
        own_name = self._queue_entry.key.removeprefix(queue_entry_key(self._key, ""))
        link, present = await self._find_live_waiters(
            [*self._predecessors, own_name], confirmed_min=2
        )
        if own_name not in present:
            return await self._attempt_or_enqueue()
        self._predecessors = present[:-1]
        if self._predecessors:
            return await self._attempt_behind_predecessors(link)
        return await self._attempt_at_front(self._queue_entry)

    async def _try_fast_path(self) -> A | Blocked | None:
        """Arrive in a quicker way, if there is one."""
        return None

    async def _attempt_behind_predecessors(self, link: int) -> A | Blocked:
        """Go on while others were ahead in *link*."""
        return self._blocked_by_predecessor(link)

    async def _attempt_or_enqueue(self) -> A | Blocked:
        """Make an attempt if nobody waits. Otherwise, or if it is blocked, enter the line."""
        self._leave_queue()
        if (result := await self._try_fast_path()) is not None:
            return result
        link, queue_value = await self._call.execute("GET", self._queue_key)
        self._queue_value, self._predecessors = queue_value or "", []
        queued_names = self._queue_value.split()
        if queued_names:
            link, self._predecessors = await self._find_live_waiters(queued_names)
        if not self._predecessors:
            result = await self._attempt(self._call, None)
        elif self._call.deadline.has_passed:
            result = await self._attempt_behind_predecessors(link)
        else:
            result = self._blocked_by_predecessor(link)
        if not isinstance(result, Blocked):
            return result
        if self._call.deadline.has_passed and (
            result.observed_values or not self._allows_parallel_attempts
        ):
            return result  # After a lost race it tries again: in line, it would have to give up.
        is_first = not self._predecessors
        enqueue_result = await self._enqueue()
        if enqueue_result is not None:
            return enqueue_result
        if self._queue_entry is None or (is_first and not self._predecessors):
            return result
        return await self._attempt_behind_predecessors(link) if self._predecessors else Blocked()

    async def _enqueue(self) -> A | Blocked | None:
        """
        Take a ticket, and drop the waiters that are gone. A subclass may get further.

        If the store is full, the contender waits outside the line.
        """
        leases, key, name = self._leases, self._queue_key, self._leases.runner.new_id()
        queue_entry = leases.new_lease(
            queue_entry_key(self._key, name), auto_renews=True, on_lost=None
        )
        queue_entry.value, queue_entry.index_key = (
            WAITING_PREFIX + queue_entry.value + " " * (ENTRY_PADDING_BYTES + len(key)),
            key,
        )
        departed = set(self._queue_value.split()).difference(self._predecessors)
        commands: list[Command] = []
        if departed:
            # If another waiter has entered meanwhile, the next one trims the listing.
            _, ttl_ms = await self._call.execute("PTTL", key)
            commands += [
                (
                    "CAS",
                    key,
                    self._queue_value,
                    "".join(f"{waiter_name} " for waiter_name in self._predecessors),
                )
            ]
            commands += [("PEXPIRE", key, str(ttl_ms), "NX")] if ttl_ms > 0 else []
        commands += [("APPEND", key, f"{name} ")]
        commands += [("PEXPIRE", key, leases.ttl_ms, condition) for condition in ("NX", "GT")]
        acquisition = leases.acquire(queue_entry, {}, *commands, ("GET", key), call=self._call)
        if reply := await none_if_refused(acquisition):
            self._queue_entry, self._queue_value = queue_entry, reply.result[-1]
            self._predecessors = [
                waiter_name
                for waiter_name in self._queue_value.split()[:-1]
                if waiter_name not in departed
            ]
            self._add_queue_cleanup(queue_entry)
        return None

    def _add_queue_cleanup(self, queue_entry: HeldLease) -> None:
        """Let the release of the first *queue_entry* delete the line, unless another has entered."""
        key = self._queue_key
        if not self._predecessors and len(queue_entry.release_commands) == 1:
            # CAS clears the expiry if it succeeds, and only then does the last command delete.
            expire_command = ("PEXPIRE", key, self._leases.ttl_ms, "NX")
            queue_entry.release_commands += (
                expire_command,
                ("CAS", key, self._queue_value, ""),
                ("PEXPIRE", key, "0", "NX"),
            )

    async def _attempt_at_front(self, queue_entry: HeldLease) -> A | Blocked:
        self._add_queue_cleanup(queue_entry)
        result = await self._attempt(self._call, queue_entry)
        if not isinstance(result, Blocked):
            self._queue_entry = None
        return result

    async def _find_live_waiters(
        self, names: list[str], *, confirmed_min: int = 1
    ) -> tuple[int, list[str]]:
        """Return a link, and the *names* that may still wait; the last *confirmed_min* ones surely do."""
        while True:
            earlier, last = names[:-PREDECESSORS_PER_READ], names[-PREDECESSORS_PER_READ:]
            keys = [queue_entry_key(self._key, name) for name in last] or [self._queue_key]
            link, values = await self._call.execute("MGET", *keys)
            present = list(compress(last, values))
            if not earlier or len(present) >= confirmed_min:
                return link, earlier + present
            # The listing has dropped most of those that are gone.
            _, queue_value = await self._call.execute("GET", self._queue_key)
            queued_names = set((queue_value or "").split())
            names = [name for name in earlier if name in queued_names] + present

    def _blocked_by_predecessor(self, link: int) -> Blocked:
        return Blocked(link, {queue_entry_key(self._key, self._predecessors[-1]): WAITING_PREFIX})

    def _leave_queue(self) -> None:
        queue_entry, self._queue_entry = self._queue_entry, None
        if queue_entry is not None:
            self._leases.release_in_background(queue_entry)
