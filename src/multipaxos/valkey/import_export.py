"""Imports, exports and repairs the snapshot and log that hold a Valkey's data in the cluster."""

import asyncio
import re
from collections.abc import Callable
from math import ceil
from os import fstat
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO

from multipaxos.valkey.child_process import LaunchOptions, check_file
from multipaxos.valkey.deletion_recovery import advice_from_notice, has_other_offset_than_notice
from multipaxos.valkey.errors import KeeperError, ValkeyError
from multipaxos.valkey.replay import Replay
from multipaxos.valkey.replication import RdbFile
from multipaxos.valkey.stored_format import (
    FAILOVER_SECONDS,
    QUOTA_FRACTION,
    QUOTA_FRACTION_MAX,
    ClusterSpace,
    snapshot_quota_cost,
)
from multipaxos.valkey.stored_log import StoredLog
from multipaxos.valkey.term import Term

END_MARK_BYTES = 40
"""``redis-cli --rdb -`` leaves a mark of this length after the file."""
ONLY_RDB_ADVICE = (
    "Only RDB files can be imported. Start a server on the append-only file, and fetch one with "
    "'redis-cli --rdb'"
)


async def import_file(stored_log: StoredLog, path: Path, launch: LaunchOptions) -> None:
    """Make the RDB file at *path* the first snapshot, if Valkey loads all of it."""
    with path.open("rb") as source:
        head = await stored_log.head()
        if head is not None and head.snapshot is not None:
            raise KeeperError(
                f"the cluster already has the keys {stored_log.keys.prefix.decode()}*: choose "
                "another --name, or stop its keepers and delete those keys"
            )
        # After an accidental deletion, the keepers save their data to files, and name the newest
        # file in this notice.
        (notice,) = await stored_log.get(stored_log.keys.deletion_notice)
        if notice and has_other_offset_than_notice(path.name, notice):
            raise KeeperError(
                "it is not the newest saved file, and may lack writes. If that one is lost, rename "
                f"this one. Otherwise, {advice_from_notice(notice)}"
            )
        file = _as_rdb_file(source, path)
        limit = ClusterSpace.from_status(await stored_log.status()).limit_bytes
        # Only a fraction of the storage quota may be used, to leave space for the next snapshot.
        # After a deletion, even the data of a Valkey that was full must fit again.
        fraction = QUOTA_FRACTION_MAX if notice else QUOTA_FRACTION
        needed = snapshot_quota_cost(file.size) / fraction
        if needed > limit:
            raise KeeperError(
                f"it needs a quota of over {ceil(needed / 2**20)} MiB, and servers with four times "
                "that memory: raise the quota with 'multipaxos rules set quota_mib'"
            )
        await check_file(launch, file)
        try:
            # Valkey ignores what follows an RDB file. If nothing does, it needs the last byte.
            await check_file(launch, file._replace(size=file.size - 1))
        except ValkeyError:
            # A new term fences off any earlier writer of the log.
            term = await Term.begin(stored_log, head, primary=None)
            await term.replace_all(file)
        else:
            raise KeeperError(
                f"more follows its snapshot, as in an append-only file. {ONLY_RDB_ADVICE}"
            )


async def export(stored_log: StoredLog, file: IO[bytes], launch: LaunchOptions) -> list[str]:
    """Write the data into *file*, and return the writes that had to be skipped."""
    with Replay(launch) as replay:
        await replay.fetch(stored_log)
        await replay.write(file)
        return replay.skipped


async def repair(
    stored_log: StoredLog, launch: LaunchOptions, on_skipped: Callable[[str], None]
) -> int:
    """Replace the log by a snapshot. Pass each skipped write to *on_skipped*; return the count."""
    seen_head = await stored_log.head()
    await asyncio.sleep(FAILOVER_SECONDS)
    with Replay(launch) as replay, TemporaryFile() as spool:
        if await stored_log.head() != seen_head or await replay.fetch(stored_log) != seen_head:
            raise KeeperError(
                "it has a primary, which stores a new snapshot if a standby needs one"
            )
        file = await replay.write(spool)
        for write in replay.skipped:
            on_skipped(write)
        term = await Term.begin(stored_log, seen_head, primary=None)
        await term.replace_all(file)
        return len(replay.skipped)


def _as_rdb_file(file: IO[bytes], path: Path) -> RdbFile:
    if not (file.seekable() and file.read(6).startswith((b"REDIS", b"VALKEY"))):
        raise KeeperError(f"it is not an RDB file. {ONLY_RDB_ADVICE}")
    if path.name.endswith(".base.rdb"):
        for aof_path in path.parent.glob("*.incr.aof"):
            if aof_path.stat().st_size:
                raise KeeperError(f"it lacks the later writes in {aof_path}. {ONLY_RDB_ADVICE}")
    size = fstat(file.fileno()).st_size
    file.seek(max(0, size - 2 * END_MARK_BYTES))
    has_mark = re.search(rb"(?s)\xff.{8}[0-9a-f]{40}\Z", file.read())
    if has_mark:
        size -= END_MARK_BYTES
    return RdbFile(file, size)
