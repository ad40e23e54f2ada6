"""A file appears whole and durable, or not at all."""

import os
import re
from pathlib import Path

import pytest

from multipaxos.system import files
from multipaxos.system.files import atomic_file, make_directory


@pytest.mark.parametrize("replaces", [False, True])
def test_a_file_is_synced_before_its_directory_entry(tmp_path, monkeypatch, replaces):
    """The name of a new directory is synced too."""
    path, synced = tmp_path / "new/file", []
    monkeypatch.setattr(files, "sync_file", lambda it: synced.append((os.fstat(it), path.exists())))

    make_directory(path.parent)
    with atomic_file(path, replaces=replaces) as file:
        file.write(b"whole")

    order = [(tmp_path, False), (path, False), (path.parent, True)]
    assert [(it.st_ino, file_exists) for it, file_exists in synced] == [
        (it.stat().st_ino, file_exists) for it, file_exists in order
    ]
    assert (synced[1][0].st_size, path.stat().st_mode & 0o777) == (5, 0o600)


@pytest.mark.parametrize("has_links", [False, True])
def test_a_failed_write_leaves_only_the_old_file(tmp_path, monkeypatch, has_links):
    """So does a write that may not replace the file."""
    path = tmp_path / "file"
    if not has_links:
        monkeypatch.setattr(Path, "hardlink_to", lambda *_: os.close(-1))
    with atomic_file(path, replaces=False) as file:
        file.write(b"old")

    with pytest.raises(TypeError), atomic_file(path) as file:
        file.writelines([b"half", None])
    with pytest.raises(FileExistsError), atomic_file(path, replaces=False) as file:
        file.write(b"new")

    assert [entry.read_bytes() for entry in tmp_path.iterdir()] == [b"old"]


def test_no_other_module_implements_atomic_file_replacement():
    """The state file stays open, and goes through a file system that the simulator replaces."""
    source = Path(files.__file__).parents[1]
    call = re.compile(r"(?<!\")os\.(replace|link)\b|hardlink_to|\.replace\((path|new|target)\)")

    modules = {path.name for path in source.rglob("*.py") if call.search(path.read_text("utf-8"))}

    assert modules == {"files.py", "file_system.py"}
