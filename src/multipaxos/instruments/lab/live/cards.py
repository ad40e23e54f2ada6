"""What the card of each server shows: a summary of the server's last status."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Card:
    """The state of one server. The card is blank until the server has learned a link."""

    link: int | None = None
    """The newest link that the server has learned."""
    value: str = ""
    """The server's value, or the number of its keys."""
    is_master: bool = False
