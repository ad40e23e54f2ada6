"""
A server embedded in your program; see :class:`ReplicatedValue` and its blocking form.

Read it in this order: replicated_value, surroundings, local_watch, own, blocking.
"""

from multipaxos.system.platforms import why_no_servers

if _why := why_no_servers():
    raise ImportError(f"ReplicatedValue does not work on this system: {_why}")

from multipaxos.embedding.blocking import BlockingReplicatedValue
from multipaxos.embedding.replicated_value import ReplicatedValue
from multipaxos.embedding.surroundings import NotRunningError

__all__ = ["BlockingReplicatedValue", "NotRunningError", "ReplicatedValue"]
