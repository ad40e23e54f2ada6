"""
Coordination recipes like those of ZooKeeper's client kazoo: locks, elections, queues and more.

Each takes a store. As in kazoo, a ``Party`` tracks the members of a group.

Reading order:

1. ``execution.calls``: how a recipe sends requests and waits.
2. ``leasing.leases``: keys that expire unless their holder renews them.
3. ``leasing.wait_queue``: waiting in order of arrival.
4. ``base.ownership``: which thread or task owns a lease, and fencing tokens.
5. ``locking``, and then the other recipes. ``base.worker`` runs the jobs of ``election``,
   ``queueing`` and ``scheduling``, and ``hosting`` fits them into the life of their process.

Three modules are only optimizations: ``locking.lock_handoff`` for contended locks,
``leasing.session_leases`` for sessions with many keys, and ``execution.limiter`` for many
concurrent callers. ``execution.thread_runner`` and ``execution.async_runner`` contain what differs
between threads and asyncio.

As with stores, a recipe's asyncio class defines the methods, and the blocking class wraps them.
These methods therefore never call a public method, which would not be a coroutine in both classes.
"""

from multipaxos.recipes.base.ownership import LockLostError
from multipaxos.recipes.configuration import AsyncConfiguration, Configuration
from multipaxos.recipes.counter import AsyncCounter, Counter
from multipaxos.recipes.election import AsyncElection, Election
from multipaxos.recipes.groups import (
    AsyncBarrier,
    AsyncParty,
    AsyncSemaphore,
    Barrier,
    Party,
    Semaphore,
)
from multipaxos.recipes.locking.lock import (
    AsyncLock,
    AsyncReadLock,
    AsyncWriteLock,
    Lock,
    ReadLock,
    WriteLock,
)
from multipaxos.recipes.queueing.item import Item
from multipaxos.recipes.queueing.outcomes import GiveUp, Retry
from multipaxos.recipes.queueing.queue import AsyncQueue, Queue
from multipaxos.recipes.scheduling.schedule import AsyncSchedule, Schedule
from multipaxos.recipes.session import AsyncSession, Session

__all__ = [
    "AsyncBarrier",
    "AsyncConfiguration",
    "AsyncCounter",
    "AsyncElection",
    "AsyncLock",
    "AsyncParty",
    "AsyncQueue",
    "AsyncReadLock",
    "AsyncSchedule",
    "AsyncSemaphore",
    "AsyncSession",
    "AsyncWriteLock",
    "Barrier",
    "Configuration",
    "Counter",
    "Election",
    "GiveUp",
    "Item",
    "Lock",
    "LockLostError",
    "Party",
    "Queue",
    "ReadLock",
    "Retry",
    "Schedule",
    "Semaphore",
    "Session",
    "WriteLock",
]
