"""Remembers which parts have passed for the present tree, so that a later run can skip them."""

import hashlib
import json
import os
import subprocess
import sys
from collections.abc import Iterable
from contextlib import suppress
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
    """Keeps a file in *folder* for each part that has passed in the checkout at *root*."""

    def __init__(self, root: Path, folder: Path) -> None:
        self._root = root
        self._folder = folder
        self._files_at_start: dict[Part, list[File]] = {}

    def recall(self, parts: Iterable[Part]) -> dict[Part, Result]:
        """Return the results of those *parts* that have passed for the present tree."""
        tree = _read_tree(self._root)
        results = {}
        for part in parts:
            with suppress(FileNotFoundError, ValueError):  # A record may be cut off.
                fingerprint, seconds, note = json.loads(self._path(part).read_bytes())
                if fingerprint == _fingerprint(_files_of(part, tree)):
                    results[part] = Result(part.name, Outcome.PASSED_BEFORE, seconds, note)
        return results

    def note_start(self, part: Part) -> None:
        """Make *part* due, because its run may be killed."""
        self._path(part).unlink(missing_ok=True)
        self._files_at_start[part] = _files_of(part, _read_tree(self._root))

    def note_end(self, part: Part, result: Result) -> Result:
        """Record a pass, and return *result*. A part whose files have changed stays due instead."""
        if result.outcome is not Outcome.PASSED:
            return result
        files = _files_of(part, _read_tree(self._root))
        if changed := {file.name for file in {*files} ^ {*self._files_at_start[part]}}:
            return Result(part.name, Outcome.DUE, 0, f"passed, but {min(changed)} has changed")
        record = _fingerprint(files), result.seconds, result.note
        self._path(part).write_text(json.dumps(record), encoding="utf-8")
        return result

    def _path(self, part: Part) -> Path:
        return self._folder / f"{part.name}.passed"


def _fingerprint(files: list[File]) -> str:
    contents = [(file.name, file.digest) for file in files]
    # pytest's variable may deselect tests.
    inputs = (contents, sys.version, os.environ.get("PYTEST_ADDOPTS"))
    return hashlib.sha256(ascii(inputs).encode()).hexdigest()


def _files_of(part: Part, tree: list[File]) -> list[File]:
    return [file for file in tree if part.depends_on(file.name)]


def _read_tree(root: Path) -> list[File]:
    """Return all files that git does not ignore, whether they are committed or not."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    # In a session of its own, git survives a Ctrl-C, after which the table is still wanted.
    listing = subprocess.check_output(command, cwd=root, start_new_session=True)  # noqa: S603 - our own command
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
