"""Finds the keys that a state has gained, without visiting all of them."""

from gc import get_referents
from typing import Any

from immutables import Map

from multipaxos.machines.keyspace.entries import Entries

_IS_COMPILED = Map.__module__ == "immutables._map"


def added_keys(old: Entries, new: Entries) -> list[str]:
    """
    Return the keys of *new* that *old* lacks.

    A Map is a tree, which shares all unchanged branches with the one that it was made from. Those
    are skipped. Only the garbage collector's interface shows the branches.
    """
    before: list[Any] = [old]
    after: list[Any] = [new] if _IS_COMPILED else [*new]
    texts: list[str] = []
    while after:
        texts += [one for one in after if type(one) is str]
        shared = {*map(id, before)}.intersection(map(id, after))
        before = get_referents(*(one for one in before if id(one) not in shared))
        after = get_referents(*(one for one in after if id(one) not in shared))
    return [text for text in texts if text in new and text not in old]
