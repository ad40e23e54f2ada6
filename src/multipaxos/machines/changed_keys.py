"""Finds the keys that differ between two versions of the data, without visiting every key."""

from gc import get_referents
from typing import Any

from immutables import Map

_BRANCHES = frozenset({"map_array_node", "map_bitmap_node", "map_collision_node"})


def changed_keys(old: "Map[str, Any]", new: "Map[str, Any]") -> set[str]:
    """Return the keys that were added, removed or possibly changed between *old* and *new*."""
    texts = (one for one in unshared(old, new) if type(one) is str)
    return {text for text in texts if old.get(text) is not new.get(text)}


def unshared(old: "Map[str, Any]", new: "Map[str, Any]") -> list[Any]:
    """
    Return the keys in which *old* and *new* differ, among a few other keys and some values.

    An ``immutables.Map`` is a tree, and a modified copy shares all unchanged branches with the
    original. This function skips the shared branches. The library does not expose the branches, so
    they are found with ``gc.get_referents``.
    """
    before, after = get_referents(old), get_referents(new)
    if not (before and _BRANCHES.issuperset(type(root).__name__ for root in before + after)):
        return [*old, *new]  # The library is not compiled, or is built in another way.
    leaves: list[Any] = []
    while level := before + after:
        branches = {kind for kind in {*map(type, level)} if kind.__name__ in _BRANCHES}
        leaves += [one for one in level if type(one) not in branches]
        shared = {*map(id, before)}.intersection(map(id, after))
        before, after = (
            get_referents(*[one for one in side if type(one) in branches and id(one) not in shared])
            for side in (before, after)
        )
    return leaves
