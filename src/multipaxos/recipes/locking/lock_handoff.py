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
from multipaxos.machines.keyspace.lock_records import (
    HANDOFF_SEPARATOR,
    WAITING_PREFIX,
    legacy_lock_value,
    wakeup_key,
)
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.execution.calls import RecipeCall, none_if_refused
from multipaxos.recipes.leasing.leases import IDLE_SECONDS, HeldLease, LeaseSet, OnLost
from multipaxos.recipes.leasing.wait_queue import (
    Attempt,
    Blocked,
    QueuedWaiter,
    queue_entry_key,
    wait_queue_key,
)

WAKEUP_TIMEOUT_SECONDS = 0.25
"""How long a waiter relies on its bell, which stays silent if the holder dies, for example."""
WRITE_LATENCIES_PER_HOLDER = 5
"""It allows the time of this many writes more for the holder, and for each waiter ahead."""
WAKEUP_TIMEOUTS_PER_LEASE = 8
"""It leaves its bell long before its ticket is due for renewal."""


@dataclass(eq=False)
class WakeupKey:
    """The *key* that the heirs of one store watch, and the *last_enqueue_link* in which one last entered."""

    key: str
    last_enqueue_link: int = 0

    async def keep_watch_open(self, call: RecipeCall) -> None:
        """Watch for as long as heirs keep coming, so that their watches need no new connection."""
        link = 0
        with suppress(MultipaxosError):  # The store has ended, as the heirs' own watches will show.
            while link != (link := self.last_enqueue_link):
                call.watch(link, key=self.key)
                await call.sleep(IDLE_SECONDS)
        self.last_enqueue_link = 0


class LockHandoff:
    """What the exclusive holders of one lock object at *key* share."""

    def __init__(self, leases: LeaseSet, key: str, *, on_lost: OnLost | None) -> None:
        """Know nothing yet."""
        self.leases = leases
        self.key = key
        self.on_lost = on_lost
        self.has_legacy_record = False
        """Whether the lock has a record of an older library, which must stay."""
        self._write_latency_seconds = 0.0
        """An estimate of how long a write takes."""

    def record_write_latency(self, seconds: float) -> None:
        """Note that a write took *seconds*. One quick write at most halves the estimate."""
        self._write_latency_seconds = max(seconds, self._write_latency_seconds / 2)

    def wakeup_timeout_seconds(self, predecessor_count: int) -> float:
        """Return how long a waiter relies on its bell if this many others are *predecessor_count*."""
        seconds = (
            WAKEUP_TIMEOUT_SECONDS
            + WRITE_LATENCIES_PER_HOLDER * self._write_latency_seconds * (1 + predecessor_count)
        )
        return min(seconds, self.leases.lease_seconds / WAKEUP_TIMEOUTS_PER_LEASE)

    def release_command(self, lease: HeldLease) -> Command:
        """Return the command that frees the lock of *lease* on any chain."""
        unlocked_record = legacy_lock_value(lease.token)
        return ("SET", self.key, unlocked_record) if self.has_legacy_record else ("DEL", self.key)

    def handoff_command(self, lease: HeldLease) -> Command:
        """Return the command that gives the lock of *lease* to the next heir, or else frees it."""
        arguments = (
            self.key,
            wait_queue_key(self.key),
            lease.queue_entry_key or queue_entry_key(self.key, ""),
            lease.value,
        )
        if self.has_legacy_record:
            return ("UNLOCK", *arguments, legacy_lock_value(lease.token))
        return ("RELEASE", *arguments)

    async def hand_off(self, lease: HeldLease, call: RecipeCall) -> bool:
        """Release *lease*, to the next waiter if possible; return whether that was done."""
        reply = await none_if_refused(call.execute(*self.handoff_command(lease)))
        return reply is not None and reply.result is True


