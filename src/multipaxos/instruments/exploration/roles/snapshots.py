"""Hashable snapshots of the roles: a state is identified by its object's whole content."""

from collections.abc import Hashable
from dataclasses import fields, is_dataclass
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


def canonical(content: object) -> str:
    """Return *content* as text that is the same in every process, with sets sorted."""
    match content:
        case frozenset():
            return f"{{{','.join(sorted(map(canonical, content)))}}}"
        case tuple():
            return f"({','.join(map(canonical, content))})"
    if is_dataclass(content) and not isinstance(content, type):
        parts = (canonical(getattr(content, field.name)) for field in fields(content))
        return f"{type(content).__name__}({','.join(parts)})"
    return repr(content)
