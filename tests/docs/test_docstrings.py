"""Runs the doctests of all modules, except those that need a cluster and are run elsewhere."""

import doctest
from importlib import import_module
from pathlib import Path

import pytest

import multipaxos

SKIPPED_MODULES = (
    "multipaxos.client",
    "multipaxos.django.",
    "multipaxos.embedding.",
    "multipaxos.objects.",
    "multipaxos.patroni.",
    "multipaxos.recipes.",
    "multipaxos.stores",
    "multipaxos.system.windows",
)
"""Modules that need a cluster, an optional dependency or Windows."""


def module_names() -> list[str]:
    """Return the names of all modules that have an example."""
    source = Path(multipaxos.__file__).parents[1]
    names = [
        ".".join(path.relative_to(source).with_suffix("").parts).removesuffix(".__init__")
        for path in sorted(source.rglob("*.py"))
        if ">>>" in path.read_text(encoding="utf-8")
    ]
    return [name for name in names if not name.startswith(SKIPPED_MODULES)]


@pytest.mark.parametrize("name", module_names())
def test_doctests_pass(name: str) -> None:
    assert doctest.testmod(import_module(name)).failed == 0
