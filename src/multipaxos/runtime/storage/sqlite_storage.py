"""
Stores a server's links, Paxos votes and state in an SQLite database.

Each save is one small transaction. The *votes* are the server's Paxos promise and acceptance.

The stored changes may take up to about four times the size of the data.
"""

import sqlite3
from binascii import crc32
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

from msgspec.structs import astuple
from typing_extensions import override

from composable_paxos import LOWEST, AcceptorState, ProposalID
from multipaxos.chain.effects import Save
from multipaxos.chain.links import DecidedLink, DurableState, Snapshot
from multipaxos.machines.keyspace.flat_view import changed_pages, entry_count
from multipaxos.machines.keyspace.pages import META_PAGE_KEY, OTHER_DATABASES_KEY
from multipaxos.machines.maps import Map
from multipaxos.runtime.codec import (
    decode_link,
    decode_snapshot,
    decode_votes,
    encode_snapshot,
    encode_votes,
)
from multipaxos.runtime.storage.base import (
    TEMPORARY_SUFFIX,
    CorruptStateError,
    FileIdentity,
    FileStorage,
    StateFileContents,
    build_acceptor_state,
    check_format_version,
    incarnation_fields,
    is_replayable,
    switches_version,
)
from multipaxos.runtime.storage.blocks import (
    BlockLog,
    is_mostly_deleted,
    keyed_entries,
    keys_used_by_links,
)
from multipaxos.runtime.storage.downgrade import remove_dummy_journal
from multipaxos.runtime.storage.file_system import FileSignature
from multipaxos.runtime.storage.history import replay
from multipaxos.runtime.storage.link_rows import (
    CheckpointTracker,
    LinkRows,
    read_rows,
    row_checksum,
    verify_row,
)

SCHEMA = """
    CREATE TABLE identity (
        format INTEGER NOT NULL, cluster TEXT NOT NULL, uid TEXT NOT NULL,
        machine_kind TEXT NOT NULL, file TEXT NOT NULL
    );
    CREATE TABLE life (id INTEGER PRIMARY KEY, text BLOB NOT NULL, checksum BLOB NOT NULL);
    CREATE TABLE votes (
        id INTEGER PRIMARY KEY, saves INTEGER NOT NULL, instance INTEGER NOT NULL,
        promised_number INTEGER NOT NULL, promised_uid TEXT NOT NULL,
        accepted_number INTEGER NOT NULL, accepted_uid TEXT NOT NULL, checksum BLOB NOT NULL
    );
    CREATE TABLE links (
        number INTEGER PRIMARY KEY, text BLOB NOT NULL, checksum BLOB NOT NULL
    );
    CREATE TABLE snapshot (
        id INTEGER PRIMARY KEY, instance INTEGER NOT NULL, sessions_max INTEGER NOT NULL,
        blocks_from INTEGER, blocks_until INTEGER, text BLOB NOT NULL, checksum BLOB NOT NULL
    );
    CREATE TABLE blocks (
        number INTEGER PRIMARY KEY, text BLOB NOT NULL, checksum BLOB NOT NULL
    );
"""
"""
The tables identity, life, votes and snapshot have one row each; links and blocks have many.

``life`` describes the server's incarnation, which lasts until it loses its disk. ``blocks`` holds
batches of keys and values. ``instance`` is the number of a link, and ``saves`` counts the saves.
"""
JOURNAL_SUFFIXES = ("-wal", "-journal")
"""Suffixes of the files that SQLite keeps beside a database; they hold part of the state."""
CORRUPTION_CODES = {sqlite3.SQLITE_ERROR, sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}
"""SQLite's error codes for a damaged file; SQLITE_ERROR means a missing table."""
WAL_PAGES = 1000
"""When SQLite's write-ahead log has this many pages, SQLite moves them into the database."""
PAGE_BYTES_PER_LINK_BYTE = 8
"""
The most bytes of changed data that checkpoints should write per byte of the replicated log.

This limit applies only if the state has large collections, such as lists and hashes. These are
stored in chunks, called pages, and a short command can change many pages. So after a checkpoint has
written n bytes of changes, the next one waits until the log has grown by n divided by this number.
"""
LOG_BYTES_MAX = 16 * 1024 * 1024
"""The size to which SQLite truncates its write-ahead log after moving it into the database."""


