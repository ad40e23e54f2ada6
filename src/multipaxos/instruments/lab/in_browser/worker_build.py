"""
Build the web worker that lets our teaching UI run as a static site.

It consists of Pyodide (Python in WebAssembly), and a memory snapshot with our code imported.
"""

import shutil
import tempfile
from hashlib import sha256
from importlib.resources import as_file, files
from pathlib import Path

import typing_extensions
import webencodings

import composable_paxos
import multipaxos
from multipaxos.instruments.invariants import specification
from multipaxos.instruments.lab.in_browser.pyodide import PyodideError, fetch_pyodide, run_command

WORKER_FOLDER = "python"
MEMORY_SNAPSHOT_FILE = "memory.bin"
"""This file identifies a folder from an earlier build."""
VERSION_HASH_LENGTH = 16
COMPILED_FILE_PATTERNS = ("__pycache__", "*.so", "*.pyd")


def write_worker(site: Path) -> str:
    """
    Write Python for the browser into *site*, and return the worker's relative path.

    Raises PyodideError or OSError.
    """
    node = shutil.which("node")
    with tempfile.TemporaryDirectory(prefix="multipaxos-") as temporary:
        build_folder = Path(temporary) / "built"
        build_folder.mkdir()
        fetch_pyodide(build_folder)
        if node is None:
            raise PyodideError("there is npm here, and no node")
        package_files = files("multipaxos.instruments.lab.in_browser")
        for script in ("worker.js", "limits.js"):
            (build_folder / script).write_bytes(package_files.joinpath(script).read_bytes())
        sources = Path(temporary) / "sources"
        _copy_sources(sources)
        with as_file(package_files.joinpath("snapshot.mjs")) as program:
            run_command([node, program, build_folder, sources], build_folder)
        version = _hash_folder(build_folder)
        folder = site / WORKER_FOLDER
        for old_snapshot in folder.glob(f"*/{MEMORY_SNAPSHOT_FILE}"):
            shutil.rmtree(old_snapshot.parent)
        # Each version has its own URL, so that a browser never mixes their files.
        shutil.copytree(build_folder, folder / version)
    return f"{WORKER_FOLDER}/{version}/worker.js"


def _copy_sources(folder: Path) -> None:
    """Copy the packages that the worker imports: ours, and two pure-Python dependencies."""
    for package in (composable_paxos, multipaxos, webencodings):
        root = Path(package.__path__[0])
        shutil.copytree(
            root, folder / root.name, ignore=shutil.ignore_patterns(*COMPILED_FILE_PATTERNS)
        )
    # The executable specification of the protocol, which the invariant checkers load.
    shutil.copy(specification.PATH, folder / "multipaxos" / "instruments" / "invariants")
    shutil.copy(typing_extensions.__file__, folder)


def _hash_folder(folder: Path) -> str:
    hasher = sha256()
    for path in sorted(folder.iterdir()):
        hasher.update(path.read_bytes())
    return hasher.hexdigest()[:VERSION_HASH_LENGTH]
