"""
Stores links in SQLite, and tracks when a state checkpoint is due.

Each link is written once: when this server accepts it in Paxos, or when it is decided. The state
that results from the links is written only occasionally, as a checkpoint.

Some links only grant or renew the master's lease. Old renewals are merged to save space.
"""

import sqlite3
from binascii import crc32
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from hashlib import sha256

from composable_paxos import LOWEST
from multipaxos.chain.effects import Save
from multipaxos.chain.links import DecidedLink, DurableState, Link, NewMaster, Updates
from multipaxos.runtime.codec import decode_link, encode_link
from multipaxos.runtime.storage.base import CorruptStateError
from multipaxos.runtime.storage.history import merge_renewal, merge_renewals, unmerged_max

CHECKPOINT_BYTES_MIN = 512 * 1024
"""
The minimum number of bytes of new links between two checkpoints.

A smaller amount is not worth a checkpoint, because it can be replayed quickly after a restart.
"""
LARGE_ARGUMENT_BYTES = 11 * 1024
"""
The threshold for large values, in bytes.

Links count as large if the average size of their commands' arguments exceeds this threshold.
"""
LARGE_VALUES_CHECKPOINT_BYTES = 16 * 2**20
"""
The minimum number of bytes of new links between two checkpoints, if the links hold large values.

It is higher than CHECKPOINT_BYTES_MIN for two reasons. Large values replay faster per byte. And a
checkpoint after each large value would write every such value twice.
"""
HISTORY_BYTES_MAX = 64 * 1024 * 1024
"""
The limit on the total size of the stored links, in bytes.

Above it, old links are deleted even if that leaves fewer than the configured number of links.
"""
DELETE_BATCH_SIZE = 16
"""
The number of old links that are deleted in one batch.

Deleting them one per save would cost every save the write of an extra SQLite page.
"""
IS_LEASE_SQL = """length(text) <= 128 AND substr(text, 1, 16) = CAST('{"kind":"master"' AS BLOB)"""
"""
An SQL condition for rows that hold a master's lease. It tests the length first, to skip large rows.
"""


def row_checksum(columns: tuple[object, ...], encoded: bytes = b"") -> bytes:
    """
    Return the checksum of a row, from its *encoded* payload and its other *columns*.

    The columns identify the row, so a misplaced row is detected too. The checksum is SHA-256.
    CRC-32 would be three times as fast, but would miss one corruption in four billion.
    """
    checksum = sha256(repr(columns).encode())
    checksum.update(encoded)
    return checksum.digest()


def verify_row(columns: tuple[object, ...], encoded: object, checksum: object) -> bytes:
    """Return a row's *encoded* payload if *checksum* matches, or raise CorruptStateError."""
    if not isinstance(encoded, bytes) or row_checksum(columns, encoded) != checksum:
        raise CorruptStateError("its checksum is wrong")
    return encoded


class CheckpointTracker:
    """Tracks the checkpoint on disk and the links since then, to tell when the next one is due."""

    def __init__(self, *, uid: str, is_keyed: bool) -> None:
        """Start without a checkpoint. The server's id *uid* seeds the timing of its checkpoints."""
        # Each server multiplies the threshold for a checkpoint by a factor of its own. Otherwise
        # all servers would write their checkpoints at the same link, and clients would stall.
        jitter_bytes = crc32(uid.encode()) % CHECKPOINT_BYTES_MIN
        self._jitter_factor = 1 + jitter_bytes / (2 * CHECKPOINT_BYTES_MIN)
        self._is_keyed = is_keyed
        """Whether the state is a key-value map."""
        self.instance = 0
        """The checkpoint holds the state after all links below this number."""
        self.is_outdated = False
        """Whether a setting that affects replaying has changed since the checkpoint was written."""
        self.links: list[Link] = []
        """The links since the checkpoint. They are kept only if the state is a key-value map."""
        self._links_bytes = 0
        self._argument_count = 0
        """The number of command names and arguments in the links since the checkpoint."""
        self._interval_bytes = 0
        """The minimum number of bytes of new links to wait for before the next checkpoint."""

    def is_due(self) -> bool:
        """Return whether the checkpoint is outdated, or the links after it have grown too large."""
        are_large = self._links_bytes > LARGE_ARGUMENT_BYTES * self._argument_count
        bytes_min = LARGE_VALUES_CHECKPOINT_BYTES if are_large else CHECKPOINT_BYTES_MIN
        threshold_bytes = max(self._interval_bytes, bytes_min) * self._jitter_factor
        return self.is_outdated or self._links_bytes > threshold_bytes

    def record_link(self, link: Link, size: int) -> None:
        """Record another *link* of *size* bytes after the checkpoint."""
        if self._is_keyed:
            self.links.append(link)
        self._links_bytes += size
        updates = link.updates if isinstance(link, Updates) else ()  # Its client requests.
        self._argument_count += 1 + sum(len(update.command) for update in updates)

    def begin_next(self) -> None:
        """Reset the counts, because the checkpoint that begins now covers all links so far."""
        self.is_outdated = False
        self.links = []
        self._links_bytes = self._argument_count = 0

    def record_checkpoint(self, instance: int, size: int) -> None:
        """
        Record a complete checkpoint, which holds the state after all links below *instance*.

        The next checkpoint is not due before *size* bytes of further links.
        """
        self.instance = instance
        self._interval_bytes = size


