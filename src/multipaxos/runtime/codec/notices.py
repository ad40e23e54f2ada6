"""Messages between servers that the runtime handles itself, without the Paxos protocol."""

from dataclasses import dataclass
from typing import TypeAlias

from multipaxos.chain.message_fields import Natural

NOTICES_RELEASE = 7
KNOWN_COMMANDS_RELEASE = 10

SubscriberCounts: TypeAlias = tuple[tuple[str, Natural], ...]
CommandSignature: TypeAlias = tuple[int, str, int, int | None]
"""A version of a machine, the name of a command, and its least and most arguments."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Subscribers:
    """Tells all other servers how many subscribers each channel had at the time *sent_at*."""

    sent_at: float
    channels: SubscriberCounts = ()
    patterns: SubscriberCounts = ()
    shard_channels: SubscriberCounts = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class LongMessageComing:
    """Tells a server that the sender is encoding a long message, and may be silent meanwhile."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KnownCommands:
    """Tells a server which commands the sender's state machine has, if that is a user's own."""

    forms: tuple[CommandSignature, ...]
