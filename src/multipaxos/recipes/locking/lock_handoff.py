"""
Hands an exclusive lock directly to the next waiter, in the same write that releases it.

A waiter joins the wait queue with our command ACQUIRE, and at first watches only its client's
wake-up key. The holder's RELEASE gives the lock's key the value and the expiry of the next waiter's
queue entry, and writes that waiter's name to the wake-up key. So the lease is still the waiter's
own, and counts from when it joined the queue. Its fencing token is the link of the RELEASE. See
:mod:`multipaxos.machines.commands.locks` for the commands.

A waiter that is not woken in time falls back to watching its predecessor. If it then finds that the
lock was handed to it, it acquires the lock again. If it gives up, it frees the lock.

LOCK and UNLOCK replace ACQUIRE and RELEASE for a lock whose key keeps the token of an old release.
"""

from contextlib import suppress
from dataclasses import dataclass

from typing_extensions import override

from multipaxos.errors import MultipaxosError
from multipaxos.machines.keyspace.recipe_formats import (
    HANDOFF_SEPARATOR,
    WAITING_PREFIX,
    legacy_lock_value,
    wakeup_key,
)
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.execution.calls import RecipeCall, none_if_refused
from multipaxos.recipes.leasing.leases import IDLE_SECONDS, HeldLease, LeaseSet, OnLost
from multipaxos.recipes.leasing.wait_queue import (
    LOST_RACE,
    Attempt,
    Blocked,
    QueuedWaiter,
    queue_entry_key,
    wait_queue_key,
)

WAKEUP_TIMEOUT_SECONDS = 0.25
"""The base timeout for a wake-up, which never comes if the holder dies, for example."""
WRITE_LATENCIES_PER_HOLDER = 5
"""The wake-up timeout grows by this many write latencies for the holder and each waiter ahead."""
WAKEUP_TIMEOUTS_PER_LEASE = 8
"""Caps the wake-up timeout, so that it ends long before the queue entry is due for renewal."""


@dataclass(eq=False)
class WakeupKey:
    """The *key* that all waiters of one client watch to learn of a handoff."""

    key: str
    last_enqueue_link: int = 0
    """The link in which the latest waiter joined the queue; 0 while the key is idle."""

    async def keep_watch_open(self, call: RecipeCall) -> None:
        """Watch for as long as waiters keep coming, so that they need no new connection."""
        link = 0
        with suppress(MultipaxosError):  # The client has ended, as the waiters' watches will show.
            while link != self.last_enqueue_link:
                link = self.last_enqueue_link
                call.watch(link, key=self.key)
                await call.sleep(IDLE_SECONDS)
        self.last_enqueue_link = 0


class LockHandoff:
    """The handoff commands and timing of one lock object, shared by the callers that use it."""

    def __init__(self, leases: LeaseSet, key: str, *, on_lost: OnLost | None) -> None:
        self.leases = leases
        self.key = key
        self.on_lost = on_lost
        self.has_legacy_record = False
        """Whether the lock's key has the token of an old release. It then stays when it is free."""
        self._write_latency_seconds = 0.0
        """An estimate of how long a write takes."""

    def record_write_latency(self, seconds: float) -> None:
        """Note that a write took *seconds*. One quick write at most halves the estimate."""
        self._write_latency_seconds = max(seconds, self._write_latency_seconds / 2)

    def wakeup_timeout_seconds(self, predecessor_count: int) -> float:
        """Return how long to wait for a wake-up behind *predecessor_count* other waiters."""
        seconds_per_holder = WRITE_LATENCIES_PER_HOLDER * self._write_latency_seconds
        seconds = WAKEUP_TIMEOUT_SECONDS + seconds_per_holder * (1 + predecessor_count)
        return min(seconds, self.leases.lease_seconds / WAKEUP_TIMEOUTS_PER_LEASE)

    def release_command(self, lease: HeldLease) -> Command:
        """Return a command that frees the lock without a handoff."""
        if self.has_legacy_record:
            return ("SET", self.key, legacy_lock_value(lease.token))
        return ("DEL", self.key)

    def handoff_command(self, lease: HeldLease) -> Command:
        """Return the command that gives the lock to the next waiter, or else frees it."""
        entry_key = lease.queue_entry_key or queue_entry_key(self.key, "")
        arguments = (self.key, wait_queue_key(self.key), entry_key, lease.value)
        if self.has_legacy_record:
            return ("UNLOCK", *arguments, legacy_lock_value(lease.token))
        return ("RELEASE", *arguments)

    async def hand_off(self, lease: HeldLease, call: RecipeCall) -> bool:
        """Release *lease*, to the next waiter if possible; return whether that was done."""
        reply = await none_if_refused(call.execute(*self.handoff_command(lease)))
        return reply is not None and reply.result is True


