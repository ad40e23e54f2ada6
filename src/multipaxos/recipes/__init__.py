"""Coordination recipes built on a replicated value, ready to use and meant to be read."""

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
from multipaxos.recipes.lock import AsyncLock, Lock, LockLostError
from multipaxos.recipes.queue import AsyncQueue, Item, Queue
from multipaxos.recipes.session import AsyncSession, Session

__all__ = [
    "AsyncBarrier",
    "AsyncConfiguration",
    "AsyncCounter",
    "AsyncElection",
    "AsyncLock",
    "AsyncParty",
    "AsyncQueue",
    "AsyncSemaphore",
    "AsyncSession",
    "Barrier",
    "Configuration",
    "Counter",
    "Election",
    "Item",
    "Lock",
    "LockLostError",
    "Party",
    "Queue",
    "Semaphore",
    "Session",
]
