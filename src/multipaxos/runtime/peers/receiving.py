"""
Definitions for receiving messages from other servers.

They are the reasons for dropping a message, and the interface through which the UDP and TCP code
hands over the messages that arrive.
"""

from collections.abc import Iterable
from enum import StrEnum
from typing import Protocol, TypeAlias

from multipaxos.runtime.peers.address_book import AddressBook
from multipaxos.runtime.peers.blocked_tcp import BlockedTcpDetector
from multipaxos.runtime.peers.large_messages import LargeMessages
from multipaxos.runtime.peers.resolver import SocketAddress

IncomingMessage: TypeAlias = tuple[bytes, SocketAddress]
"""A message, and where it came from. For IPv6, more fields may follow the host and the port."""


class DropReason(StrEnum):
    """
    Why a message or a connection was dropped.

    The values are labels in status reports. They must stay stable, even where the name is clearer.
    """

    UNENCRYPTED = "unsealed"
    UNKNOWN_KEY = "unknown key"
    DECRYPTION_FAILED = "broken seal"
    MALFORMED = "malformed"
    UNKNOWN_MESSAGE_TYPE = "no strategy"
    OTHER_CLUSTER = "other cluster"
    OTHER_RECEIVER = "other receiver"
    UNKNOWN_SENDER = "unknown sender"
    WRONG_ADDRESS = "wrong address"
    SENDER_MISMATCH = "wrong speaker"
    OLD_RELEASE = "old release"
    STALE_REPLY = "late answer"
    TOO_MANY_CONNECTIONS = "too many connections"
    UNSENDABLE = "unsendable"
    UNREACHABLE = "unreachable"
    QUEUE_FULL = "displaced"


class MessageDroppedError(Exception):
    """A message must be dropped; *drop_reason* classifies the reason."""

    def __init__(self, drop_reason: DropReason, reason: str) -> None:
        super().__init__(reason)
        self.drop_reason = drop_reason


class MessageReceiver(Protocol):
    """The interface of the object that handles incoming messages, as the TCP code sees it."""

    address_book: AddressBook
    blocked_tcp: BlockedTcpDetector
    """Finds the peers that are reachable by UDP, but not by TCP."""
    large_messages: LargeMessages
    """Encodes and decodes large messages, and estimates how long they keep the peers busy."""

    def receive(self, messages: Iterable[IncomingMessage], *, via_tcp: bool = False) -> None:
        """Deliver or refuse each message in *messages*."""

    def report_drop(
        self, drop_reason: DropReason, reason: str, address: SocketAddress | str
    ) -> None:
        """Count and report a dropped message. *address* is its source or its destination."""
