"""
The name and the first link of a chain that succeeds another, after a recovery or a restore.

Clients use link numbers as fencing tokens and as the positions of watches, so a successor must
begin above every link of every earlier chain. Its founder cannot know these links: they were lost
with the servers, or came after the backup, perhaps in chains that it has never heard of. Only time
orders them all. So a successor begins at the wall-clock time in microseconds. No chain decides a
link per microsecond, so every link number stays below the time at which it was decided.

The links thus also order the chains of one origin. Whoever knows of two gives up the earlier one.
"""

from typing import NamedTuple

from multipaxos.chain.links import Founding
from multipaxos.chain.messages import IAmAt

LINKS_SKIPPED = 10**9
"""How many links a successor skips if the clock is evidently wrong."""
ORIGIN_LENGTH = 15
"""With a dot and a drawn name, an origin of this length fills a chain's name."""


def first_link_after(known: int, wall_microseconds: int) -> int:
    """Return the first link of a successor whose founder has *known* as its link in progress."""
    return wall_microseconds if wall_microseconds > known else known + LINKS_SKIPPED


def successor_name(chain_id: str, drawn: str) -> str:
    """Return the name of a successor of *chain_id*: their common origin, and the *drawn* name."""
    return f"{origin_of(chain_id)}.{drawn}"


def origin_of(chain_id: str) -> str:
    """Return what the names of a chain, its predecessors and its successors have in common."""
    return chain_id.partition(".")[0][:ORIGIN_LENGTH]


class Successor(NamedTuple):
    """A chain that began with a recovery or a restore."""

    chain_id: str
    succeeds: str
    """The chain whose state it took over."""
    link: int
    """A link that it has reached."""

    def supersedes(self, chain_id: str, link: int, *, succeeds: str = "") -> bool:
        """
        Tell whether this chain came after *chain_id*, which is at *link* and *succeeds* another.

        A chain that names its predecessor came after it, even if a wrong clock gave it low links.
        """
        if chain_id in ("", self.chain_id) or succeeds == self.chain_id:
            return False
        is_related = origin_of(chain_id) in (origin_of(self.chain_id), origin_of(self.succeeds))
        return chain_id == self.succeeds or (is_related and self.link > link)


def successor_of(founding: Founding | None, link: int) -> Successor | None:
    """Describe the chain of *founding*, which is at *link*; None unless it succeeds another."""
    if founding is None or not founding.succeeds:
        return None
    return Successor(founding.chain_id, founding.succeeds, link)


def is_superseded(chain_id: str, instance: int, *, by: IAmAt) -> bool:
    """Tell whether the chain of the server *by* came after *chain_id*, which is at *instance*."""
    successor = successor_of(by.founding, by.may_have_voted_on)
    return successor is not None and successor.supersedes(chain_id, instance)
