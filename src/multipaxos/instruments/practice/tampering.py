"""Detects a student's solution that modifies imported modules, which the grading relies on."""

import builtins
import sys
from collections.abc import Iterator
from operator import is_
from types import ModuleType

from multipaxos.instruments.practice.solution import SolutionError

PACKAGES = ("composable_paxos", "multipaxos")


class TamperDetector:
    """A snapshot of the attributes of our modules, their classes, and the builtins."""

    def __init__(self) -> None:
        self._snapshots = [
            (name, vars(owner), vars(owner).copy()) for name, owner in _watched_namespaces()
        ]

    def check(self) -> None:
        """Raise SolutionError if any attribute has changed."""
        for name, current, original in self._snapshots:
            if len(current) == len(original) and all(map(is_, current.values(), original.values())):
                continue
            for key, value in current.items():
                if key in original:
                    is_harmless = value is original[key]
                else:
                    # Importing a submodule adds it to its package's attributes.
                    is_harmless = isinstance(value, ModuleType)
                if not is_harmless and not key.startswith("__"):
                    raise SolutionError(
                        f"the solution changes {name}.{key}, which it imports: the checks depend "
                        "on it. Leave imported modules as they are"
                    )


def _watched_namespaces() -> Iterator[tuple[str, object]]:
    yield "builtins", builtins
    for name, module in list(sys.modules.items()):
        if name.partition(".")[0] not in PACKAGES:
            continue
        yield name, module
        for value in list(vars(module).values()):
            # isinstance would wake a lazy object, such as Django's settings.
            if issubclass(type(value), type) and value.__module__ == name:
                yield f"{name}.{value.__name__}", value
