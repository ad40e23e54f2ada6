"""The bounds of the roles model."""

from collections.abc import Callable
from dataclasses import dataclass, field, fields
from typing import Any

SERVERS = "ABCDEFG"
VALUES = "xyzuvw"

ROUNDS_QUICK = 2
SERVERS_QUICK = 3


class BoundsError(ValueError):
    """The bounds of an exploration are invalid."""


def bound(default: int | None, *, least: int = 0, most: int | Callable[[Any], int]) -> Any:
    """Declare a field that goes from *least* to *most*, which may depend on earlier fields."""
    return field(default=default, metadata={"range": (least, most)})


def check_ranges(bounds: Any) -> None:
    """Raise BoundsError if a field of *bounds* is outside its range."""
    for each in fields(bounds):
        if each.metadata and (number := getattr(bounds, each.name)) is not None:
            least, most = each.metadata["range"]
            most = most(bounds) if callable(most) else most
            if not least <= number <= most:
                raise BoundsError(f"{each.name} must be from {least} to {most} here, not {number}")


@dataclass(frozen=True, slots=True, kw_only=True)
class RoleBounds:
    """
    Upper limits for a run. Every run within them is explored.

    The first *proposers* of the *servers* propose one of *values* values. Each begins at most
    *rounds* rounds, counted across restarts. *crashes* is the total, and each includes a restart.
    """

    servers: int = bound(3, least=1, most=len(SERVERS))
    proposers: int = bound(2, least=1, most=lambda bounds: bounds.servers)
    values: int = bound(2, least=1, most=len(VALUES))
    rounds: int = bound(1, least=1, most=9)
    crashes: int = bound(1, most=15)

    def __post_init__(self) -> None:
        """Raise BoundsError if the bounds cannot be explored."""
        check_ranges(self)

    @property
    def warning(self) -> str:
        """A warning if the search will be slow, or else the empty string."""
        if self.proposers * self.rounds > ROUNDS_QUICK or self.servers > SERVERS_QUICK:
            return (
                "These bounds have many millions of states, at about 100 bytes each. End the "
                "search with Ctrl+C or limit it with --states-max; both report what was covered."
            )
        return ""
