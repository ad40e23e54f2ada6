"""
Keeps older releases, which do not know the state file ``<uid>.state``, from starting without data.

That file belongs to the log storage. The older releases know only the SQLite and JSON storages. A
dummy file ``<uid>.sqlite3`` or ``<uid>.json`` would stop those releases. But it would stop newer
releases too, because they would try to convert it to a log. So the log storage leaves other
obstacles, which only the SQLite and JSON storages run into.
"""

from contextlib import closing, suppress
from pathlib import Path

from multipaxos.runtime.storage.file_system import FileSystem

DUMMY_JOURNAL = b"""\
This server's state is in the file whose name ends in .state, and it is not damaged.
This file only keeps older versions of multipaxos, which cannot read that one, from starting empty.
"""


def block_older_versions(log: Path, files: FileSystem) -> None:
    """Create files next to *log* that keep older releases from starting. Raises OSError."""
    # Leave a dummy SQLite journal. Older releases use SQLite by default, and refuse to start if
    # they find a journal without its database.
    journal = log.with_suffix(".sqlite3-journal")
    if not files.exists(journal):
        with closing(files.create(journal)) as file:
            file.write(0, DUMMY_JOURNAL)
            file.sync()
        files.sync_directory(log.parent)
    # If the server once used the JSON storage, an older release would be started with that storage
    # again. Make that release's first save fail, by creating a directory at the path where the JSON
    # storage writes its temporary file.
    if files.exists(log.with_suffix(".json.old")):
        files.prepare_directory(log.with_suffix(".json.new"))


def remove_dummy_journal(database: Path, files: FileSystem) -> None:
    """Remove the dummy journal that blocks older releases, but never a real SQLite journal."""
    journal = database.with_suffix(".sqlite3-journal")
    with suppress(FileNotFoundError):
        if files.read(journal) == DUMMY_JOURNAL:
            files.remove(journal)
