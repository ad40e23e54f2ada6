"""The message that servers exchange for their clients' sake. The protocol never sees it."""

from dataclasses import dataclass
from typing import TypeAlias

from multipaxos.chain.fields import Natural

SUBSCRIBERS_RELEASE = 7

Counts: TypeAlias = tuple[tuple[str, Natural], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Subscribers:
    """Any server to all others: how many subscribers each name had here at the time *sent_at*."""

    sent_at: float
    channels: Counts = ()
    patterns: Counts = ()
    shard_channels: Counts = ()
