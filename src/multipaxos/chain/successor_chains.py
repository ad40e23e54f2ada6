"""
The id and the first link number of a successor: a chain that replaces another.

Clients use link numbers as fencing tokens and as the positions of watches, so a successor must
begin above every link of every earlier chain. The server that creates it cannot know these links:
they were lost with the servers, or came after the backup, perhaps in unknown chains. Only time
orders them all. So a successor begins at the wall-clock time in microseconds. No chain decides a
link per microsecond, so every link number stays below the time at which it was decided.

A chain and its successors share an id prefix, their *origin*. Link numbers thus order the chains of
one origin, and a server or client that knows of two abandons the earlier chain.

A *copy* is an independent clone of a cluster. It begins with a backup too, but replaces no chain.
It gets a new origin, which its link 0 gives in place of a predecessor. No chain has that id, so a
copy never supersedes another chain (the simulator's invariant HarmlessCopy).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:  # Clients import this module, and need neither links nor messages.
    from multipaxos.chain.links import Founding
    from multipaxos.chain.messages import IAmAt

LINKS_SKIPPED = 10**9
"""How many links a successor skips if the clock is evidently wrong."""
ORIGIN_LENGTH = 15
"""An origin of this length, a dot and a random id make a chain id of the maximum length."""
COPY_PREFIX = "copy-"
"""The prefix of a copy's origin. No random id has it, because random ids are hexadecimal."""


def first_link_after(current_link: int, wall_microseconds: int) -> int:
    """Return the first link number for the successor of a chain that is at *current_link*."""
    return wall_microseconds if wall_microseconds > current_link else current_link + LINKS_SKIPPED


def successor_name(chain_id: str, random_id: str) -> str:
    """Return the id of a successor of *chain_id*: their common origin, and *random_id*."""
    return f"{origin_of(chain_id)}.{random_id}"


def origin_of(chain_id: str) -> str:
    """Return what the names of a chain, its predecessors and its successors have in common."""
    return chain_id.partition(".")[0][:ORIGIN_LENGTH]


def origin_of_copy(random_id: str) -> str:
    """Return the origin of a new copy, derived from *random_id*."""
    return origin_of(COPY_PREFIX + random_id)


def is_copy(chain_id: str) -> bool:
    """Return whether the chain *chain_id* is a copy, or a successor of one."""
    return chain_id.startswith(COPY_PREFIX)


def predecessor_of(founding: Founding | None) -> str:
    """Return the chain that the chain of *founding* has replaced; empty if there is none."""
    if founding is None or (is_copy(founding.succeeds) and "." not in founding.succeeds):
        return ""
    return founding.succeeds


class SuccessorChain(NamedTuple):
    """A chain that began with a recovery or a restore."""

    chain_id: str
    succeeds: str
    """The chain whose state it took over."""
    link: int
    """A link that it has reached."""

    def supersedes(self, chain_id: str, link: int, *, succeeds: str = "") -> bool:
        """
        Return whether this chain came after *chain_id*, which is at *link* and *succeeds* another.

        A chain that names its predecessor came after it, even if a wrong clock gave it low links.
        Of two chains at the same link, the one with the greater name counts as the later one.
        """
        if chain_id in ("", self.chain_id) or succeeds == self.chain_id:
            return False
        is_related = origin_of(chain_id) in (origin_of(self.chain_id), origin_of(self.succeeds))
        is_ahead = (self.link, self.chain_id) > (link, chain_id)
        return chain_id == self.succeeds or (is_related and is_ahead)


def as_successor(founding: Founding | None, link: int) -> SuccessorChain | None:
    """Describe the chain of *founding*, which is at *link*; None unless it succeeds another."""
    if founding is None or not predecessor_of(founding):
        return None
    return SuccessorChain(founding.chain_id, founding.succeeds, link)


def is_superseded(chain_id: str, instance: int, *, by: IAmAt) -> bool:
    """Return whether the peer status *by* shows a successor of *chain_id* at link *instance*."""
    successor = as_successor(by.founding, by.may_have_voted_on)
    return successor is not None and successor.supersedes(chain_id, instance)
