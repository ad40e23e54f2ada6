"""
What keepers do when somebody has deleted their keys from the cluster.

Their Valkeys then have the last copies. Each keeper saves its copy to a file, and serves nobody. A
note in the cluster names the newest file, and keeps other keepers from founding an empty store.

The operator imports that file. No keeper does so by itself, because it cannot tell whether a later
primary has had more writes.
"""

import asyncio
import os
import re
import shlex
import socket
import time
from contextlib import aclosing, suppress
from pathlib import Path
from tempfile import NamedTemporaryFile

from multipaxos.front_end.log import Log
from multipaxos.valkey.control import Valkey
from multipaxos.valkey.errors import ValkeyError
from multipaxos.valkey.records import EMPTY_RDB, Head
from multipaxos.valkey.stored_log import USES_RESERVE, StoredLog
from multipaxos.valkey.witness import Witness

RETRY_SECONDS = 10.0
DELETED = "its keys were deleted from the cluster"
NO_FILE = f"{0:020} restore a backup, as no keeper has saved the data yet".encode()
"""The note that sorts first. A keeper replaces a note only by one that sorts later."""
UNFINISHED_IMPORT = "an import has begun, and not ended"
SAVED_NAME = re.compile(r".+-\d{8}T\d{6}Z-(\d+)\.rdb")
"""The name of a saved file. It ends with the offset."""


class Rescue:
    """Guards the data of one keeper. *command* is its command line, for messages."""

    def __init__(self, stored: StoredLog, witness: Witness, log: Log, command: str) -> None:
        self.trouble = ""
        """Why this keeper serves nobody, and what to do; empty if all is well."""
        self._stored, self._witness, self._log, self._command = stored, witness, log, command
        self._note = NO_FILE
        """The offset of our file, in digits that sort as text, and the advice."""

    async def save_if_last_copy(self, valkey: Valkey) -> None:
        """Write the data of *valkey* to a file that lasts, if the cluster no longer has it."""
        host = socket.gethostname()
        while await self._witness.look() is None or self._witness.is_erased:
            try:
                path, offset = await self._save(valkey)
            except (OSError, ValkeyError) as error:
                self._tell(f"{DELETED}, and it cannot save its copy. Do not stop it: {error}")
                if self._witness.is_erased:
                    advice = f"see the log of the keeper on {host}, which cannot save its copy"
                    self._note = f"{0:020} {advice}".encode(errors="replace")
                    await self._publish()
                    await asyncio.sleep(RETRY_SECONDS)
                    continue
            else:
                command = f"{self._command} --import {shlex.quote(str(path))}"
                advice = f"to store the data again, run on {host}: {command}"
                self._note = f"{offset:020} {advice}".encode(errors="replace")
                said = f"has saved its data, which the cluster no longer has, in {path}"
                self._log.alert("saved", said, path=str(path), offset=offset)
                await self._publish()
            return

    async def wait_for_data(self) -> None:
        """Wait for an import, if the keys were deleted or an import has begun."""
        stored, witness, is_importing = self._stored, self._witness, False
        to_begin = (
            f"To begin empty, stop all keepers and delete the prefix {stored.keys.prefix.decode()}"
        )
        while is_blank(head := await witness.look()):
            await self._publish()
            keys = stored.keys
            note, text, spare, part = await stored.get(
                keys.erased, keys.head, keys.spare, keys.part(head.parts.end if head else 0)
            )
            # A second import deletes the parts of the first, before it stores its own.
            is_importing |= part not in (None, EMPTY_RDB)
            is_importing &= head is not None and head.snapshot is None
            if note is not None or witness.is_erased or (text is None and spare is not None):
                self._tell(f"{DELETED}. {to_begin}. Otherwise, {advice_in(note or self._note)}")
            elif is_importing:
                self._tell(f"{UNFINISHED_IMPORT}. {to_begin}. Otherwise wait, or repeat the import")
            else:
                break
            await asyncio.sleep(0.5)
        witness.is_erased, self.trouble, self._note = False, "", NO_FILE

    async def _publish(self) -> None:
        key = self._stored.keys.erased
        if self._witness.is_erased and self._note > ((await self._stored.get(key))[0] or b""):
            await self._stored.note(key, self._note, *USES_RESERVE)

    def _tell(self, trouble: str) -> None:
        if trouble != self.trouble:
            self._log.alert("keys deleted", f"serves nobody, because {trouble}")
        self.trouble = trouble

    async def _save(self, valkey: Valkey) -> tuple[Path, int]:
        folder = _lasting_folder()
        with NamedTemporaryFile(dir=folder) as file:
            async with aclosing(await valkey.dump()) as dump:
                await dump.save(file)
            moment = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
            path = folder / f"{self._stored.name}-{moment}-{dump.offset}.rdb"
            os.fsync(file.fileno())
            with suppress(FileExistsError):  # Another keeper on this host has the same data.
                path.hardlink_to(file.name)
            os.fsync(file.fileno())
        return path, dump.offset


def advice_in(note: bytes) -> str:
    """Return what a *note* tells the operator to do."""
    return note.partition(b" ")[2].decode(errors="replace")


def is_other_file(name: str, note: bytes) -> bool:
    """Tell whether *name* is that of a saved file, but with other data than *note* names."""
    found, offset = SAVED_NAME.fullmatch(name), note.partition(b" ")[0].lstrip(b"0")
    return bool(found and offset and found[1].encode() != offset)


def is_blank(head: Head | None) -> bool:
    """Tell whether no file was imported. A keeper of 0.8.0 founds an empty store at once."""
    return head is None or head.snapshot is None or head.snapshot.size == len(EMPTY_RDB)


def _lasting_folder() -> Path:
    home = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")  # noqa: PTH111 - it never raises
    folder = Path(home, "multipaxos-valkey").absolute()
    folder.mkdir(0o700, parents=True, exist_ok=True)
    return folder
