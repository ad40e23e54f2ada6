"""Finds the keys that differ between two versions of the data, without visiting every key."""

from collections.abc import Callable
from gc import get_referents
from typing import Any

from multipaxos.machines.maps import BRANCH_TYPE_NAMES, Map, root_nodes

_PYTHON_BRANCHES = frozenset({"BitmapNode", "CollisionNode"})
"""The class names of a Map's inner nodes if ``immutables`` lacks its C extension."""


def changed_keys(old: "Map[str, Any]", new: "Map[str, Any]") -> set[str]:
    """Return the keys that were added, removed or possibly changed between *old* and *new*."""
    candidates = (item for item in unshared_items(old, new) if type(item) is str)
    return {key for key in candidates if old.get(key) is not new.get(key)}


def unshared_items(old: "Map[str, Any]", new: "Map[str, Any]") -> list[Any]:
    """
    Return the keys in which *old* and *new* differ, among a few other keys and some values.

    This function skips the branches that both maps share. A map does not expose its branches, so
    they are found with ``gc.get_referents``, or through private attributes if ``immutables`` lacks
    its C extension.
    """
    before = [getattr(old, "_Map__root", None)]
    after = [getattr(new, "_Map__root", None)]
    if all(
        type(root).__name__ in _PYTHON_BRANCHES and hasattr(root, "array")
        for root in before + after
    ):
        return _unshared_leaves(before, after, _PYTHON_BRANCHES, _python_children)
    before = root_nodes(old)
    after = root_nodes(new)
    if before and all(type(root).__name__ in BRANCH_TYPE_NAMES for root in before + after):
        return _unshared_leaves(before, after, BRANCH_TYPE_NAMES, get_referents)
    return [*old, *new]  # The library's internals are unknown, so every key is a candidate.


def _python_children(*branches: Any) -> list[Any]:
    # Keys and values alternate. If the value is a branch, the key is only a placeholder.
    children = []
    for branch in branches:
        for key, value in zip(branch.array[::2], branch.array[1::2], strict=True):
            if type(value).__name__ in _PYTHON_BRANCHES:
                children.append(value)
            else:
                children += [key, value]
    return children


def _unshared_leaves(
    before: list[Any],
    after: list[Any],
    branch_type_names: frozenset[str],
    children: Callable[..., list[Any]],
) -> list[Any]:
    """Descend two trees level by level, and return the leaves outside their shared branches."""
    leaves: list[Any] = []
    while level := before + after:
        branch_types = {
            node_type
            for node_type in {*map(type, level)}
            if node_type.__name__ in branch_type_names
        }
        leaves += [node for node in level if type(node) not in branch_types]
        shared = {*map(id, before)}.intersection(map(id, after))
        before = [node for node in before if type(node) in branch_types and id(node) not in shared]
        after = [node for node in after if type(node) in branch_types and id(node) not in shared]
        before = children(*before)
        after = children(*after)
    return leaves