@dataclass(frozen=True, slots=True)
class AcceptedRow:
    """The row of a link that this server has accepted in Paxos, but that is not yet decided."""

    number: int
    link: Link
    encoded: bytes
    checksum: bytes


class LinkRows:
    """
    The table of links: the decided ones, and the one that is accepted but not yet decided.

    The accepted link usually becomes the next decided one. Its row is then not written again.
    """

    def __init__(self, *, history_max: int) -> None:
        """Keep *history_max* decided links, plus any needed for replay."""
        self.history_max = history_max
        self._unmerged_max = unmerged_max(history_max)
        """The number of newest links among which lease renewals are not merged."""
        self.accepted: AcceptedRow | None = None
        """The row of the accepted value, if there is one."""
        self._newest_number = -1
        """The number of the newest decided link; -1 if there is none."""
        self._last_decided: DecidedLink | None = None
        """The newest decided link, if it is known."""
        self._oldest_number = 0
        """No row has a lower number than this."""
        self._merged_until = 0
        """Below this number, leases have been merged with their renewals."""
        self._bytes = 0
        """The total size of the stored links' JSON texts, in bytes."""
        self._count = 0
        """The number of decided links, counting a lease and its consecutive renewals as one."""

    # -------------------------------------------------------------------------------------- reading

    def load(self, database: sqlite3.Connection, instance: int) -> None:
        """
        Initialize this object's counters from the table of links.

        *instance* is the number of the first link that is not yet decided.
        """
        oldest, size = database.execute(
            "SELECT min(number), total(length(text)) FROM links"
        ).fetchone()
        newest, count = database.execute(
            "SELECT max(number), count(*) FROM links WHERE number < ?", (instance,)
        ).fetchone()
        self._oldest_number = self._merged_until = oldest or 0
        self._bytes = int(size)
        self._newest_number = -1 if newest is None else newest
        leases = _select_intact_links(
            database, f"WHERE number < ? AND {IS_LEASE_SQL} ORDER BY number", (instance,)
        )
        self._count = count - len(leases) + len(merge_renewals(leases))
        self._last_decided = None
        if leases and leases[-1].number == newest:
            self._last_decided = leases[-1]

    def load_accepted(self, database: sqlite3.Connection, number: int) -> AcceptedRow:
        """Return the row of the value accepted for link *number*. Raises CorruptStateError."""
        error_if_missing = "the value that it accepted is missing"
        (encoded,) = read_rows(database, "link", range(number, number + 1), error_if_missing)
        checksum = row_checksum(("link", number), encoded)
        self.accepted = AcceptedRow(number, decode_link(encoded), encoded, checksum)
        return self.accepted

    def history(self, database: sqlite3.Connection, count: int) -> list[DecidedLink]:
        """Return the newest *count* decided links, oldest first."""
        unmerged_from = self._newest_number - self._unmerged_max + 1
        newest_first: list[DecidedLink] = []
        clause = "WHERE number <= ? ORDER BY number DESC"
        with closing(_select(database, "link", clause, (self._newest_number,))) as rows:
            for number, encoded, checksum in rows:
                verified = verify_row(("link", number), encoded, checksum)
                link = DecidedLink(number=number, link=decode_link(verified))
                after = newest_first[-1] if newest_first else None
                merged = None
                if after is not None and after.number < unmerged_from:
                    merged = merge_renewal(link, after)
                if merged is not None:
                    newest_first[-1] = merged
                elif len(newest_first) < min(count, self.history_max):
                    newest_first.append(link)
                else:
                    break
        return newest_first[::-1]

    # -------------------------------------------------------------------------------------- writing

    def put(self, database: sqlite3.Connection, save: Save) -> list[tuple[Link, int]]:
        """
        Write the links that are not stored yet. *save* is the replica's request to persist state.

        Return all decided links in *save*, each paired with its size in bytes.
        """
        undecided = self.accepted
        links = []
        for decided in save.decided:
            encoded = encode_link(decided.link)
            links.append((decided.link, len(encoded)))
            self._newest_number = max(self._newest_number, decided.number)
            # A NewMaster link grants or renews a lease.
            last = self._last_decided if isinstance(decided.link, NewMaster) else None
            if last is None or merge_renewal(last, decided) is None:
                self._count += 1
            self._last_decided = decided
            if undecided is not None and undecided.number == decided.number:
                row, undecided = undecided, None
                if row.encoded == encoded:
                    continue
                self._drop(database, row.number, row.encoded)
            checksum = row_checksum(("link", decided.number), encoded)
            self._put(database, decided.number, encoded, checksum)
        accepted = _accepted_row(save.state, undecided)
        if accepted is not undecided:
            if undecided is not None:
                # Delete the row of the link that was accepted earlier: it was never decided.
                self._drop(database, undecided.number, undecided.encoded)
            if accepted is not None:
                self._put(database, accepted.number, accepted.encoded, accepted.checksum)
        self.accepted = accepted
        return links

    def trim(self, database: sqlite3.Connection, *, needed_from: int) -> None:
        """
        Shrink the history by one batch: merge leases with their renewals, and delete old links.

        Links from number *needed_from* on are left alone.
        """
        is_large = self._bytes > HISTORY_BYTES_MAX
        batch_size = 1 if is_large else DELETE_BATCH_SIZE
        until = needed_from
        if not is_large:
            until = min(until, self._newest_number - self._unmerged_max + 1)
        if until - 1 - self._merged_until >= batch_size:
            self._merge_renewals(database, until)
        has_too_many = self._count - self.history_max >= DELETE_BATCH_SIZE
        if (is_large or has_too_many) and self._oldest_number < self._merged_until:
            self._delete_oldest(database)

    def _merge_renewals(self, database: sqlite3.Connection, until: int) -> None:
        """Merge the next batch of leases with their renewals. Stop before link number *until*."""
        clause = f"WHERE number >= ? AND number < ? AND {IS_LEASE_SQL} ORDER BY number LIMIT ?"
        limit = DELETE_BATCH_SIZE + 1
        leases = _select_intact_links(database, clause, (self._merged_until, until, limit))
        # Let the next call start at the last link examined here, because the link after that one
        # may be its renewal.
        self._merged_until = leases[-1].number if len(leases) == limit else until - 1
        merged = merge_renewals(leases)
        for link in set(leases).difference(merged):
            self._drop(database, link.number, encode_link(link.link))
        for link in set(merged).difference(leases):
            encoded = encode_link(link.link)
            self._put(database, link.number, encoded, row_checksum(("link", link.number), encoded))

    def _delete_oldest(self, database: sqlite3.Connection) -> None:
        deleted = database.execute(
            "SELECT number, length(text) FROM links WHERE number < ? ORDER BY number LIMIT ?",
            (self._merged_until, DELETE_BATCH_SIZE),
        ).fetchall()
        if len(deleted) == DELETE_BATCH_SIZE:
            last_deleted_number, _ = deleted[-1]
            self._oldest_number = last_deleted_number + 1
        else:
            self._oldest_number = self._merged_until
        self._bytes -= sum(size for _, size in deleted)
        self._count -= len(deleted)
        database.execute("DELETE FROM links WHERE number < ?", (self._oldest_number,))

    def _put(
        self, database: sqlite3.Connection, number: int, encoded: bytes, checksum: bytes
    ) -> None:
        self._bytes += len(encoded)
        database.execute(
            "INSERT OR REPLACE INTO links VALUES (?, ?, ?)", (number, encoded, checksum)
        )

    def _drop(self, database: sqlite3.Connection, number: int, encoded: bytes) -> None:
        self._bytes -= len(encoded)
        database.execute("DELETE FROM links WHERE number = ?", (number,))


