"""
Coordination recipes on a store: locks, elections, queues, shared settings and more.

Reading order: ``execution.calls`` (all that a recipe waits for), ``leasing.leases`` (keys that expire with their
holder), ``leasing.wait_queue`` (waiting in order of arrival), ``base.ownership`` (callers and tokens), then ``lock``
and the other recipes. ``locking.lock_handoff`` only makes a busy lock faster, ``leasing.session_leases`` a large session
cheaper, and ``execution.limiter`` many callers. ``execution.thread_runner`` and ``execution.async_runner`` have what differs
between threads and asyncio.

As in the client, a recipe's asyncio class has its methods, and the blocking class shares their
code. So these methods call no public method.
"""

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
from multipaxos.recipes.lock import (
    AsyncLock,
    AsyncReadLock,
    AsyncWriteLock,
    Lock,
    LockLostError,
    ReadLock,
    WriteLock,
)
from multipaxos.recipes.queue import AsyncQueue, Item, Queue
from multipaxos.recipes.schedule import AsyncSchedule, Schedule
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
    "Item",
    "Lock",
    "LockLostError",
    "Party",
    "Queue",
    "ReadLock",
    "Schedule",
    "Semaphore",
    "Session",
    "WriteLock",
]
