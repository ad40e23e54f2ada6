"""
Copies and hashable snapshots of the roles, so that explored states share nothing mutable.

A shared object would leak changes from one state into another, hiding some violations and inventing
others. So each event runs on a copy, and a state is identified by its object's whole content.
"""

import copy
from collections.abc import Hashable
from dataclasses import fields, is_dataclass
from functools import cache
from typing import Any, TypeVar

from composable_paxos import ProposalID

T = TypeVar("T")

ATOMS = (str, bytes, int, float, bool, type(None), frozenset)
"""Immutable types, which a copy may share."""

PLAIN = frozenset({*ATOMS, ProposalID})
"""The types of most attributes: immutable and hashable, so they need no closer look."""


def copy_of(original: T) -> T:
    """
    Return an object of the same class and content that shares nothing that can be changed.

    Strategies and roles keep their state in attributes; values and frozen dataclasses are shared.
    """
    new = object.__new__(type(original))
    for name, value in vars(original).items():
        setattr(new, name, value if type(value) in PLAIN else _copied(value))
    return new


def frozen(original: object) -> tuple[tuple[str, Hashable], ...]:
    """
    Return a hashable snapshot of *original*. Objects with equal snapshots behave alike.

    It ignores the order of sets and dictionaries, on which no role depends.
    """
    attributes = sorted(vars(original).items())
    return tuple([(name, v if type(v) in PLAIN else _frozen(v)) for name, v in attributes])


def _copied(value: Any) -> Any:
    if _is_shared(type(value)):  # type: ignore[arg-type]  # Any class can be hashed.
        return value
    match value:
        case set():
            return set(value)
        case tuple():
            parts = [_copied(part) for part in value]
            is_shared = all(new is old for new, old in zip(parts, value, strict=True))
            return value if is_shared else tuple(parts)
        case list():
            return [_copied(part) for part in value]
        case dict():
            return {key: _copied(part) for key, part in value.items()}
        case _:
            return copy.deepcopy(value)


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


@cache
def _is_shared(kind: type) -> bool:
    """Tell whether objects of this *kind* are immutable, so that a copy may share them."""
    parameters = getattr(kind, "__dataclass_params__", None)
    return issubclass(kind, ATOMS) or (parameters is not None and parameters.frozen)
