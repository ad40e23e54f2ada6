"""The bounds of the roles model."""

from dataclasses import asdict, dataclass

SERVERS = "ABCDEFG"
VALUES = "xyzuvw"
ROUNDS_MAX = 9
CRASHES_MAX = 15

ROUNDS_QUICK = 2
SERVERS_QUICK = 3


class BoundsError(ValueError):
    """The bounds of an exploration are invalid."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RoleBounds:
    """
    Upper limits for a run. Every run within them is explored.

    The first *proposers* of the *servers* propose one of *values* values. Each begins at most
    *rounds* rounds, counted across restarts. *crashes* is the total, and each includes a restart.
    """

    servers: int = 3
    proposers: int = 2
    values: int = 2
    rounds: int = 1
    crashes: int = 1

    def __post_init__(self) -> None:
        """Raise BoundsError if the bounds cannot be explored."""
        limits = {
            "servers": (1, len(SERVERS)),
            "proposers": (1, self.servers),
            "values": (1, len(VALUES)),
            "rounds": (1, ROUNDS_MAX),
            "crashes": (0, CRASHES_MAX),
        }
        for name, number in asdict(self).items():
            lowest, highest = limits[name]
            if not lowest <= number <= highest:
                raise BoundsError(f"{name} must be from {lowest} to {highest} here, not {number}")

    @property
    def warning(self) -> str:
        """A warning if the search will be slow, or else the empty string."""
        if self.proposers * self.rounds > ROUNDS_QUICK or self.servers > SERVERS_QUICK:
            return (
                "These bounds have many millions of states, at about 100 bytes each. End the "
                "search with Ctrl+C or limit it with --states-max; both report what was covered."
            )
        return ""
