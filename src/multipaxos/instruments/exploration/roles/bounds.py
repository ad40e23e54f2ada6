"""The bounds for model checking single-decree Paxos: its proposers, acceptors and learners."""

from collections.abc import Callable
from dataclasses import dataclass, field, fields
from typing import Any

SERVER_NAMES = "ABCDEFG"
VALUES = "xyzuvw"

# Beyond these limits, the search is slow. The rounds are those of all proposers together.
QUICK_ROUNDS_MAX = 2
QUICK_SERVERS_MAX = 3


class BoundsError(ValueError):
    """The bounds of an exploration are invalid."""


def bounded_field(
    default: int | None, *, minimum: int = 0, maximum: int | Callable[[Any], int]
) -> Any:
    """Declare a field that goes from *minimum* to *maximum*, which may depend on earlier fields."""
    return field(default=default, metadata={"range": (minimum, maximum)})


def check_ranges(bounds: Any) -> None:
    """Raise BoundsError if a field of *bounds* is outside its range."""
    for bound in fields(bounds):
        if not bound.metadata:
            continue
        number = getattr(bounds, bound.name)
        if number is None:
            continue
        minimum, maximum = bound.metadata["range"]
        if callable(maximum):
            maximum = maximum(bounds)
        if not minimum <= number <= maximum:
            raise BoundsError(
                f"{bound.name} must be from {minimum} to {maximum} here, not {number}"
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class RoleBounds:
    """
    Upper limits for a run. Every run within them is explored.

    The first *proposers* of the *servers* propose one of *values* values. Each begins at most
    *rounds* rounds, counted across restarts. *crashes* is the total, and each includes a restart.
    """

    servers: int = bounded_field(3, minimum=1, maximum=len(SERVER_NAMES))
    proposers: int = bounded_field(2, minimum=1, maximum=lambda bounds: bounds.servers)
    values: int = bounded_field(2, minimum=1, maximum=len(VALUES))
    rounds: int = bounded_field(1, minimum=1, maximum=9)
    crashes: int = bounded_field(1, maximum=15)

    def __post_init__(self) -> None:
        """Raise BoundsError if the bounds cannot be explored."""
        check_ranges(self)

    @property
    def warning(self) -> str:
        """A warning if the search will be slow, or else the empty string."""
        if self.proposers * self.rounds > QUICK_ROUNDS_MAX or self.servers > QUICK_SERVERS_MAX:
            return (
                "These bounds have many millions of states, at about 100 bytes each. End the "
                "search with Ctrl+C or limit it with --states-max; both report what was covered."
            )
        return ""
