"""Replaces constants and sources of randomness in a real server's modules, for a run or a check."""

import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from importlib import import_module

PACKAGE = "multipaxos"


@contextmanager
def patch_globals(values: Mapping[str, object]) -> Iterator[None]:
    """
    Temporarily replace module-level names of this package while the ``with`` block runs.

    *values* maps paths such as ``chain.watches.RECENT_KEYS_MAX`` to their new values. A name also
    changes in the modules that have imported it. Constants that were computed from it stay as they
    are.

    The change affects the whole Python process, which must run nothing else meanwhile.
    """
    originals = {path: resolve_path(path) for path in values}
    modules = [
        vars(loaded_module)
        for name, loaded_module in sys.modules.items()
        if name.startswith(f"{PACKAGE}.")
    ]
    changed = []
    for path, value in values.items():
        name = path.rpartition(".")[2]
        for module in modules:
            if module.get(name) is originals[path]:
                changed.append((module, name, module[name]))
                module[name] = value
    try:
        yield
    finally:
        for module, name, value in reversed(changed):
            module[name] = value


def resolve_path(path: str) -> object:
    """Return the present value of the name at *path*."""
    module, _, name = path.rpartition(".")
    return getattr(import_module(f"{PACKAGE}.{module}"), name)
