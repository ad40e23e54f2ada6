"""
A Paxos server inside your own process; see :class:`ReplicatedValue` and its blocking variant.

Read it in this order: replicated_value, event_loop, local_watch, blocking.

Unlike ``multipaxos server``, it changes no process-wide settings. It has no I/O worker and no
thread for slow saves, because they would not survive a fork of the application.
"""

from multipaxos.embedding.blocking import BlockingReplicatedValue
from multipaxos.embedding.event_loop import NotRunningError
from multipaxos.embedding.replicated_value import ReplicatedValue

__all__ = ["BlockingReplicatedValue", "NotRunningError", "ReplicatedValue"]
