"""
Saves a Valkey's data when somebody has deleted its snapshot and log from the cluster.

The running Valkeys then have the last copies. Each keeper saves its copy to a file, and stops
serving. A deletion notice in the cluster names the newest file, and prevents other keepers from
starting with empty data. If the notice is deleted too, each keeper writes it again from its files,
even after a restart.

The operator imports that file. No keeper does so by itself, because it cannot tell whether a later
primary has had more writes.
"""

import asyncio
import re
import shlex
import socket
from contextlib import suppress
from pathlib import Path

from multipaxos.front_end.log import Log
from multipaxos.valkey import saved_files
from multipaxos.valkey.control import Valkey
from multipaxos.valkey.errors import ValkeyError
from multipaxos.valkey.head_monitor import HeadMonitor
from multipaxos.valkey.saved_files import SAVED_NAME, SavedFileMetadata
from multipaxos.valkey.stored_format import EMPTY_RDB, LogHead
from multipaxos.valkey.stored_log import KEYS_PER_CALL, RESERVE_TTL_OPTION, StoredLog

RETRY_SECONDS = 10.0
CHECK_SECONDS = 5.0
"""The timeout of each call with which a stopping keeper checks that the cluster has its data."""
KEYS_DELETED = "its keys were deleted from the cluster"
NO_FILE_NOTICE = f"{0:020} restore a backup, as no keeper has saved the data yet".encode()
"""A notice begins with its file's offset. A keeper replaces only a notice that sorts lower."""
UNFINISHED_IMPORT = "an import has begun, and not ended"
_NOTICE = re.compile(rb"(?s)(?:(\d{20}) )?(?:(\d{20}) )?(.*)")
"""A saved file's offset and write count, and the advice. Release 0.9.0 omits the write count."""


