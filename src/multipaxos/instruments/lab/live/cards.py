"""What the card of each server shows: a summary of the server's last status."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Self

from multipaxos.trace.descriptions.values import brief_state


@dataclass(frozen=True, slots=True, kw_only=True)
class Card:
    """The state of one server. The card is blank until the server has learned a link."""

    link: int | None = None
    """The link that the server is working on."""
    value: str = ""
    """The server's value, or the number of its keys."""
    is_master: bool = False

    @classmethod
    def from_status(cls, status: Mapping[str, Any]) -> Self:
        """Return the card of a server whose reply to ``MULTIPAXOS STATUS`` is *status*."""
        newest_link = status["link"]
        if newest_link < 0:
            return cls()
        value = status["value"]
        lease = status["lease"]
        return cls(
            link=newest_link + 1,
            value=value if value and status["has_keys"] else brief_state(value),
            is_master=lease is not None and lease["kind"] == "held",
        )
