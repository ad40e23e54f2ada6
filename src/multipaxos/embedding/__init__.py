"""
A server embedded in your program; see :class:`ReplicatedValue` and its blocking form.

Read it in this order: replicated_value, event_loop, local_watch, blocking.
"""

from multipaxos.system.platforms import why_no_servers

if _why := why_no_servers():
    raise ImportError(f"ReplicatedValue does not work on this system: {_why}")

from multipaxos.embedding.blocking import BlockingReplicatedValue
from multipaxos.embedding.event_loop import NotRunningError
from multipaxos.embedding.replicated_value import ReplicatedValue

__all__ = ["BlockingReplicatedValue", "NotRunningError", "ReplicatedValue"]
