"""
The Python client library. It uses plain sockets and does not need Twisted.

>>> with connect("127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003") as value:
...     value.set("greeting", "hello")
...     value.get("greeting")
True
'hello'

The servers share a log, the *chain*, whose numbered entries are called *links*. Every request has
one of three outcomes: :class:`Chosen` (it is in the log, and has a result), :class:`Refused` (it is
not in the log and never will be) or :class:`Unknown` (it may be in the log, now or later). The
third outcome cannot be avoided on a network: a missing answer does not mean that nothing happened.

Reading order:

1. The API: ``value`` has the blocking client, ``Store``, and ``async_value`` the asyncio client.
   Their methods are in ``methods`` and ``base_value``, and ``calls`` converts their arguments.
2. The core, which makes the decisions but does no I/O: ``sessions.session``,
   ``sessions.request_state``, ``servers``, ``watching`` and ``sessions.reconfiguration``.
3. The I/O layer, ``transport``: an interface, with a blocking and an asyncio implementation.
4. Support for many concurrent callers: ``sessions.pool`` and ``multiplexing``.
5. Typed dicts, and functions that run as transactions: ``mapping``, ``codecs`` and ``atomic``.

The module ``client`` has a simpler client without retries, which the command line uses.

The asyncio client is imported on first use, so that programs that do not need it start quickly.
"""

from typing import TYPE_CHECKING, Any

from multipaxos.chain.outcomes import Chosen, Outcome, Refused, RequestID, Unknown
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
from multipaxos.client.mapping import ReplicatedDict
from multipaxos.client.member_list import Member
from multipaxos.client.servers import Endpoint, Identity
from multipaxos.client.value import Store, Value, Watch, connect
from multipaxos.client.watching import Change
from multipaxos.client.wire import Request

if TYPE_CHECKING:
    from multipaxos.client.async_value import AsyncStore, AsyncValue, AsyncWatch, connect_async

__all__ = [
    "AsyncStore",
    "AsyncValue",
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
    "ReplicatedDict",
    "Request",
    "RequestID",
    "Snapshot",
    "StaleValue",
    "Store",
    "TransactionError",
    "Unknown",
    "UnknownOutcomeError",
    "Value",
    "Version",
    "Watch",
    "connect",
    "connect_async",
]


def __getattr__(name: str) -> Any:
    """Load the asyncio names on first use."""
    if name not in {"AsyncStore", "AsyncValue", "AsyncWatch", "connect_async"}:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from multipaxos.client import async_value  # noqa: PLC0415 - it imports asyncio

    return getattr(async_value, name)
