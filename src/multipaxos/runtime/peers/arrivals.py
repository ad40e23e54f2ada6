"""The reasons for dropping a peer message, and the transports' interface to the messenger."""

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
    """What the TCP connections between servers need of their messenger."""

    address_book: AddressBook
    blocked_streams: BlockedStreams
    long_messages: LongMessages

    def receive(self, arrived: Iterable[Arrived], *, by_stream: bool = False) -> None:
        """Deliver or refuse the messages that *arrived*."""

    def refuse(self, refusal: Refusal, reason: str, where: SocketAddress | str) -> None:
        """Count and report a dropped message from or to *where*."""
