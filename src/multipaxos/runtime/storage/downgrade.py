"""
Keeps versions that predate the log from starting empty beside it.

They do not look for ``<uid>.state``. A ``<uid>.sqlite3`` or ``<uid>.json`` would stop them, but
also every version that can read the log, which would try to convert that file. So the log leaves
obstacles that only the other formats run into.
"""

from contextlib import closing, suppress
from pathlib import Path

from multipaxos.runtime.storage.file_system import FileSystem

NOTICE = b"""\
This server's state is in the file whose name ends in .state, and it is not damaged.
This file only keeps older versions of multipaxos, which cannot read that one, from starting empty.
"""


def block_older_versions(log: Path, files: FileSystem) -> None:
    """Leave the obstacles beside *log*. Raises OSError."""
    # SQLite is their default, and they refuse a journal that lacks its database.
    journal = log.with_suffix(".sqlite3-journal")
    if not files.exists(journal):
        with closing(files.create(journal)) as file:
            file.write(0, NOTICE)
            file.sync()
        files.sync_directory(log.parent)
    # A server that used JSON would be started with it again. This makes its first save fail.
    if files.exists(log.with_suffix(".json.old")):
        files.prepare(log.with_suffix(".json.new"))


def remove_notice(database: Path, files: FileSystem) -> None:
    """Remove the obstacle that a log has left beside *database*, but never a real journal."""
    journal = database.with_suffix(".sqlite3-journal")
    with suppress(FileNotFoundError):
        if files.read(journal) == NOTICE:
            files.remove(journal)