class SqliteStorage(FileStorage):
    """
    Stores each link in a row, and from time to time a checkpoint of the state.

    A link is written once, when its value is accepted. It counts as decided once the server has
    moved on to a later link. The state that results from a link is not saved each time. Loading
    reads the last checkpoint and replays the links since then (as in any log-structured store;
    Lampson and Sturgis 1976).

    A new checkpoint is written when the links since the last checkpoint take more space than that
    checkpoint, or when the server skips links by copying a peer's state.

    If the state machine has keys, a checkpoint adds only the changed keys to the table ``blocks``.
    Everything else in a checkpoint goes into the single row of the table ``snapshot``. The table
    ``votes`` holds the votes, and ``life`` holds the fields that rarely change.

    The database runs in WAL mode with ``synchronous=FULL``: a commit returns once it is on disk.
    The latest commits are in ``<uid>.sqlite3-wal``, which is part of the state.

    The first save builds the database under a temporary name and renames it, so a crash never
    leaves a database without a state. There is only one connection, which one thread uses at a
    time.

    This object caches what the next save needs to know about the tables. A failed save makes that
    cache wrong, but all later saves are refused anyway.
    """

    kind = "sqlite"
    why_old = "with SQLite, the file ending in -wal is part of it"
    """The hint in the error about a state file that lacks its latest saves."""

    @override
    def __post_init__(self) -> None:
        super().__post_init__()
        self._database: sqlite3.Connection | None = None
        self._file_signatures: list[FileSignature | None] = []
        """
        The inode, size and modification time of the database file and of its -wal file. They reveal
        whether another program has changed these files.
        """
        self._reset_caches()

    def _reset_caches(self) -> None:
        self._checkpoint = CheckpointTracker(uid=self.uid, is_keyed=self.machine.is_keyed)
        self._links = LinkRows(history_max=self.history_max)
        self._blocks = BlockLog()
        self._checkpoint_steps: Iterator[None] | None = None
        """
        The generator that writes a checkpoint across several saves; None if none is in progress.
        """
        self._has_entries = False
        """Whether the checkpoint's keys are in the table of blocks."""
        self._stored_incarnation: tuple[object, ...] = ()
        """
        A copy of what the table ``life`` holds now: the state's rarely changing fields, and the
        values that the server has accepted for links beyond the first undecided one.
        """
        self._incarnation_checksum = b""
        self._format = 0

    # -------------------------------------------------------------------------------------- reading

    @override
    def _read(self) -> StateFileContents | None:
        # A dummy journal is a file with which we keep older releases from starting.
        remove_dummy_journal(self.unresolved_path, self.files)
        if not self.path.exists():
            self._refuse_orphaned_journals()
            return None
        if self.path.stat().st_size == 0:
            # Refuse an empty file here, because SQLite would treat it as a new database.
            raise CorruptStateError("it is empty")
        self._sync_all_files()
        try:
            self._database = _connect(self.path)
            contents = self._read_contents(self._database)
            self._set_pragmas(self._database)
        except sqlite3.Error as error:
            primary_code = error.sqlite_errorcode & 0xFF
            if primary_code in CORRUPTION_CODES:
                raise CorruptStateError(str(error)) from error
            raise
        self._file_signatures = self._read_file_signatures()
        return contents

    def _sync_all_files(self) -> None:
        # Make the files durable before we act on their contents: a failed or interrupted commit may
        # be readable although it is not on disk.
        #
        # Once a sync has failed, another sync is not enough, and the data must be written again.
        # Rewriting SQLite's write-ahead log suffices, because each commit stays there until SQLite
        # has moved it into the database and synced the database.
        #
        # Call this method before SQLite opens the files. It opens and closes them, and closing a
        # file releases all of the process's locks on it, including SQLite's.
        for path in map(self._suffixed_path, JOURNAL_SUFFIXES):
            if path.exists():
                self.files.rewrite(path)
        self.files.sync(self.path)
        self.files.sync_directory(self.path.parent)

    def _refuse_orphaned_journals(self) -> None:
        for journal in map(self._suffixed_path, JOURNAL_SUFFIXES):
            if self.files.exists(journal):
                raise CorruptStateError(
                    f"it is missing, while {journal.name}, which belongs to it, is there (move "
                    "that away, too)"
                )

    def _read_contents(self, database: sqlite3.Connection) -> StateFileContents:
        (check_result,) = database.execute("PRAGMA quick_check(1)").fetchone()
        if check_result != "ok":
            raise CorruptStateError(str(check_result))
        self._reset_caches()
        identity = _read_identity(database, self.path)
        encoded, self._incarnation_checksum = _only_row(
            database, "SELECT CAST(text AS BLOB), checksum FROM life"
        )
        incarnation = verify_row(("life",), encoded, self._incarnation_checksum)
        *votes, checksum = _only_row(
            database,
            "SELECT saves, instance, promised_number, promised_uid, accepted_number, accepted_uid, "
            "checksum FROM votes",
        )
        saves, instance, *ids = votes
        promised_id = ProposalID(*ids[:2])
        accepted_id = ProposalID(*ids[2:])
        value = None
        if accepted_id != LOWEST:
            value = self._links.load_accepted(database, instance).link
        verify_row(tuple(votes), self._checksums_covered_by_votes(), checksum)
        acceptor = build_acceptor_state(promised_id, accepted_id, value)
        self._links.load(database, instance)
        state = decode_votes(incarnation, self._read_snapshot(database, instance))
        state = replace(state, instance=instance, acceptor=acceptor)
        self._stored_incarnation = _incarnation_row(state)
        return StateFileContents(identity=identity, saves=saves, state=state)

    def _read_snapshot(self, database: sqlite3.Connection, until: int) -> Snapshot:
        """Load the checkpoint, and replay the later links whose numbers are below *until*."""
        *columns, encoded, checksum = _only_row(
            database,
            "SELECT instance, sessions_max, blocks_from, blocks_until, CAST(text AS BLOB), "
            "checksum FROM snapshot",
        )
        snapshot = decode_snapshot(verify_row(("snapshot", *columns), encoded, checksum))
        since, sessions_max, blocks_from, blocks_until = columns
        self._has_entries = is_keyed = blocks_from is not None
        first_block = blocks_from if is_keyed else blocks_until
        self._blocks.load(database, first_block, blocks_until, self.machine.kind)
        if is_keyed:
            snapshot = replace(snapshot, value=self._blocks.entries)
        self._checkpoint.record_checkpoint(since, len(encoded))
        self._checkpoint.is_outdated = sessions_max != self.sessions_max
        error_if_missing = f"it needs the links {since} to {until - 1}, and some are missing"
        encoded_links = list(read_rows(database, "link", range(since, until), error_if_missing))
        for number, encoded_link in enumerate(encoded_links, since):
            decided = DecidedLink(number=number, link=decode_link(encoded_link))
            self._checkpoint.record_link(decided.link, len(encoded_link))
            # Replay with the saved limit on client sessions, not the currently configured one. The
            # saved limit was in force when this link was first applied.
            snapshot = replay(snapshot, [decided], machine=self.machine, sessions_max=sessions_max)
        return snapshot

    @override
    def _newest_links(self, count: int) -> list[DecidedLink]:
        return [] if self._database is None else self._links.history(self._database, count)

    # -------------------------------------------------------------------------------------- writing

    @override
    def _write(self, save: Save, before: DurableState | None, saves: int) -> None:
        if self._database is None:
            self._create(save, saves)
            self._database = _connect(self.path)
            self._set_pragmas(self._database)
            self._file_signatures = self._read_file_signatures()
        else:
            self._write_changes(self._database, save, before, saves)
            # Note the files' new sizes and times. But if another program has replaced a file during
            # the commit, keep the old values, so that _is_in_place() notices it.
            signatures = []
            for old, new in zip(self._file_signatures, self._read_file_signatures(), strict=True):
                is_same_file = old is None or (new is not None and new.file_id == old.file_id)
                if is_same_file:
                    signatures.append(new)
                else:
                    signatures.append(old)
            self._file_signatures = signatures

    @override
    def _is_in_place(self) -> bool:
        return self._read_file_signatures() == self._file_signatures

    def _read_file_signatures(self) -> list[FileSignature | None]:
        return [
            self.files.signature(self.unresolved_path),
            self.files.signature(self._suffixed_path("-wal")),
        ]

    def _create(self, save: Save, saves: int) -> None:
        self._reset_caches()
        new = self._suffixed_path(TEMPORARY_SUFFIX)
        for suffix in JOURNAL_SUFFIXES:
            self.files.remove(self._suffixed_path(TEMPORARY_SUFFIX + suffix))
        self._create_temporary().close()
        with closing(sqlite3.connect(new, isolation_level=None)) as database:
            database.execute("PRAGMA synchronous = FULL")
            database.executescript(SCHEMA)
            identity = astuple(self.identity)
            database.execute("INSERT INTO identity VALUES (?, ?, ?, ?, ?)", identity)
            self._write_changes(database, save, None, saves)
        self.files.sync(new)
        self.files.rename(new, self.path)
        try:
            self.files.sync_directory(self.path.parent)
        except OSError:
            # The rename is not durable, so the file could vanish in a power cut. Remove the file,
            # so that a later run does not rely on it.
            self.files.remove(self.path)
            raise

    def _write_changes(
        self, database: sqlite3.Connection, save: Save, before: DurableState | None, saves: int
    ) -> None:
        state = save.state
        acceptor = save.state.acceptor
        database.execute("BEGIN IMMEDIATE")
        with database:  # This commits at the end, or rolls back after an exception.
            for link, size in self._links.put(database, save):
                # A link that is slow to replay counts as larger, so a checkpoint comes sooner.
                self._checkpoint.record_link(link, size + self._replay_penalty_bytes)
                self._replay_penalty_bytes = 0
            # Find out whether replaying the saved links would reproduce the new state. It would not
            # if the state machine's version has changed, because an upgrade may change any key.
            can_replay = (
                before is not None
                and is_replayable(save, before)
                and not switches_version(save, before)
            )
            self._advance_checkpoint(database, state, can_replay=can_replay)
            self._links.trim(database, needed_from=self._checkpoint.instance)
            if self._format != self.identity.format:
                self._format = self.identity.format
                database.execute("UPDATE identity SET format = ?", (self._format,))
            if self._stored_incarnation != _incarnation_row(state):
                self._put_incarnation(database, state)
            votes = (saves, state.instance, *acceptor.promised_id, *acceptor.accepted_id)
            database.execute(
                "INSERT OR REPLACE INTO votes VALUES (1, ?, ?, ?, ?, ?, ?, ?)",
                (*votes, row_checksum(votes, self._checksums_covered_by_votes())),
            )

    def _put_incarnation(self, database: sqlite3.Connection, state: DurableState) -> None:
        self._stored_incarnation = _incarnation_row(state)
        encoded = encode_votes(replace(state, instance=0, acceptor=AcceptorState()))
        self._incarnation_checksum = row_checksum(("life",), encoded)
        database.execute(
            "INSERT OR REPLACE INTO life VALUES (1, ?, ?)", (encoded, self._incarnation_checksum)
        )

    def _checksums_covered_by_votes(self) -> bytes:
        """
        Return the checksums of two rows: the one in ``life``, and the one with the accepted value.

        The checksum of the row in ``votes`` covers these two checksums. So an outdated version of
        either row is detected, even though its own checksum is valid.
        """
        accepted = self._links.accepted
        if accepted is None:
            return self._incarnation_checksum
        return self._incarnation_checksum + accepted.checksum

    def _advance_checkpoint(
        self, database: sqlite3.Connection, state: DurableState, *, can_replay: bool
    ) -> None:
        """Begin a checkpoint if one is due, and write all of it or its next chunk."""
        value = state.snapshot.value
        steps = self._checkpoint_steps
        is_needed = not can_replay or self._checkpoint.is_outdated
        is_due = steps is None and self._checkpoint.is_due()
        if is_needed or is_due or is_mostly_deleted(self._blocks.entries, value):
            steps = self._put_checkpoint(database, state, can_replay=can_replay)
        # Large collections are stored in chunks (pages), of which a short command may change many.
        # So a checkpoint of such a state may be spread over several saves. Any other checkpoint is
        # written whole, as earlier releases expect.
        has_pages = steps is not None and _may_have_pages(value)
        may_pause = not is_needed and (has_pages or self._checkpoint_steps is not None)
        self._checkpoint_steps = steps
        for _ in steps or ():
            if may_pause:
                return
        self._checkpoint_steps = None
        self._blocks.delete_garbage(database)

    def _put_checkpoint(
        self, database: sqlite3.Connection, state: DurableState, *, can_replay: bool
    ) -> Iterator[None]:
        """
        Write *state* as the new checkpoint, and yield wherever the work may pause.

        The checkpoint takes effect only when the generator ends.
        """
        snapshot = state.snapshot
        entries = keyed_entries(self.machine, snapshot.value)
        blocks_from = None
        links = self._checkpoint.links
        # Decide whether the changed keys can be found by looking only at the keys in the commands
        # since the last checkpoint. That requires, among other things, that the last checkpoint
        # stored its keys in the table ``blocks``.
        knows_changed_keys = can_replay and self._has_entries and not self._checkpoint.is_outdated
        self._checkpoint.begin_next()
        if entries is not None:
            keys = None
            if knows_changed_keys:
                keys = keys_used_by_links(links, self.machine, requests_max=entry_count(entries))
            pages = changed_pages(self._blocks.entries, entries, keys or ())
            changed_keys = None if keys is None else chain(keys, pages)
            yield from self._blocks.write_checkpoint(database, entries, changed_keys)
            blocks_from = self._blocks.first_live
            snapshot = replace(snapshot, value=None)
        # The state is no longer a map of keys, so delete the stored keys. This happens with the
        # default state machine, whose state is a single value while it has no keys.
        elif self._blocks.entries:
            yield from self._blocks.write_checkpoint(database, Map(), None)
        self._has_entries = entries is not None
        encoded = encode_snapshot(snapshot)
        columns = (state.instance, self.sessions_max, blocks_from, self._blocks.next_number)
        database.execute(
            "INSERT OR REPLACE INTO snapshot VALUES (1, ?, ?, ?, ?, ?, ?)",
            (*columns, encoded, row_checksum(("snapshot", *columns), encoded)),
        )
        interval_bytes = len(encoded)
        if _may_have_pages(entries):
            changed_bytes = self._blocks.changed_bytes or 0
            interval_bytes = max(interval_bytes, changed_bytes // PAGE_BYTES_PER_LINK_BYTE)
        self._checkpoint.record_checkpoint(state.instance, interval_bytes)

    def _set_pragmas(self, database: sqlite3.Connection) -> None:
        database.execute("PRAGMA journal_mode = WAL")
        database.execute("PRAGMA synchronous = FULL")
        database.execute("PRAGMA fullfsync = ON")  # For macOS, where fsync alone is not enough.

        # Let this connection move the write-ahead log into the database whenever the log reaches
        # *pages* pages. That number differs between servers, so that they do not all stall at the
        # same time.
        #
        # A second connection could move the log in the background, but SQLite 3.7.0 to 3.51.2 can
        # then corrupt the database: sqlite.org/wal.html#walresetbug.
        pages = WAL_PAGES + crc32(self.uid.encode()) % (WAL_PAGES // 4)
        database.execute(f"PRAGMA wal_autocheckpoint = {pages}")
        # Avoid extra writes. By default, some builds of SQLite, such as Debian's, overwrite all
        # deleted rows with zeros.
        database.execute("PRAGMA secure_delete = FAST")
        database.execute(f"PRAGMA journal_size_limit = {LOG_BYTES_MAX}")
        # Read something now, because SQLite opens its -wal file only at the first read.
        database.execute("SELECT format FROM identity").fetchall()

    @override
    def _close_file(self) -> None:
        database, self._database = self._database, None
        if database is not None:
            # Ignore errors from closing: whatever was committed is already on disk.
            with suppress(sqlite3.Error):
                database.close()


def _incarnation_row(state: DurableState) -> tuple[object, ...]:
    """Return what the table ``life`` holds of *state*."""
    return incarnation_fields(state), state.early_votes  # Pipelined votes on later links.


def _connect(path: Path) -> sqlite3.Connection:
    # mode=rw: never make a new database in the place of one that somebody just removed.
    uri = f"{path.absolute().as_uri()}?mode=rw"
    database = sqlite3.connect(uri, uri=True, isolation_level=None, check_same_thread=False)
    # Do not raise for invalid UTF-8. The row's checksum will reveal the damage.
    database.text_factory = partial(str, encoding="utf-8", errors="replace")
    return database


def _read_identity(database: sqlite3.Connection, path: Path) -> FileIdentity:
    """Read the identity row. Raises CorruptStateError, or StorageError for an unknown format."""
    rows = database.execute("SELECT format FROM identity").fetchall()
    if len(rows) != 1 or not isinstance(rows[0][0], int):
        raise CorruptStateError("it does not say which server's state it is")
    check_format_version(rows[0][0], path)
    version, cluster, uid, machine, file = database.execute(
        "SELECT format, cluster, uid, machine_kind, file FROM identity"
    ).fetchone()
    return FileIdentity(
        format=version, cluster=str(cluster), uid=str(uid), machine=str(machine), file=str(file)
    )


def _only_row(database: sqlite3.Connection, query: str) -> tuple[Any, ...]:
    """Return the only row of *query*; raise CorruptStateError unless there is exactly one."""
    rows: list[tuple[Any, ...]] = database.execute(query).fetchall()
    if len(rows) != 1:
        raise CorruptStateError("a part of the state is missing")
    return rows[0]


def _may_have_pages(state: object) -> bool:
    """Return whether *state* has the hidden entry for collections, or for databases 1 to 15."""
    return isinstance(state, Map) and (META_PAGE_KEY in state or OTHER_DATABASES_KEY in state)
