"""
What keepers do when somebody has deleted their keys from the cluster.

Their Valkeys then have the last copies. Each keeper saves its copy to a file, and serves nobody. A
note in the cluster names the newest file, and keeps other keepers from founding an empty store. If
that note is deleted too, each keeper writes it again from its files, also after a restart.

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
from multipaxos.valkey.records import EMPTY_RDB, Head
from multipaxos.valkey.saved_files import SAVED_NAME, Claim
from multipaxos.valkey.stored_log import KEYS_PER_CALL, USES_RESERVE, StoredLog
from multipaxos.valkey.witness import Witness

RETRY_SECONDS = 10.0
CHECK_SECONDS = 5.0
"""How long a keeper that stops waits for each answer to whether the cluster has its data."""
DELETED = "its keys were deleted from the cluster"
NO_FILE = f"{0:020} restore a backup, as no keeper has saved the data yet".encode()
"""A note begins with the rank of its file. A keeper replaces only a note that ranks lower."""
UNFINISHED_IMPORT = "an import has begun, and not ended"
_NOTE = re.compile(rb"(?s)(?:(\d{20}) )?(?:(\d{20}) )?(.*)")
"""A claim's offset and writes, and the advice. Release 0.9.0 has no writes there."""


class Rescue:
    """Guards the data of one keeper. *command* is its command line, for messages."""

    def __init__(self, stored: StoredLog, witness: Witness, log: Log, command: str) -> None:
        self.trouble = ""
        """Why this keeper serves nobody, and what to do; empty if all is well."""
        self._stored, self._witness, self._log, self._command = stored, witness, log, command

    async def save_if_last_copy(self, valkey: Valkey, head: Head) -> None:
        """Write the data of *valkey*, whose last *head* is given, if the cluster has lost it."""
        while await self._witness.look() is None or self._witness.is_erased:
            try:
                path, claim = await saved_files.save(valkey, self._stored.name, head, self._witness)
                if self._witness.is_erased:
                    saved_files.remember(path, claim)
            except (OSError, ValkeyError) as error:
                self._tell(f"{DELETED}, and it cannot save its copy. Do not stop it: {error}")
                if self._witness.is_erased:
                    host = socket.gethostname()
                    advice = f"see the log of the keeper on {host}, which cannot save its copy"
                    await self._publish(f"{0:020} {advice}".encode(errors="replace"))
                    await asyncio.sleep(RETRY_SECONDS)
                    continue
            else:
                said = f"has saved its data, which the cluster no longer has, in {path}"
                self._log.alert("saved", said, path=str(path), offset=claim.offset)
                if self._witness.is_erased:
                    await self._publish(self._note_of(path, claim))
            return

    async def is_stored(self) -> bool:
        """Tell whether the cluster says in time that it has all keys. Silence counts as no."""
        stored, clock = self._stored, asyncio.get_running_loop().time
        with suppress(TimeoutError):
            async with asyncio.timeout(CHECK_SECONDS) as limit:
                while head := await self._witness.look():
                    keys = [*map(stored.keys.part, head.parts.live)]
                    keys += map(stored.keys.piece, head.pieces.live)
                    for start in range(0, len(keys), KEYS_PER_CALL):
                        limit.reschedule(clock() + CHECK_SECONDS)
                        if not await stored.has_all(keys[start : start + KEYS_PER_CALL]):
                            break
                    else:
                        return not self._witness.is_erased
                    if (now := await stored.head()) and now.snapshot == head.snapshot:
                        break
        return False

    async def save_in_doubt(self, valkey: Valkey, head: Head) -> None:
        """Write the data of *valkey* before a stop, because the cluster may have lost it."""
        doubt = "cannot make sure that the cluster has its data"
        try:
            path, claim = await saved_files.save(valkey, self._stored.name, head, self._witness)
            saved_files.remember(path, claim)
        except (OSError, ValkeyError) as error:
            self._log.alert("not saved", f"{doubt}, and cannot save a copy: {error}")
        else:
            said = f"{doubt}, so it has saved a copy in {path}"
            self._log.alert("saved", said, path=str(path), offset=claim.offset)

    def forget_files(self, head: Head) -> None:
        """Note that a Valkey has loaded all data up to *head* from the cluster."""
        for path, claim in saved_files.claims(self._stored.name):
            with suppress(OSError):
                path.with_suffix(saved_files.CLAIM).unlink()
                if claim.is_needless(self._witness.chain, head):
                    path.unlink()
                else:
                    self._log.note(
                        "loaded", f"has loaded the data, and keeps {path} until you delete it"
                    )

    async def wait_for_data(self) -> None:
        """Wait for an import, if the keys were deleted or an import has begun."""
        stored, witness, is_importing = self._stored, self._witness, False
        keys = stored.keys
        to_begin = (
            "To begin empty, stop all keepers, and delete the files that they have saved and the "
            f"prefix {keys.prefix.decode()}"
        )
        while is_blank(head := await witness.look()):
            if own := self._own_note(head) or (witness.is_erased and NO_FILE):
                await self._publish(own)
            note, text, spare, part = await stored.get(
                keys.erased, keys.head, keys.spare, keys.part(head.parts.end if head else 0)
            )
            # A second import deletes the parts of the first, before it stores its own.
            is_importing |= part not in (None, EMPTY_RDB)
            is_importing &= head is not None and head.snapshot is None
            if note is not None or own or (text is None and spare is not None):
                advice = advice_in(note or own or NO_FILE)
                self._tell(f"{DELETED}. {to_begin}. Otherwise, {advice}")
            elif is_importing:
                self._tell(f"{UNFINISHED_IMPORT}. {to_begin}. Otherwise wait, or repeat the import")
            else:
                break
            await asyncio.sleep(0.5)
        witness.is_erased, self.trouble = False, ""

    def _own_note(self, head: Head | None) -> bytes | None:
        """Return the note for the best file on this host that the cluster lacks, if any."""
        notes = [
            self._note_of(path, claim)
            for path, claim in saved_files.claims(self._stored.name)
            if claim.is_missing(self._witness.chain, head)
        ]
        return max(notes, default=None)

    def _note_of(self, path: Path, claim: Claim) -> bytes:
        command = f"{self._command} --import {shlex.quote(str(path))}"
        advice = f"to store the data again, run on {socket.gethostname()}: {command}"
        return f"{claim.offset:020} {claim.writes:020} {advice}".encode(errors="replace")

    async def _publish(self, note: bytes) -> None:
        key = self._stored.keys.erased
        (known,) = await self._stored.get(key)
        if known is None or _parts_of(note) > _parts_of(known):
            await self._stored.note(key, note, *USES_RESERVE)

    def _tell(self, trouble: str) -> None:
        if trouble != self.trouble:
            self._log.alert("keys deleted", f"serves nobody, because {trouble}")
        self.trouble = trouble


def advice_in(note: bytes) -> str:
    """Return what a *note* tells the operator to do."""
    return _parts_of(note)[-1].decode(errors="replace")


def is_other_file(name: str, note: bytes) -> bool:
    """Tell whether *name* is that of a saved file, but with another log than *note* names."""
    found, offset = SAVED_NAME.fullmatch(name), _parts_of(note)[0].lstrip(b"0")
    return bool(found and offset and found[1].encode() != offset)


def _parts_of(note: bytes) -> tuple[bytes, ...]:
    found = _NOTE.fullmatch(note)
    assert found is not None, "the pattern matches anything"
    return found.groups(default=b"")


def is_blank(head: Head | None) -> bool:
    """Tell whether no file was imported. A keeper of 0.8.0 founds an empty store at once."""
    return head is None or head.snapshot is None or head.snapshot.size == len(EMPTY_RDB)
