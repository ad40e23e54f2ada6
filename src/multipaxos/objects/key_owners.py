"""
Keeps the dicts and recipes of one process from using each other's keys.

Their stores are compared by *location*: a configured address with a database.

A dict owns all keys that begin with its prefix. That prefix ends in a *separator*, which is any
character but a letter or a digit. So only the beginnings of a name that end in a separator can be
the prefix of a dict, and each check is a few lookups, however many dicts there are.

The tables hold their entries weakly. A dict or recipe keeps its own entries alive, so they vanish
with the last object that has them.
"""

import gc
from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from itertools import product
from typing import TypeAlias
from weakref import WeakValueDictionary

from multipaxos.objects.store_protocol import StoreProtocol

CHECKED_CHARACTERS_MAX = 1000
"""Only this much of a name is checked, because the work grows with the square of its length."""


@dataclass(slots=True, weakref_slot=True)
class Owner:
    """An entry in a table. It stands for all living objects that have it, and names the newest."""

    description: str = ""


_Table: TypeAlias = WeakValueDictionary[tuple[Hashable, str], Owner]
"""The owners, by a location of their store and a prefix."""

_dicts: _Table = WeakValueDictionary()
"""Each dict, under its prefix."""
_enclosed_dicts: _Table = WeakValueDictionary()
"""Each dict, under all shorter prefixes that would contain its keys."""
_recipes: _Table = WeakValueDictionary()
"""Each recipe, under the prefixes whose keys it owns."""
_enclosed_recipes: _Table = WeakValueDictionary()
"""Each recipe, under all prefixes that would contain its keys."""


def register_dict(store: StoreProtocol, prefix: str) -> list[Owner]:
    """Return the entries that a dict with *prefix* must keep. Raises ValueError for an overlap."""
    if not prefix or prefix[-1].isalnum():
        raise ValueError(
            f"a dict with the prefix {prefix!r} would also show and clear all other keys that "
            f"begin like that: end the prefix with a separator, as in {(prefix or 'seats') + '/'!r}"
            ". To reach data that is already stored, keep the prefix and pass allow_overlap=True"
        )
    locations = _locations_of(store)
    description = f"the dict {prefix!r}"
    shorter_prefixes = _prefixes_of(prefix[:-1])
    _refuse_any(locations, description, _enclosed_dicts, [prefix])
    _refuse_any(locations, description, _enclosed_recipes, [prefix])
    _refuse_any(locations, description, _dicts, shorter_prefixes)
    _refuse_any(locations, description, _recipes, shorter_prefixes)
    return [
        *_enter(locations, description, _dicts, [prefix]),
        *_enter(locations, description, _enclosed_dicts, shorter_prefixes),
    ]


def register_recipe(store: StoreProtocol, kind: str, key: str, separators: str) -> list[Owner]:
    """
    Return the entries that a recipe must keep. Raises ValueError if it overlaps a dict.

    The recipe owns *key*, and all keys that continue it with one of *separators*.
    """
    locations = _locations_of(store)
    description = f"the {kind} {key!r}"
    own_prefixes = [key + separator for separator in separators]
    enclosing_prefixes = _prefixes_of(key) + own_prefixes
    _refuse_any(locations, description, _dicts, enclosing_prefixes)
    _refuse_any(locations, description, _enclosed_dicts, own_prefixes)
    return [
        *_enter(locations, description, _recipes, own_prefixes),
        *_enter(locations, description, _enclosed_recipes, enclosing_prefixes),
    ]


def _prefixes_of(name: str) -> list[str]:
    """Return the beginnings of *name* that end in a separator."""
    characters = enumerate(name[:CHECKED_CHARACTERS_MAX], 1)
    return [name[:length] for length, character in characters if not character.isalnum()]


def _locations_of(store: StoreProtocol) -> Sequence[Hashable]:
    if hasattr(type(store), "_locations"):
        return store._locations()  # noqa: SLF001 - not for users
    return [id(store)]  # A mock in a user's test shares its keys with no other store.


def _enter(
    locations: Sequence[Hashable], description: str, table: _Table, prefixes: Sequence[str]
) -> list[Owner]:
    owners = [table.setdefault(entry, Owner()) for entry in product(locations, prefixes)]
    for owner in owners:
        owner.description = description
    return owners


def _refuse_any(
    locations: Sequence[Hashable], description: str, table: _Table, prefixes: Sequence[str]
) -> None:
    """Raise ValueError if *table* has a living owner under one of *prefixes*."""
    for entry in product(locations, prefixes):
        if entry in table:
            gc.collect()  # An owner that is garbage must not count, whenever it is collected.
        if owner := table.get(entry):
            raise ValueError(
                f"the keys of {description} overlap those of {owner.description}: rename one of "
                "them. If the overlap is intended, pass allow_overlap=True to the dict"
            )
