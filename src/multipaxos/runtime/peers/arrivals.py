"""
Definitions for receiving messages from other servers.

They are the reasons for dropping a message, and the interface through which the UDP and TCP code
hands over the messages that arrive.
"""

from collections.abc import Iterable
from enum import StrEnum
from typing import Protocol, TypeAlias

from multipaxos.runtime.peers.address_book import AddressBook
from multipaxos.runtime.peers.blocked_streams import BlockedStreams
from multipaxos.runtime.peers.long_messages import LongMessages
from multipaxos.runtime.peers.resolver import SocketAddress

Arrived: TypeAlias = tuple[bytes, SocketAddress]
"""A message, and where it came from. For IPv6, more fields may follow the host and the port."""


class Refusal(StrEnum):
    """Why a message, or a connection for messages, was dropped."""

    UNSEALED = "unsealed"
    UNKNOWN_KEY = "unknown key"
    BROKEN_SEAL = "broken seal"
    MALFORMED = "malformed"
    NO_STRATEGY = "no strategy"
    OTHER_CLUSTER = "other cluster"
    OTHER_RECEIVER = "other receiver"
    UNKNOWN_SENDER = "unknown sender"
    WRONG_ADDRESS = "wrong address"
    WRONG_SPEAKER = "wrong speaker"
    LATE_ANSWER = "late answer"
    CROWDED = "too many connections"
    UNSENDABLE = "unsendable"
    UNREACHABLE = "unreachable"
    DISPLACED = "displaced"


class RefusedError(Exception):
    """A message must be dropped; *refusal* classifies the reason."""

    def __init__(self, refusal: Refusal, reason: str) -> None:
        super().__init__(reason)
        self.refusal = refusal


class Arrivals(Protocol):
    """The interface of the object that handles incoming messages, as the TCP code sees it."""

    address_book: AddressBook
    blocked_streams: BlockedStreams
    long_messages: LongMessages

    def receive(self, arrived: Iterable[Arrived], *, by_stream: bool = False) -> None:
        """Deliver or refuse each message in *arrived*."""

    def refuse(self, refusal: Refusal, reason: str, where: SocketAddress | str) -> None:
        """Count and report a dropped message. *where* is its source or its destination."""
