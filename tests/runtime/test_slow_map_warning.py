"""Tests the start-up warning about ``immutables`` without its C extension."""

import sys

import pytest
from harness.virtual.cluster import Cluster

from multipaxos.runtime.operations import startup_warnings

PURE_MAP = type("Map", (), {"__module__": "immutables.map"})


@pytest.mark.parametrize(
    "python, remedy", [((3, 13), "pip install --force-reinstall"), ((3, 14), "pip uninstall")]
)
def test_a_server_says_how_to_get_a_fast_map(
    python: tuple[int, int], remedy: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = Cluster().servers["A"]
    before = set(server.startup_warnings())

    with monkeypatch.context() as patched:
        patched.setattr(startup_warnings, "Map", PURE_MAP)
        patched.setattr(sys, "version_info", python)
        (warning,) = set(server.startup_warnings()) - before

    assert "immutables lacks its C extension" in warning
    assert remedy in warning
