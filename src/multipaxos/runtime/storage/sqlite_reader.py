"""
Reads ``<uid>.sqlite3``, the SQLite database in which releases up to 0.14.0 could store a state.

These tables have one row each:

- ``identity`` says whose state it is.
- ``life`` has the fields that rarely change, such as the server's incarnation.
- ``votes`` has the Paxos promise and acceptance, the link in progress, and the number of saves.
- ``snapshot`` has a checkpoint of the replicated state, without its keys.

The table ``blocks`` has the checkpoint's keys. The table ``links`` has the decided links, and the
value that the server has accepted for the link in progress. The latest commits may be in
``<uid>.sqlite3-wal``, which SQLite moves into the database when the reader closes it.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any

from composable_paxos import LOWEST, ProposalID
from multipaxos.chain.links import DecidedLink, DurableState, Snapshot
from multipaxos.machines.keyspace.flat_view import StateBuilder
from multipaxos.machines.loader import is_built_in_kind
from multipaxos.machines.state_machine import StateMachine
from multipaxos.runtime.codec import decode_link, decode_snapshot, decode_votes
from multipaxos.runtime.storage.base import (
    CorruptStateError,
    FileIdentity,
    StateFileContents,
    build_acceptor_state,
    check_format_version,
)
from multipaxos.runtime.storage.blocks import read_block
from multipaxos.runtime.storage.file_system import FileSystem
from multipaxos.runtime.storage.history import RecentLinks, replay
from multipaxos.system.gc_suspension import no_garbage_collection

CORRUPTION_CODES = {sqlite3.SQLITE_ERROR, sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}
"""SQLite's error codes for a damaged file; SQLITE_ERROR means a missing table."""
DUMMY_JOURNAL_PREFIX = b"This server's state is in the file whose name ends in .state"
"""Releases up to 0.14.0 left a journal with this text beside each log, to keep 0.1.0 out."""


def read_sqlite(
    path: Path, files: FileSystem, history: RecentLinks, machine: StateMachine
) -> StateFileContents:
    """Return the state in the database at *path*, and add its decided links to *history*."""
    if path.stat().st_size == 0:
        # Refuse an empty file here, because SQLite would treat it as a new database.
        raise CorruptStateError("it is empty")
    _prepare_files(path, files)
    try:
        # mode=rw: never make a new database in the place of one that somebody just removed.
        with closing(sqlite3.connect(f"{path.as_uri()}?mode=rw", uri=True)) as database:
            # Do not raise for invalid UTF-8. The row's checksum will reveal the damage.
            database.text_factory = partial(str, encoding="utf-8", errors="replace")
            database.execute("PRAGMA synchronous = FULL")
            database.execute("PRAGMA fullfsync = ON")  # For macOS, where fsync is not enough.
            (check_result,) = database.execute("PRAGMA quick_check(1)").fetchone()
            if check_result != "ok":
                raise CorruptStateError(str(check_result))
            identity = _read_identity(database, path)
            state, saves = _read_state(database, machine)
            _read_history(database, state.instance, history)
    except sqlite3.Error as error:
        primary_code = error.sqlite_errorcode & 0xFF
        if primary_code in CORRUPTION_CODES:
            raise CorruptStateError(str(error)) from error
        raise OSError(str(error)) from error
    return StateFileContents(identity=identity, saves=saves, state=state)


def _prepare_files(path: Path, files: FileSystem) -> None:
    """Remove a dummy journal, and make the database durable as it reads now."""
    journal = Path(f"{path}-journal")
    with suppress(FileNotFoundError):
        if files.read(journal).startswith(DUMMY_JOURNAL_PREFIX):
            files.remove(journal)
    # A failed or interrupted commit may be readable although it is not on disk. Once a sync has
    # failed, another sync is not enough, and the data must be written again. Rewriting the journals
    # suffices, because each commit stays there until SQLite has synced it in the database.
    for file in (Path(f"{path}-wal"), journal):
        if files.exists(file):
            files.rewrite(file)
    files.sync(path)
    files.sync_directory(path.parent)


def _read_identity(database: sqlite3.Connection, path: Path) -> FileIdentity:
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


