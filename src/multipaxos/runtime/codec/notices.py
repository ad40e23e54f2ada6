"""Messages between servers that the runtime handles itself, without the Paxos protocol."""

from dataclasses import dataclass
from typing import TypeAlias

from multipaxos.chain.message_fields import Natural

SubscriberCounts: TypeAlias = tuple[tuple[str, Natural], ...]
CommandSignature: TypeAlias = tuple[int, str, int, int | None]
"""A state machine's version, a command's name, and its minimum and maximum argument count."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Subscribers:
    """Reports to all peers how many subscribers each Pub/Sub channel had at the time *sent_at*."""

    sent_at: float
    channels: SubscriberCounts = ()
    patterns: SubscriberCounts = ()
    shard_channels: SubscriberCounts = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class LongMessageComing:
    """Warns a peer that the sender is encoding a large message, and may not respond meanwhile."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KnownCommands:
    """Reports to a peer which commands the sender's user-defined state machine supports."""

    forms: tuple[CommandSignature, ...]
    """The signature of each supported command."""
