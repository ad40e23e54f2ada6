"""Hashable snapshots of the roles: a state is identified by its object's whole content."""

from collections.abc import Hashable
from typing import Any

from composable_paxos import ProposalID

PLAIN = frozenset({str, bytes, int, float, bool, type(None), frozenset, ProposalID})
"""The types of most attributes: immutable and hashable, so they need no closer look."""


def frozen(original: object) -> tuple[tuple[str, Hashable], ...]:
    """
    Return a hashable snapshot of *original*. Objects with equal snapshots behave alike.

    It ignores the order of sets and dictionaries, on which no role depends.
    """
    attributes = sorted(vars(original).items())
    return tuple([(name, v if type(v) in PLAIN else _frozen(v)) for name, v in attributes])


def _frozen(value: Any) -> Hashable:
    match value:
        case set():
            return ("set", frozenset(value))
        case list():
            return ("list", *(_frozen(part) for part in value))
        case dict():
            return ("dict", frozenset((key, _frozen(part)) for key, part in value.items()))
        case _:
            # Raises TypeError for an unknown mutable type.
            hash(value)
            content: Hashable = value
            return content
