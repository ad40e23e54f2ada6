"""
Keeps ``from immutables import Map`` working where that package is not installed.

This is a part of multipaxos, and exports its stand-in. A ``.pth`` file puts it on the path after
``site-packages``, so Python normally finds the real package first.
"""

import sys
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import module_from_spec

__all__ = ["Map"]


def _find_real_package() -> ModuleSpec | None:
    """Search the whole path, because the system's packages come after those of a venv or user."""
    for entry in sys.path:
        spec = PathFinder.find_spec(__name__, [entry])
        # Unlike a copy of this shim, the real package has a file map.py.
        if spec and PathFinder.find_spec("map", spec.submodule_search_locations or []):
            return spec
    return None


if (_spec := _find_real_package()) and _spec.loader:
    sys.modules[__name__] = module_from_spec(_spec)
    _spec.loader.exec_module(sys.modules[__name__])
else:
    from multipaxos.machines import trie_map as _trie_map
    from multipaxos.machines.trie_map import Map
    from multipaxos.machines.trie_map import MapItems as MapItems
    from multipaxos.machines.trie_map import MapKeys as MapKeys
    from multipaxos.machines.trie_map import MapMutation as MapMutation
    from multipaxos.machines.trie_map import MapValues as MapValues

    # The pickles of the real package name these modules.
    sys.modules[f"{__name__}._map"] = sys.modules[f"{__name__}.map"] = _trie_map
    # Earlier releases, and programs without multipaxos, can then load our pickles.
    Map.__module__ = __name__