class DeletionRecovery:
    """Guards the data of one keeper. *command* is its command line, for messages."""

    def __init__(self, stored_log: StoredLog, monitor: HeadMonitor, log: Log, command: str) -> None:
        self.problem = ""
        """Why this keeper serves nobody, and what to do; empty if all is well."""
        self._stored_log = stored_log
        self._monitor = monitor
        self._log = log
        self._command = command

    async def save_if_last_copy(self, valkey: Valkey, head: LogHead) -> None:
        """Write the data of *valkey*, whose last *head* is given, if the cluster has lost it."""
        while await self._monitor.poll() is None or self._monitor.is_erased:
            try:
                path, metadata = await saved_files.save(
                    valkey, self._stored_log.name, head, self._monitor
                )
                if self._monitor.is_erased:
                    saved_files.write_metadata(path, metadata)
            except (OSError, ValkeyError) as error:
                self._report_problem(
                    f"{KEYS_DELETED}, and it cannot save its copy. Do not stop it: {error}"
                )
                if self._monitor.is_erased:
                    host = socket.gethostname()
                    advice = f"see the log of the keeper on {host}, which cannot save its copy"
                    await self._publish(f"{0:020} {advice}".encode(errors="replace"))
                    await asyncio.sleep(RETRY_SECONDS)
                    continue
            else:
                message = f"has saved its data, which the cluster no longer has, in {path}"
                self._log.warning_event("saved", message, path=str(path), offset=metadata.offset)
                if self._monitor.is_erased:
                    await self._publish(self._notice_for_file(path, metadata))
            return

    async def is_stored(self) -> bool:
        """Return whether the cluster confirms in time that it has all snapshot and log chunks."""
        stored_log = self._stored_log
        clock = asyncio.get_running_loop().time
        with suppress(TimeoutError):
            async with asyncio.timeout(CHECK_SECONDS) as limit:
                while head := await self._monitor.poll():
                    keys = [*map(stored_log.keys.snapshot_chunk, head.parts.live)]
                    keys += map(stored_log.keys.log_chunk, head.pieces.live)
                    for start in range(0, len(keys), KEYS_PER_CALL):
                        limit.reschedule(clock() + CHECK_SECONDS)
                        if not await stored_log.has_all(keys[start : start + KEYS_PER_CALL]):
                            break
                    else:
                        return not self._monitor.is_erased
                    # A key is missing. Check again if a new snapshot may have made it obsolete.
                    current_head = await stored_log.head()
                    if current_head and current_head.snapshot == head.snapshot:
                        break
        return False

    async def save_as_precaution(self, valkey: Valkey, head: LogHead) -> None:
        """Write the data of *valkey* before a stop, because the cluster may have lost it."""
        reason = "cannot make sure that the cluster has its data"
        try:
            path, metadata = await saved_files.save(
                valkey, self._stored_log.name, head, self._monitor
            )
            saved_files.write_metadata(path, metadata)
        except (OSError, ValkeyError) as error:
            self._log.warning_event("not saved", f"{reason}, and cannot save a copy: {error}")
        else:
            message = f"{reason}, so it has saved a copy in {path}"
            self._log.warning_event("saved", message, path=str(path), offset=metadata.offset)

    def forget_saved_rdb_files(self, head: LogHead) -> None:
        """Stop tracking the saved files, once Valkey has loaded the cluster's data up to *head*."""
        for path, metadata in saved_files.list_saved(self._stored_log.name):
            with suppress(OSError):
                path.with_suffix(saved_files.METADATA_SUFFIX).unlink()
                if metadata.is_redundant(self._monitor.chain, head):
                    path.unlink()
                else:
                    self._log.info_event(
                        "loaded", f"has loaded the data, and keeps {path} until you delete it"
                    )

    async def wait_for_data(self) -> None:
        """Wait for an import, if the keys were deleted or an import has begun."""
        stored_log = self._stored_log
        monitor = self._monitor
        is_importing = False
        keys = stored_log.keys
        how_to_reset = (
            "To begin empty, stop all keepers, and delete the files that they have saved and the "
            f"prefix {keys.prefix.decode()}"
        )
        while is_blank(head := await monitor.poll()):
            local_notice = self._local_notice(head)
            if not local_notice and monitor.is_erased:
                local_notice = NO_FILE_NOTICE
            if local_notice:
                await self._publish(local_notice)
            first_staged_chunk = head.parts.end if head else 0
            # The ballast key only reserves space. If it exists without a head, keys were deleted.
            notice, raw_head, ballast, chunk = await stored_log.get(
                keys.deletion_notice,
                keys.head,
                keys.ballast,
                keys.snapshot_chunk(first_staged_chunk),
            )
            # A second import deletes the chunks of the first, before it stores its own.
            is_importing |= chunk not in (None, EMPTY_RDB)
            is_importing &= head is not None and head.snapshot is None
            if notice is not None or local_notice or (raw_head is None and ballast is not None):
                advice = advice_from_notice(notice or local_notice or NO_FILE_NOTICE)
                self._report_problem(f"{KEYS_DELETED}. {how_to_reset}. Otherwise, {advice}")
            elif is_importing:
                self._report_problem(
                    f"{UNFINISHED_IMPORT}. {how_to_reset}. Otherwise wait, or repeat the import"
                )
            else:
                break
            await asyncio.sleep(0.5)
        monitor.is_erased = False
        self.problem = ""

    def _local_notice(self, head: LogHead | None) -> bytes | None:
        """Return the notice for the newest file on this host that the cluster lacks, if any."""
        notices = [
            self._notice_for_file(path, metadata)
            for path, metadata in saved_files.list_saved(self._stored_log.name)
            if metadata.is_missing(self._monitor.chain, head)
        ]
        return max(notices, default=None)

    def _notice_for_file(self, path: Path, metadata: SavedFileMetadata) -> bytes:
        command = f"{self._command} --import {shlex.quote(str(path))}"
        advice = f"to store the data again, run on {socket.gethostname()}: {command}"
        return f"{metadata.offset:020} {metadata.writes:020} {advice}".encode(errors="replace")

    async def _publish(self, notice: bytes) -> None:
        key = self._stored_log.keys.deletion_notice
        (published,) = await self._stored_log.get(key)
        if published is None or _parse_notice(notice) > _parse_notice(published):
            # With a TTL, the notice may use the reserve space beyond the storage quota.
            await self._stored_log.set_if_space(key, notice, *RESERVE_TTL_OPTION)

    def _report_problem(self, problem: str) -> None:
        if problem != self.problem:
            self._log.warning_event("keys deleted", f"serves nobody, because {problem}")
        self.problem = problem


def advice_from_notice(notice: bytes) -> str:
    """Return what a *notice* tells the operator to do."""
    _, _, advice = _parse_notice(notice)
    return advice.decode(errors="replace")


def has_other_offset_than_notice(name: str, notice: bytes) -> bool:
    """Return whether *name* is a saved file with a different offset from the one in *notice*."""
    match = SAVED_NAME.fullmatch(name)
    padded_offset, _, _ = _parse_notice(notice)
    offset = padded_offset.lstrip(b"0")
    return bool(match and offset and match[1].encode() != offset)


def _parse_notice(notice: bytes) -> tuple[bytes, ...]:
    match = _NOTICE.fullmatch(notice)
    assert match is not None, "the pattern matches anything"
    return match.groups(default=b"")


def is_blank(head: LogHead | None) -> bool:
    """Return whether no file was imported. Release 0.8.0 stores an empty snapshot at once."""
    return head is None or head.snapshot is None or head.snapshot.size == len(EMPTY_RDB)
