"""Violations, with the servers and numbers that a picture can highlight."""

import re
from collections.abc import Collection
from dataclasses import dataclass
from typing import Any

from multipaxos.instruments.words.values import text
from multipaxos.trace import TraceEvent

TEXT_LENGTH_MAX = 2000
_WORD = re.compile(r"[^\s,;:()\"]*[^\s,;:()\".]")
"""A name or a number, without a trailing full stop."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Broken:
    """A violation at *place*: its *name*, *link* and text, and what the text mentions."""

    place: int
    name: str
    link: int | None
    text: str
    servers: tuple[str, ...]
    proposals: tuple[str, ...]

    def plain(self) -> dict[str, object]:
        """Return it as JSON data."""
        return {
            "event": self.place,
            "name": self.name,
            "link": self.link,
            "text": self.text,
            "servers": list(self.servers),
            "proposals": list(self.proposals),
        }


def broken_at(
    place: int, event: TraceEvent, *, servers: Collection[str], proposals: Collection[str]
) -> Broken:
    """Parse the ``violated`` *event* at *place*."""
    fields: Any = event.fields
    explanation = str(fields["explanation"])[:TEXT_LENGTH_MAX]
    said = fields.get("text") or explanation
    words = set(_WORD.findall(explanation))
    return Broken(
        place=place,
        name=text(fields["name"], 60),
        link=fields["link"],
        text=text(said, TEXT_LENGTH_MAX),
        servers=tuple(uid for uid in servers if uid in words),
        proposals=tuple(sorted(words.intersection(proposals))),
    )
