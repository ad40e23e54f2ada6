"""
Turns a stored snapshot and its log into one RDB file, and finds the writes that Valkey refuses.

Valkey only counts such writes. So the log is fed in batches, and if the count grows, a second
Valkey gets those batches write by write.
"""

import re
from collections.abc import Iterator
from contextlib import ExitStack, aclosing, suppress
from functools import partial
from itertools import islice
from tempfile import TemporaryFile
from typing import IO, Any, NamedTuple

import hiredis
from typing_extensions import override

from multipaxos.client.wire import pack
from multipaxos.valkey.child import Launch, check_file, with_quiet_valkey
from multipaxos.valkey.control import Valkey
from multipaxos.valkey.errors import DamagedError, KeeperError, ValkeyError
from multipaxos.valkey.records import CHUNK_BYTES, Head
from multipaxos.valkey.replication import RdbFile
from multipaxos.valkey.stored_log import StoredLog

BATCH_WRITES = 200
FETCHES = 5
"""A running primary may replace the snapshot while it is read."""
_NEEDS_ESCAPE = re.compile(rb"[^!#-&(-\[\]-~]")


class Write(NamedTuple):
    """A command of the log, or all of a transaction or script."""

    database: bytes | None
    """None while the log has selected none."""
    commands: list[list[bytes]]

    @override
    def __str__(self) -> str:
        text = "; ".join(" ".join(map(_typed, words)) for words in self.commands)
        text = f"a part of {text}" if self.commands[1:] else text
        return f"in database {self.database.decode()}: {text}" if self.database else text


class Replay(ExitStack):
    """A copy of the stored data in temporary files."""

    def __init__(self, launch: Launch) -> None:
        super().__init__()
        self._launch = launch
        self._snapshot, self._log = (self.enter_context(TemporaryFile()) for _ in range(2))  # noqa: SIM115
        self._size = self._missing_bytes = 0
        self._suspects: set[int] = set()
        """The numbers of the batches in which a write has failed."""
        self.skipped: list[str] = []
        """What the written file lacks."""

    async def fetch(self, stored: StoredLog) -> Head:
        """Copy the data, and return its head."""
        for _ in range(FETCHES - 1):
            with suppress(KeeperError):
                return await self._fetch(stored)
        return await self._fetch(stored)

    async def write(self, file: IO[bytes]) -> RdbFile:
        """Write the data into *file*, and check it."""
        written = None
        try:
            while written is None:
                written = await with_quiet_valkey(self._launch, partial(self._replay, file))
            await check_file(self._launch, written)
        except ValkeyError as error:
            advice = "Try the primary's version and settings, a newer version, or an older backup"
            raise KeeperError(f"{error}. {advice}") from error
        if self._missing_bytes:
            self.skipped.append(f"the last {self._missing_bytes:,} bytes of the log, after a gap")
        return written

    async def _fetch(self, stored: StoredLog) -> Head:
        head = await stored.head()
        if head is None or head.snapshot is None:
            raise KeeperError(f"there is no Valkey called {stored.name}; see --name")
        for file in (self._snapshot, self._log):
            file.seek(file.truncate(0))
        async for part in stored.parts(head):
            self._snapshot.write(part)
        position = head.snapshot.log_start
        with suppress(DamagedError):
            while position != head.end:
                in_snapshot = max(0, head.snapshot.offset - position.offset)
                stream, position = await stored.read_on(position, head)
                self._log.write(stream[in_snapshot:])
        self._size = head.snapshot.size
        self._missing_bytes = head.offset - max(position.offset, head.snapshot.offset)
        return head

    async def _replay(self, file: IO[bytes], valkey: Valkey) -> RdbFile | None:
        """Return None if a write has failed that has yet to be found."""
        await valkey.configure({"propagation-error-behavior": "ignore"})
        await valkey.load(RdbFile(self._snapshot, self._size).parts(), size=self._size, offset=0)
        await valkey.apply_up_to(0)
        known, self.skipped, offset, failures = {*self._suspects}, [], 0, 0
        writes = self._writes(int((await valkey.settings("databases"))["databases"]))
        for number, batch in enumerate(iter(lambda: [*islice(writes, BATCH_WRITES)], [])):
            for step in [[write] for write in batch] if number in known else [batch]:
                stream = b"".join(pack(*words) for one in step for words in one.commands)
                await valkey.feed(stream)
                await valkey.apply_up_to(offset := offset + len(stream))
                before, failures = failures, await valkey.failed_writes()
                if failures > before:
                    self._suspects.add(number)
                    self.skipped.append(str(step[0]))
        if self._suspects != known:
            return None
        async with aclosing(await valkey.dump()) as dump:
            return await dump.save(file)

    def _writes(self, databases: int) -> Iterator[Write]:
        reader: Any = hiredis.Reader()
        database, commands = None, []
        self._log.seek(0)
        while chunk := self._log.read(CHUNK_BYTES):
            reader.feed(chunk)
            while words := reader.gets():
                commands.append(words)
                database = words[1] if words[0].upper() == b"SELECT" else database
                if database and int(database) >= databases:
                    # Without that SELECT, the next writes would change another database.
                    raise ValkeyError(f"the log needs more than {int(database)} databases")
                if commands[0][0].upper() != b"MULTI" or words[0].upper() == b"EXEC":
                    yield Write(database, commands)
                    commands = []


def _typed(word: bytes) -> str:
    """Return *word* as one would type it into redis-cli."""
    escaped = _NEEDS_ESCAPE.sub(lambda found: b"\\x%02x" % found[0][0], word)
    return word.decode() if word and escaped == word else f'"{escaped.decode()}"'
