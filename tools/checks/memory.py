"""Remembers which parts have passed for the present tree, so that a later run can skip them."""

import hashlib
import json
import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from tools.checks.parts import Part
from tools.checks.results import Outcome, Result


@dataclass(frozen=True)
class File:
    """The state of a file in the checkout."""

    name: str
    digest: str
    """Of its content, its type, and whether it is executable."""
    modified_ns: int
    """Reveals a change that was undone while a part ran."""


class Memory:
    """
    Keeps a file in *folder* for each part that has passed.

    A pass holds for the checkout at *root* as it is when this object is made.
    """

    def __init__(self, root: Path, folder: Path) -> None:
        self._root = root
        self._folder = folder
        self._tree = _read_tree(root)

    def recall(self, part: Part) -> Result | None:
        """Return the result with which *part* has passed for this tree, or None if it is due."""
        try:
            stored = json.loads(self._path(part).read_bytes())
        except (FileNotFoundError, ValueError):
            return None
        if stored["fingerprint"] != self._fingerprint(part):
            return None
        return Result(part.name, Outcome.PASSED_BEFORE, stored["seconds"], stored["note"])

    def forget(self, part: Part) -> None:
        """Make *part* due. Call this before it starts, because the run may be killed."""
        self._path(part).unlink(missing_ok=True)

    def remember(self, part: Part, result: Result) -> None:
        """Record the *result* if it is a pass, and if no file of *part* has changed meanwhile."""
        if result.outcome is not Outcome.PASSED:
            return
        if _files_of(part, _read_tree(self._root)) != _files_of(part, self._tree):
            return
        fingerprint = self._fingerprint(part)
        stored = {"fingerprint": fingerprint, "seconds": result.seconds, "note": result.note}
        self._path(part).write_text(json.dumps(stored), encoding="utf-8")

    def _path(self, part: Part) -> Path:
        return self._folder / f"{part.name}.passed"

    def _fingerprint(self, part: Part) -> str:
        files = [(file.name, file.digest) for file in _files_of(part, self._tree)]
        # pytest's variable may deselect tests.
        inputs = (files, sys.version, os.environ.get("PYTEST_ADDOPTS"))
        return hashlib.sha256(ascii(inputs).encode()).hexdigest()


def _files_of(part: Part, tree: list[File]) -> list[File]:
    return [file for file in tree if part.depends_on(file.name)]


def _read_tree(root: Path) -> list[File]:
    """Return all files that git does not ignore, whether they are committed or not."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    listing = subprocess.run(command, cwd=root, stdout=subprocess.PIPE, check=True).stdout  # noqa: S603 - our own command
    files = []
    for name in sorted({*os.fsdecode(listing).split("\0")}):
        path = root / name
        try:
            content = bytes(path.readlink()) if path.is_symlink() else path.read_bytes()
            modified_ns = path.lstat().st_mtime_ns
        except (FileNotFoundError, IsADirectoryError, NotADirectoryError):
            continue  # git still lists a deleted file.
        kind = bytes([path.is_symlink(), os.access(path, os.X_OK)])
        files.append(File(name, hashlib.sha256(kind + content).hexdigest(), modified_ns))
    return files
