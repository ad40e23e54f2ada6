"""Messages between servers that the protocol never sees."""

from dataclasses import dataclass
from typing import TypeAlias

from multipaxos.chain.fields import Natural

NOTICES_RELEASE = 7

Counts: TypeAlias = tuple[tuple[str, Natural], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Subscribers:
    """Any server to all others: how many subscribers each name had here at the time *sent_at*."""

    sent_at: float
    channels: Counts = ()
    patterns: Counts = ()
    shard_channels: Counts = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class LongMessageComing:
    """Any server to another: it is encoding a long message for it, and may be silent until then."""