class HandoffWaiter(QueuedWaiter[HeldLease]):
    """A waiter for an exclusive lock, to which the lock can be handed directly."""

    def __init__(self, handoff: LockHandoff, attempt: Attempt[HeldLease], call: RecipeCall) -> None:
        super().__init__(handoff.leases, handoff.key, attempt, call)
        self._handoff = handoff
        self._pending_lease: HeldLease | None = None
        """The lease that this waiter has once the lock is handed to it."""

    @override
    async def _try_fast_path(self) -> HeldLease | Blocked | None:
        if self._call.deadline.has_passed:
            return None
        # ACQUIRE takes only a lock without a key or a token counter, so its link is a safe token.
        return await self._enqueue_for_handoff()

    @override
    async def _enqueue(self) -> HeldLease | Blocked | None:
        return await self._enqueue_for_handoff() or await super()._enqueue()

    async def _enqueue_for_handoff(self) -> HeldLease | Blocked | None:
        """Return the lease if it comes soon, else Blocked (keep waiting); None if refused."""
        await self._call.acquire_permit()  # First, so that this wait does not use up the lease.
        leases = self._leases
        key = self._key
        handoff = self._handoff
        name = f"{leases.runner.id}{HANDOFF_SEPARATOR}{leases.runner.new_id()}"
        requested_at = leases.runner.now()
        lease = leases.new_lease(key, auto_renews=False, on_lost=handoff.on_lost)
        self._pending_lease = lease
        lease.queue_entry_key = queue_entry_key(key, name)
        lease.release_commands = (handoff.handoff_command(lease),)
        leave_commands = ("DEL", lease.queue_entry_key), *lease.release_commands
        queue_entry = HeldLease(
            lease.queue_entry_key,
            WAITING_PREFIX + lease.value,
            leave_commands,
            index_key=self._queue_key,
        )
        lease.valid_until = queue_entry.valid_until = leases.now() + leases.validity_seconds
        arguments = (key, self._queue_key, queue_entry.key, lease.value, leases.ttl_ms)
        command_name = "LOCK" if handoff.has_legacy_record else "ACQUIRE"
        try:
            reply = await none_if_refused(self._call.execute(command_name, *arguments))
        except BaseException:
            leases.release_in_background(lease, queue_entry)  # The command may have been applied.
            raise
        if reply is None:
            return None
        handoff.record_write_latency(leases.runner.now() - requested_at)
        if reply.result is True:
            return await self._accept_handoff(lease, reply.link)
        self._queue_entry = queue_entry
        if reply.result is not None:
            link = await self._wait_for_wakeup(name, reply.link, reply.result)
            if link:
                return await self._accept_handoff(lease, link)
        await self._read_predecessors(name)
        queue_entry.auto_renews = True
        leases.add(queue_entry)
        return LOST_RACE

    async def _read_predecessors(self, name: str) -> None:
        _, queue_value = await self._call.execute("GET", self._queue_key)
        earlier_names, own_name, _ = (queue_value or "").partition(f"{name} ")
        if own_name:
            self._queue_value = earlier_names + own_name
            self._predecessors = earlier_names.split()
        else:
            self._queue_value = ""
            self._predecessors = []

    async def _wait_for_wakeup(self, name: str, link: int, predecessor_count: int) -> int | None:
        """Watch from *link* on; return the link of the handoff to *name*, if it is seen in time."""
        runner = self._leases.runner  # Runs this client's background jobs, in threads or tasks.
        key = wakeup_key(self._key, name)
        wakeup = runner.shared_object(key, lambda: WakeupKey(key))
        was_idle = not wakeup.last_enqueue_link
        wakeup.last_enqueue_link = link
        if was_idle:
            with suppress(RuntimeError):  # The program or its event loop is ending.
                runner.new_job(wakeup.keep_watch_open).start()
        timeout_seconds = self._handoff.wakeup_timeout_seconds(predecessor_count)
        deadline = self._call.deadline.capped_at(timeout_seconds)
        self._call.watch(link, key=key)
        # `missed` means that the watch has skipped changes, perhaps including the wake-up.
        while (change := await self._call.next_change(deadline)) and not change.missed:
            if change.value == name:
                return change.link
        return None

    async def _accept_handoff(self, lease: HeldLease, link: int) -> HeldLease | Blocked:
        """Return *lease*, which was granted in *link*, or a new lease if it is due for renewal."""
        if self._leases.needs_renewal(lease):
            return await self._reacquire(lease)
        self._queue_entry = None
        lease.token = link
        free_lock = self._handoff.release_command(lease)
        lease.release_commands = (free_lock, ("DEL", lease.queue_entry_key))
        self._leases.add(lease)
        return lease

    async def _reacquire(self, handed_lease: HeldLease) -> HeldLease | Blocked:
        lease = self._leases.new_lease(self._key, auto_renews=False, on_lost=handed_lease.on_lost)
        reply = await self._leases.acquire(
            lease, {self._key: handed_lease.value}, queue_entry=self._queue_entry, call=self._call
        )
        if reply is None:
            return LOST_RACE
        self._queue_entry = None
        lease.release_commands = (self._handoff.release_command(lease),)
        return lease

    @override
    async def _attempt_at_front(self, queue_entry: HeldLease) -> HeldLease | Blocked:
        result = await super()._attempt_at_front(queue_entry)
        pending_lease = self._pending_lease
        if (
            isinstance(result, Blocked)
            and pending_lease
            and result.observed_values.get(self._key) == pending_lease.value
        ):
            return await self._reacquire(pending_lease)
        return result
