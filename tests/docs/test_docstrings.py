"""Runs the doctests of all modules, except those that need a cluster and are run elsewhere."""

import doctest
import pkgutil
from importlib import import_module
from inspect import getsource

import pytest

import composable_paxos
import multipaxos

SKIPPED_MODULES = (
    "multipaxos.client",
    "multipaxos.django.",
    "multipaxos.embedding.",
    "multipaxos.patroni.",
    "multipaxos.recipes.",
    "multipaxos.system.windows",
    "multipaxos.__main__",
)
"""Modules that need a cluster, an optional dependency or Windows, or that run on import."""


def module_names() -> list[str]:
    """Return the names of all modules that have an example."""
    return [
        module.name
        for package in (composable_paxos, multipaxos)
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}.")
        if not module.name.startswith(SKIPPED_MODULES)
        and ">>>" in getsource(import_module(module.name))
    ]


@pytest.mark.parametrize("name", module_names())
def test_doctests_pass(name: str) -> None:
    assert doctest.testmod(import_module(name)).failed == 0
