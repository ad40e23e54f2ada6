"""Finds the keys that differ between two versions of the data, without visiting every key."""

from gc import get_referents
from typing import Any

from immutables import Map

from multipaxos.machines.keyspace.entries import Entries

_IS_COMPILED = Map.__module__ == "immutables._map"


def changed_keys(old: Entries, new: Entries) -> set[str]:
    """
    Return the keys that were added, removed or possibly changed between *old* and *new*.

    An ``immutables.Map`` is a tree, and a modified copy shares all unchanged branches with the
    original. This function skips the shared branches. The library does not expose the branches, so
    they are found with ``gc.get_referents``.
    """
    before: list[Any] = [old] if _IS_COMPILED else [*old]
    after: list[Any] = [new] if _IS_COMPILED else [*new]
    texts: list[str] = []
    while before or after:
        texts += [one for one in (*before, *after) if type(one) is str]
        shared = {*map(id, before)}.intersection(map(id, after))
        before = get_referents(*(one for one in before if id(one) not in shared))
        after = get_referents(*(one for one in after if id(one) not in shared))
    return {text for text in texts if old.get(text) is not new.get(text)}
