"""Moves the data between the cluster and an RDB file without a keeper: import, export, repair."""

import asyncio
import re
from collections.abc import Callable
from math import ceil
from os import fstat
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO

from multipaxos.valkey.child import Launch, check_file
from multipaxos.valkey.errors import KeeperError, ValkeyError
from multipaxos.valkey.records import (
    QUOTA_SHARE,
    QUOTA_SHARE_MAX,
    SILENCE_SECONDS,
    Space,
    cost_of_file,
)
from multipaxos.valkey.replay import Replay
from multipaxos.valkey.replication import RdbFile
from multipaxos.valkey.rescue import advice_in, is_other_file
from multipaxos.valkey.stored_log import StoredLog
from multipaxos.valkey.term import Term

END_MARK_BYTES = 40
"""``redis-cli --rdb -`` leaves a mark of this length after the file."""
NOT_ONLY_RDB = (
    "Only RDB files can be imported. Start a server on the append-only file, and fetch one with "
    "'redis-cli --rdb'"
)


async def import_file(stored: StoredLog, path: Path, launch: Launch) -> None:
    """Make the RDB file at *path* the first snapshot, if Valkey loads all of it."""
    with path.open("rb") as opened:
        head = await stored.head()
        if head is not None and head.snapshot is not None:
            raise KeeperError(
                f"the cluster already has the keys {stored.keys.prefix.decode()}*: choose another "
                "--name, or stop its keepers and delete those keys"
            )
        (note,) = await stored.get(stored.keys.erased)
        if note and is_other_file(path.name, note):
            raise KeeperError(
                "it is not the newest saved file, and may lack writes. If that one is lost, rename "
                f"this one. Otherwise, {advice_in(note)}"
            )
        file = _rdb_in(opened, path)
        limit = Space.of(await stored.status()).limit_bytes
        share = QUOTA_SHARE_MAX if note else QUOTA_SHARE  # A Valkey that was full must fit again.
        if (needed := cost_of_file(file.size) / share) > limit:
            raise KeeperError(
                f"it needs a quota of over {ceil(needed / 2**20)} MiB, and servers with four times "
                "that memory: raise the quota with 'multipaxos rules set quota_mib'"
            )
        await check_file(launch, file)
        try:
            # Valkey ignores what follows an RDB file. If nothing does, it needs the last byte.
            await check_file(launch, file._replace(size=file.size - 1))
        except ValkeyError:
            await (await Term.begin(stored, head, None)).replace_all(file)
        else:
            raise KeeperError(
                f"more follows its snapshot, as in an append-only file. {NOT_ONLY_RDB}"
            )


async def export(stored: StoredLog, file: IO[bytes], launch: Launch) -> list[str]:
    """Write the data into *file*, and return the writes that had to be skipped."""
    with Replay(launch) as replay:
        await replay.fetch(stored)
        await replay.write(file)
        return replay.skipped


async def repair(stored: StoredLog, launch: Launch, tell: Callable[[str], None]) -> int:
    """Replace the log by a snapshot. Call *tell* with each write that it lacks, and count them."""
    seen = await stored.head()
    await asyncio.sleep(SILENCE_SECONDS)
    with Replay(launch) as replay, TemporaryFile() as spool:
        if await stored.head() != seen or await replay.fetch(stored) != seen:
            raise KeeperError(
                "it has a primary, which stores a new snapshot if a standby needs one"
            )
        file = await replay.write(spool)
        for write in replay.skipped:
            tell(write)
        await (await Term.begin(stored, seen, None)).replace_all(file)
        return len(replay.skipped)


def _rdb_in(file: IO[bytes], path: Path) -> RdbFile:
    if not (file.seekable() and file.read(6).startswith((b"REDIS", b"VALKEY"))):
        raise KeeperError(f"it is no RDB file. {NOT_ONLY_RDB}")
    if path.name.endswith(".base.rdb"):
        for later in path.parent.glob("*.incr.aof"):
            if later.stat().st_size:
                raise KeeperError(f"it lacks the later writes in {later}. {NOT_ONLY_RDB}")
    size = fstat(file.fileno()).st_size
    file.seek(max(0, size - 2 * END_MARK_BYTES))
    has_mark = re.search(rb"(?s)\xff.{8}[0-9a-f]{40}\Z", file.read())
    return RdbFile(file, size - END_MARK_BYTES if has_mark else size)