def _read_state(database: sqlite3.Connection, machine: StateMachine) -> tuple[DurableState, int]:
    """Return the server's state, and how often it was saved."""
    encoded, life_checksum = _only_row(database, "SELECT CAST(text AS BLOB), checksum FROM life")
    incarnation = _verified(("life",), encoded, life_checksum)
    *votes, checksum = _only_row(
        database,
        "SELECT saves, instance, promised_number, promised_uid, accepted_number, accepted_uid, "
        "checksum FROM votes",
    )
    saves, instance, *ids = votes
    promised_id = ProposalID(*ids[:2])
    accepted_id = ProposalID(*ids[2:])
    # The votes' checksum covers those of the incarnation and of the accepted value. So an outdated
    # version of either row is detected, even though its own checksum is valid.
    covered_checksums = life_checksum
    value = None
    if accepted_id != LOWEST:
        error_if_missing = "the value that it accepted is missing"
        (encoded,) = _read_rows(database, "link", instance, instance + 1, error_if_missing)
        value = decode_link(encoded)
        covered_checksums += _checksum(("link", instance), encoded)
    _verified(tuple(votes), covered_checksums, checksum)
    acceptor = build_acceptor_state(promised_id, accepted_id, value)
    state = decode_votes(incarnation, _read_snapshot(database, instance, machine))
    return replace(state, instance=instance, acceptor=acceptor), saves


def _read_snapshot(database: sqlite3.Connection, until: int, machine: StateMachine) -> Snapshot:
    """Load the checkpoint, and replay the later links whose numbers are below *until*."""
    *columns, encoded, checksum = _only_row(
        database,
        "SELECT instance, sessions_max, blocks_from, blocks_until, CAST(text AS BLOB), "
        "checksum FROM snapshot",
    )
    snapshot = decode_snapshot(_verified(("snapshot", *columns), encoded, checksum))
    since, sessions_max, blocks_from, blocks_until = columns
    if blocks_from is not None:
        entries = StateBuilder(packs=is_built_in_kind(machine.kind))
        error_if_missing = "entries of the state are missing"
        with no_garbage_collection():
            for block in _read_rows(database, "block", blocks_from, blocks_until, error_if_missing):
                read_block(block, entries)
            snapshot = replace(snapshot, value=entries.finish())
    error_if_missing = f"it needs the links {since} to {until - 1}, and some are missing"
    encoded_links = list(_read_rows(database, "link", since, until, error_if_missing))
    for number, encoded_link in enumerate(encoded_links, since):
        decided = DecidedLink(number=number, link=decode_link(encoded_link))
        # Replay with the saved limit on client sessions, not the currently configured one. The
        # saved limit was in force when this link was first applied.
        snapshot = replay(snapshot, [decided], machine=machine, sessions_max=sessions_max)
    return snapshot


def _read_history(database: sqlite3.Connection, until: int, history: RecentLinks) -> None:
    """Add the links below *until* to *history*. The state does not need a damaged one."""
    for number, encoded, checksum in _select(database, "link", 0, until):
        if _checksum(("link", number), encoded) == checksum:
            history.add((number, encoded))


def _only_row(database: sqlite3.Connection, query: str) -> tuple[Any, ...]:
    rows: list[tuple[Any, ...]] = database.execute(query).fetchall()
    if len(rows) != 1:
        raise CorruptStateError("a part of the state is missing")
    return rows[0]


def _read_rows(
    database: sqlite3.Connection, kind: str, first: int, until: int, error_if_missing: str
) -> Iterator[bytes]:
    """Yield the payload of each "link" or "block" from number *first* on, and below *until*."""
    count = 0
    for number, encoded, checksum in _select(database, kind, first, until):
        count += 1
        yield _verified((kind, number), encoded, checksum)
    if count != until - first:
        raise CorruptStateError(error_if_missing)


def _select(database: sqlite3.Connection, kind: str, first: int, until: int) -> sqlite3.Cursor:
    query = (
        f"SELECT number, CAST(text AS BLOB), checksum FROM {kind}s "  # noqa: S608 - a constant
        "WHERE number >= ? AND number < ? ORDER BY number"
    )
    return database.execute(query, (first, until))


def _checksum(columns: tuple[object, ...], encoded: bytes) -> bytes:
    """Return a row's checksum. It covers the other *columns*, so a misplaced row is detected."""
    return sha256(repr(columns).encode() + encoded).digest()


def _verified(columns: tuple[object, ...], encoded: object, checksum: object) -> bytes:
    """Return a row's *encoded* payload if *checksum* matches, or raise CorruptStateError."""
    if not isinstance(encoded, bytes) or _checksum(columns, encoded) != checksum:
        raise CorruptStateError("its checksum is wrong")
    return encoded
