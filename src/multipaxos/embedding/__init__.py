"""
A Paxos server inside your own process; see :class:`ReplicatedValue` and its blocking variant.

Read it in this order: replicated_value, event_loop, local_watch, blocking.
"""

from multipaxos.embedding.blocking import BlockingReplicatedValue
from multipaxos.embedding.event_loop import NotRunningError
from multipaxos.embedding.replicated_value import ReplicatedValue

__all__ = ["BlockingReplicatedValue", "NotRunningError", "ReplicatedValue"]
