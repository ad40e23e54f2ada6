"""
Talks to the servers: connections, sessions with retries, and watches. It does not need Twisted.

Programs use it through :mod:`multipaxos.stores`.

The servers share a log, the *chain*, whose numbered entries are called *links*. Every request has
one of three outcomes: :class:`Chosen` (it is in the log, and has a result), :class:`Refused` (it is
not in the log and never will be) or :class:`Unknown` (it may be in the log, now or later). The
third outcome cannot be avoided on a network: a missing answer does not mean that nothing happened.

Reading order:

1. ``calls`` converts the arguments of a call into a command, and ``wire`` encodes that.
2. The core, which makes the decisions but does no I/O: ``sessions.session``,
   ``sessions.request_state``, ``servers``, ``watching`` and ``sessions.reconfiguration``.
3. The I/O layer, ``transport``: an interface, with a blocking and an asyncio implementation.
4. Support for many concurrent callers: ``sessions.pool`` and ``multiplexing``.
5. ``blocking_watch`` and ``async_watch``: the iterators over changes.

The module ``client`` has a simpler client without retries, which the command line uses.
"""

from typing import TYPE_CHECKING, Any

from multipaxos.chain.outcomes import Chosen, Outcome, Refused, RequestID, Unknown
from multipaxos.client.blocking_watch import Watch
from multipaxos.client.calls import Snapshot, StaleValue, Version
from multipaxos.client.client import Client, HistoryLink
from multipaxos.client.errors import (
    AuthenticationError,
    BadArgumentError,
    ClientError,
    ClosedError,
    CommandError,
    MissedChangesError,
    NoReplyError,
    NotReachableError,
    OtherServerError,
    OutcomeError,
    ProtocolError,
    RefusedError,
    TransactionError,
    UnknownOutcomeError,
)
from multipaxos.client.member_list import Member
from multipaxos.client.servers import Endpoint, Identity
from multipaxos.client.watching import Change
from multipaxos.client.wire import Request

if TYPE_CHECKING:
    from multipaxos.client.async_watch import AsyncWatch

__all__ = [
    "AsyncWatch",
    "AuthenticationError",
    "BadArgumentError",
    "Change",
    "Chosen",
    "Client",
    "ClientError",
    "ClosedError",
    "CommandError",
    "Endpoint",
    "HistoryLink",
    "Identity",
    "Member",
    "MissedChangesError",
    "NoReplyError",
    "NotReachableError",
    "OtherServerError",
    "Outcome",
    "OutcomeError",
    "ProtocolError",
    "Refused",
    "RefusedError",
    "Request",
    "RequestID",
    "Snapshot",
    "StaleValue",
    "TransactionError",
    "Unknown",
    "UnknownOutcomeError",
    "Version",
    "Watch",
]


def __getattr__(name: str) -> Any:
    """Load ``AsyncWatch`` on first use, so that programs without asyncio start quickly."""
    if name != "AsyncWatch":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from multipaxos.client import async_watch  # noqa: PLC0415

    return async_watch.AsyncWatch