class HandoffWaiter(QueuedWaiter[HeldLease]):
    """A writer's way through the line of a lock."""

    def __init__(self, handoff: LockHandoff, attempt: Attempt[HeldLease], call: RecipeCall) -> None:
        """Stand outside the line."""
        super().__init__(handoff.leases, handoff.key, attempt, call)
        self._handoff = handoff
        self._pending_lease: HeldLease | None = None
        """The hold that is due to this writer as the heir of the lock."""

    @override
    async def _try_fast_path(self) -> HeldLease | Blocked | None:
        # ACQUIRE takes only a lock that has no key and no counter, so its link is a sound token.
        return None if self._call.deadline.has_passed else await self._enqueue_for_handoff()

    @override
    async def _enqueue(self) -> HeldLease | Blocked | None:
        return await self._enqueue_for_handoff() or await super()._enqueue()

    async def _enqueue_for_handoff(self) -> HeldLease | Blocked | None:
        """Return the lock if it comes soon, else Blocked; None if the chain refuses heirs."""
        leases, key, handoff = self._leases, self._key, self._handoff
        name, requested_at = (
            f"{leases.runner.id}{HANDOFF_SEPARATOR}{leases.runner.new_id()}",
            leases.runner.now(),
        )
        lease = self._pending_lease = leases.new_lease(
            key, auto_renews=False, on_lost=handoff.on_lost
        )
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
        acquire_command = ("LOCK" if handoff.has_legacy_record else "ACQUIRE", *arguments)
        try:
            reply = await none_if_refused(self._call.execute(*acquire_command))
        except BaseException:
            leases.release_in_background(lease, queue_entry)  # The command may have been applied.
            raise
        if reply is None:
            return None
        handoff.record_write_latency(leases.runner.now() - requested_at)
        if reply.result is True:
            return await self._accept_handoff(lease, reply.link)
        self._queue_entry = queue_entry
        if reply.result is not None and (link := await self._wait_for_wakeup(name, *reply)):
            return await self._accept_handoff(lease, link)
        _, queue_value = await self._call.execute("GET", self._queue_key)
        earlier_names, own_name, _ = (queue_value or "").partition(f"{name} ")
        self._queue_value, self._predecessors = (
            (earlier_names + own_name, earlier_names.split()) if own_name else ("", [])
        )
        queue_entry.auto_renews = True
        leases.add(queue_entry)
        return Blocked()

    async def _wait_for_wakeup(self, name: str, link: int, predecessor_count: int) -> int | None:
        """Return the link, from *link* on, in which the bell rings for *name* in time."""
        runner, key = self._leases.runner, wakeup_key(self._key, name)
        wakeup = runner.shared_object(key, lambda: WakeupKey(key))
        was_idle, wakeup.last_enqueue_link = not wakeup.last_enqueue_link, link
        if was_idle:
            with suppress(RuntimeError):  # The program or its event loop is ending.
                runner.new_job(wakeup.keep_watch_open).start()
        deadline = self._call.deadline.capped_at(
            self._handoff.wakeup_timeout_seconds(predecessor_count)
        )
        self._call.watch(link, key=key)
        while (change := await self._call.next_change(deadline)) and not change.missed:
            if change.value == name:
                return change.link
        return None

    async def _accept_handoff(self, lease: HeldLease, link: int) -> HeldLease | Blocked:
        """Return *lease*, which was granted in *link*, or a new one if its lease is not fresh."""
        if self._leases.needs_renewal(lease):
            return await self._reacquire(lease)
        self._queue_entry, lease.token = None, link
        lease.release_commands = (
            self._handoff.release_command(lease),
            ("DEL", lease.queue_entry_key),
        )
        self._leases.add(lease)
        return lease

    async def _reacquire(self, handed_lease: HeldLease) -> HeldLease | Blocked:
        lease = self._leases.new_lease(self._key, auto_renews=False, on_lost=handed_lease.on_lost)
        reply = await self._leases.acquire(
            lease, {self._key: handed_lease.value}, queue_entry=self._queue_entry, call=self._call
        )
        if reply is None:
            return Blocked()
        self._queue_entry = None
        lease.release_commands = (self._handoff.release_command(lease),)
        return lease

    @override
    async def _attempt_at_front(self, queue_entry: HeldLease) -> HeldLease | Blocked:
        result, pending_lease = await super()._attempt_at_front(queue_entry), self._pending_lease
        if (
            isinstance(result, Blocked)
            and pending_lease
            and result.observed_values.get(self._key) == pending_lease.value
        ):
            return await self._reacquire(pending_lease)
        return result
