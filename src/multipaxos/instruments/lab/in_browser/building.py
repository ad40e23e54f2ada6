"""Writes the Python worker of a site: Pyodide, and its memory after it has imported the lab."""

import shutil
import tempfile
from hashlib import sha256
from importlib.resources import as_file, files
from pathlib import Path

import immutables
import typing_extensions

import composable_paxos
import multipaxos
from multipaxos.instruments.invariants import specification
from multipaxos.instruments.lab.in_browser.pyodide import PyodideError, fetch_pyodide, run

FOLDER = "python"
MEMORY = "memory.bin"
"""This file identifies a folder from an earlier export."""
NAME_LENGTH = 16
COMPILED = ("__pycache__", "*.so", "*.pyd")


def write_worker(site: Path) -> str:
    """
    Write Python for the browser into *site*, and return the worker's relative path.

    Raises PyodideError or OSError.
    """
    node = shutil.which("node")
    with tempfile.TemporaryDirectory(prefix="multipaxos-") as name:
        built = Path(name) / "built"
        built.mkdir()
        fetch_pyodide(built)
        if node is None:
            raise PyodideError("there is npm here, and no node")
        here = files("multipaxos.instruments.lab.in_browser")
        for script in ("worker.js", "limits.js"):
            (built / script).write_bytes(here.joinpath(script).read_bytes())
        sources = Path(name) / "sources"
        _copy_sources(sources)
        with as_file(here.joinpath("snapshot.mjs")) as program:
            run([node, program, built, sources], built)
        version = _hash(built)
        folder = site / FOLDER
        for former in folder.glob(f"*/{MEMORY}"):
            shutil.rmtree(former.parent)
        # Each version has its own URL, so that a browser never mixes their files.
        shutil.copytree(built, folder / version)
    return f"{FOLDER}/{version}/worker.js"


def _copy_sources(folder: Path) -> None:
    """Copy the packages that the lab needs: ours, and two pure-Python dependencies."""
    for package in (composable_paxos, multipaxos, immutables):
        root = Path(package.__path__[0])
        shutil.copytree(root, folder / root.name, ignore=shutil.ignore_patterns(*COMPILED))
    shutil.copy(specification.PATH, folder / "multipaxos" / "instruments" / "invariants")
    shutil.copy(typing_extensions.__file__, folder)


def _hash(folder: Path) -> str:
    held = sha256()
    for path in sorted(folder.iterdir()):
        held.update(path.read_bytes())
    return held.hexdigest()[:NAME_LENGTH]
