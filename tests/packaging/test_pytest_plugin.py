"""
Tests that our pytest plugin does no harm in projects that do not use it.

Once it is installed, every pytest run loads it.
"""

import runpy
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path
from types import SimpleNamespace

import pytest

TESTS = """
import sys

def test_without():
    assert "multipaxos" not in sys.modules

def test_with(multipaxos_store):
    pass
"""


def test_a_file_that_shadows_the_package_fails_only_tests_that_need_it(tmp_path: Path) -> None:
    (tmp_path / "multipaxos.py").write_text('"""A homework."""')
    (tmp_path / "test_it.py").write_text(TESTS)

    command = [sys.executable, "-m", "pytest", "-p", "no:hypothesispytest"]
    process = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert "1 passed, 1 error" in process.stdout, process.stdout + process.stderr
    assert "multipaxos.py hides the package multipaxos: rename it" in process.stdout


def test_the_plugin_loads_with_only_the_names_of_pytest_6(monkeypatch) -> None:
    """Pytest 6 does not export the classes that the plugin's annotations use."""
    old_pytest = SimpleNamespace(fixture=pytest.fixture, hookimpl=pytest.hookimpl)
    path = find_spec("pytest_multipaxos").origin

    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, "pytest", old_pytest)
        names = runpy.run_path(path)

    assert "multipaxos_store" in names