def _accepted_row(state: DurableState, row: AcceptedRow | None) -> AcceptedRow | None:
    """Return the row for the accepted value of *state*, reusing *row* if it matches."""
    if state.acceptor.accepted_id == LOWEST:  # Nothing has been accepted.
        return None
    number = state.instance
    link = state.acceptor.accepted_value
    if row is not None and row.number == number and row.link is link:
        return row
    encoded = encode_link(link)
    if row is not None and row.number == number and row.encoded == encoded:
        return row
    return AcceptedRow(number, link, encoded, row_checksum(("link", number), encoded))


def read_rows(
    database: sqlite3.Connection, kind: str, numbers: range, error_if_missing: str
) -> Iterator[bytes]:
    """
    Yield the payload of each row whose number is in *numbers*.

    *kind* selects the table: "link", or "block" for the chunks of a checkpoint. If any row is
    absent, raise CorruptStateError with the message *error_if_missing*.
    """
    clause = "WHERE number >= ? AND number < ? ORDER BY number"
    count = 0
    with closing(_select(database, kind, clause, (numbers.start, numbers.stop))) as rows:
        for number, encoded, checksum in rows:
            count += 1
            yield verify_row((kind, number), encoded, checksum)
    if count != numbers.stop - numbers.start:
        raise CorruptStateError(error_if_missing)


def _select_intact_links(
    database: sqlite3.Connection, clause: str, parameters: tuple[int, ...]
) -> list[DecidedLink]:
    """
    Return the links that match the SQL *clause*.

    Damaged rows are skipped here. They cause an error only when they are needed elsewhere.
    """
    return [
        DecidedLink(number=number, link=decode_link(encoded))
        for number, encoded, checksum in _select(database, "link", clause, parameters)
        if row_checksum(("link", number), encoded) == checksum
    ]


def _select(
    database: sqlite3.Connection, kind: str, clause: str, parameters: tuple[int, ...]
) -> sqlite3.Cursor:
    # The interpolated parts are constants of this package, never outside input.
    query = f"SELECT number, CAST(text AS BLOB), checksum FROM {kind}s {clause}"  # noqa: S608
    return database.execute(query, parameters)
