"""
A fair wait queue on the servers, for contenders for a lock or a semaphore.

The key ``<key>#line`` lists the waiters in order of arrival. Each holds a queue entry, a key that
vanishes when the waiter leaves or dies. A waiter watches only its predecessor's entry, so a release
wakes one waiter, however many there are. Only the first waiter tries to acquire the resource,
unless a subclass has a shortcut. The list expires with the last entry.

The queue provides only fairness. Safety rests on the transaction that acquires the resource.

A dead waiter delays the others by at most its lease. A waiter that was cut off for a lease goes to
the back. In a full store, a new waiter waits without a place.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from itertools import compress
from typing import Generic, TypeAlias, TypeVar

from multipaxos.client.watching import Change
from multipaxos.errors import MultipaxosError
from multipaxos.machines.keyspace.recipe_formats import WAITING_PREFIX
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts import common_prefix
from multipaxos.recipes.execution.calls import Deadline, RecipeCall, none_if_refused
from multipaxos.recipes.execution.limiter import ConcurrencyLimiter
from multipaxos.recipes.leasing.leases import HeldLease, LeaseSet

A = TypeVar("A")

WAITERS_MAX = 16
"""The most callers of one client that join a queue. The others wait locally, in order."""
PREDECESSORS_PER_READ = 64
"""In a long queue, a waiter checks only this many predecessors, unless they are all gone."""
ENTRY_PADDING_BYTES = 200
"""Entries are padded, so that deleting an entry frees space for a read lock, even at the quota."""


@dataclass(frozen=True, slots=True)
class Blocked:
    """The result of a failed attempt. It waits for a key to differ from *observed_values*."""

    link: int = 0
    """The link at which the values were read."""
    observed_values: Mapping[str, str | None] = field(default_factory=dict)
    awaits_deletion: bool = False
    """Whether only the deletion of a key ends the wait."""

    @property
    def has_lost_race(self) -> bool:
        """Whether there is nothing to wait for, so that the attempt can be repeated at once."""
        return not self.observed_values

    def is_ended_by(self, change: Change) -> bool:
        """Return whether the attempt may succeed after *change*."""
        if change.missed:  # The watch has skipped some changes.
            return True
        if self.awaits_deletion and change.value is not None:
            return False
        return bool(change.value != self.observed_values.get(change.key or "", change.value))


LOST_RACE = Blocked()


Attempt: TypeAlias = Callable[[RecipeCall, HeldLease | None], Awaitable[A | Blocked]]
"""Tries once to acquire a resource, in a transaction that also releases the given queue entry."""


class ChangeWaiter:
    """Waits for keys to change, but for at most *poll_seconds* at a time."""

    def __init__(self, call: RecipeCall, *, poll_seconds: float) -> None:
        self._call = call
        self._poll_seconds = poll_seconds
        self._last_wakeup_link = 0
        """The link of the last change that ended a wait."""

    async def wait(self, blocked: Blocked, deadline: Deadline) -> None:
        """Return once an attempt that was *blocked* may succeed, or at the *deadline*."""
        if blocked.has_lost_race:
            return
        # A read may precede writes in its own link, so the watch must include that link.
        link = max(blocked.link, self._last_wakeup_link + 1)
        prefix = common_prefix(blocked.observed_values)
        if len(blocked.observed_values) == 1 and prefix:
            self._call.watch(link, key=prefix)
        else:
            self._call.watch(link, prefix=prefix)
        poll_deadline = deadline.capped_at(self._poll_seconds)
        while change := await self._call.next_change(poll_deadline):
            if blocked.is_ended_by(change):
                self._last_wakeup_link = change.link
                return


def wait_queue_key(key: str) -> str:
    """Return the key that lists the names of the waiters for *key*."""
    return f"{key}#line"


def queue_entry_key(key: str, name: str) -> str:
    """Return the key of the entry of the waiter *name* in the queue for *key*."""
    return f"{wait_queue_key(key)}/{name}"


class QueuedWaiter(Generic[A]):
    """One contender in the wait queue for *key*."""

    def __init__(self, leases: LeaseSet, key: str, attempt: Attempt[A], call: RecipeCall) -> None:
        self._leases = leases
        self._key = key
        self._queue_key = wait_queue_key(key)
        self._attempt = attempt
        self._call = call
        self._queue_entry: HeldLease | None = None
        """The contender's entry, once it has joined the queue."""
        self._predecessors: list[str] = []
        """The waiters ahead of it that may still be there."""
        self._queue_value = ""
        """The stored list of waiters, as read on arrival or after joining."""

    async def wait(
        self, before_attempt: Callable[[RecipeCall], Awaitable[None]] | None = None
    ) -> A | None:
        """Return the result of the first successful attempt, or None after giving up."""
        runner = self._leases.runner  # The client's adapter for threads or asyncio.
        call = self._call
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
                    result = await self._advance()
                except MultipaxosError as error:
                    await call.back_off_or_raise(error)
                    continue
                if not isinstance(result, Blocked):
                    return result
                has_timed_out = call.deadline.has_passed and not result.has_lost_race
                if has_timed_out or await self._should_give_up():
                    break
                await waiter.wait(result, call.deadline)
            queue_entry = self._queue_entry
            self._queue_entry = None
            if queue_entry is not None:
                await self._leases.release(queue_entry, call=call)
            return None
        finally:
            limiter.release_permit(permit)
            self._leave_queue()

    async def _advance(self) -> A | Blocked:
        if self._queue_entry is None or not self._leases.is_held(self._queue_entry):
            return await self._attempt_or_enqueue()
        if not self._predecessors:
            # The first waiter stays first, and its transaction checks that its entry still exists.
            result = await self._attempt_at_front(self._queue_entry)
            if not isinstance(result, Blocked):
                return result
        return await self._check_position()

    async def _should_give_up(self) -> bool:
        """Return whether to give up before the deadline. Never by default."""
        return False

    async def _check_position(self) -> A | Blocked:
        assert self._queue_entry is not None, "it is held"
        own_name = self._queue_entry.key.removeprefix(queue_entry_key(self._key, ""))
        names = [*self._predecessors, own_name]
        link, present = await self._find_live_waiters(names, confirmed_min=2)
        if own_name not in present:
            return await self._attempt_or_enqueue()
        self._predecessors = present[:-1]
        if self._predecessors:
            return self._blocked_by_predecessor(link)
        return await self._attempt_at_front(self._queue_entry)

    async def _try_fast_path(self) -> A | Blocked | None:
        """Acquire or enqueue with fewer requests, if a subclass can; otherwise return None."""
        return None

    async def _attempt_or_enqueue(self) -> A | Blocked:
        """Make an attempt if nobody waits. Otherwise, or if it is blocked, join the queue."""
        self._leave_queue()
        if (result := await self._try_fast_path()) is not None:
            return result
        link, queue_value = await self._call.execute("GET", self._queue_key)
        self._queue_value = queue_value or ""
        self._predecessors = []
        queued_names = self._queue_value.split()
        if queued_names:
            # Keep the link of the list. A waiter that it lacks may leave again before this read.
            _, self._predecessors = await self._find_live_waiters(queued_names)
        if not self._predecessors:
            result = await self._attempt(self._call, None)
        else:
            result = self._blocked_by_predecessor(link)
        if not isinstance(result, Blocked):
            return result
        if self._call.deadline.has_passed:
            return result  # Outside the queue, a lost race is retried even after the deadline.
        return await self._enqueue_after_attempt(result, link)

    async def _enqueue_after_attempt(self, blocked: Blocked, link: int) -> A | Blocked:
        is_first = not self._predecessors
        enqueue_result = await self._enqueue()
        if enqueue_result is not None:
            return enqueue_result
        if self._queue_entry is None or (is_first and not self._predecessors):
            return blocked
        if self._predecessors:
            return self._blocked_by_predecessor(link)
        return LOST_RACE

    async def _enqueue(self) -> A | Blocked | None:
        """
        Join the queue, and trim it if most waiters are gone. A subclass may also return a result.

        If the store is full, the contender waits outside the queue.
        """
        leases = self._leases
        key = self._queue_key
        name = leases.runner.new_id()
        entry_key = queue_entry_key(self._key, name)
        queue_entry = leases.new_lease(entry_key, auto_renews=True, on_lost=None)
        padding = " " * (ENTRY_PADDING_BYTES + len(key))
        queue_entry.value = WAITING_PREFIX + queue_entry.value + padding
        queue_entry.index_key = key  # Renewing the entry then also renews the list.
        departed = set(self._queue_value.split()).difference(self._predecessors)
        commands: list[Command] = []
        if len(departed) > len(self._predecessors):  # A trim costs a read, so let it remove many.
            # If another waiter has joined meanwhile, CAS fails, and a later waiter trims the list.
            _, ttl_ms = await self._call.execute("PTTL", key)
            trimmed_value = "".join(f"{waiter} " for waiter in self._predecessors)
            commands.append(("CAS", key, self._queue_value, trimmed_value))
            if ttl_ms > 0:
                commands.append(("PEXPIRE", key, str(ttl_ms), "NX"))
        commands.append(("APPEND", key, f"{name} "))
        commands += [("PEXPIRE", key, leases.ttl_ms, condition) for condition in ("NX", "GT")]
        acquisition = leases.acquire(queue_entry, {}, *commands, ("GET", key), call=self._call)
        if reply := await none_if_refused(acquisition):
            self._queue_entry = queue_entry
            self._queue_value = reply.result[-1]
            earlier_names = self._queue_value.split()[:-1]
            self._predecessors = [waiter for waiter in earlier_names if waiter not in departed]
            self._add_queue_cleanup(queue_entry)
        return None

    def _add_queue_cleanup(self, queue_entry: HeldLease) -> None:
        """Make the release of the first entry delete the queue, unless another waiter joins."""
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
        """
        Return the link of the read, and the *names* that may still be waiting.

        At least the last *confirmed_min* of the returned names are known to be waiting.
        """
        while True:
            earlier = names[:-PREDECESSORS_PER_READ]
            last = names[-PREDECESSORS_PER_READ:]
            keys = [queue_entry_key(self._key, name) for name in last] or [self._queue_key]
            link, values = await self._call.execute("MGET", *keys)
            present = list(compress(last, values))
            if not earlier or len(present) >= confirmed_min:
                return link, earlier + present
            # Most waiters that are gone have been trimmed from the stored list by now.
            _, queue_value = await self._call.execute("GET", self._queue_key)
            queued_names = set((queue_value or "").split())
            names = [name for name in earlier if name in queued_names] + present

    def _blocked_by_predecessor(self, link: int) -> Blocked:
        entry_key = queue_entry_key(self._key, self._predecessors[-1])
        # The watch may also report the entry's creation, if that came after *link*.
        return Blocked(link, {entry_key: WAITING_PREFIX}, awaits_deletion=True)

    def _leave_queue(self) -> None:
        queue_entry = self._queue_entry
        self._queue_entry = None
        if queue_entry is not None:
            self._leases.release_in_background(queue_entry)
