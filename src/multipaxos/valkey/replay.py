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

from multipaxos.client.wire import encode_resp
from multipaxos.valkey.child_process import LaunchOptions, check_file, with_temporary_valkey
from multipaxos.valkey.control import Valkey
from multipaxos.valkey.errors import KeeperError, MissingKeyError, ValkeyError
from multipaxos.valkey.replication import RdbFile
from multipaxos.valkey.stored_format import CHUNK_BYTES, LogHead
from multipaxos.valkey.stored_log import StoredLog

BATCH_WRITES = 200
FETCH_ATTEMPTS = 5
"""A running primary may replace the snapshot while it is read."""
_NEEDS_ESCAPE = re.compile(rb"[^!#-&(-\[\]-~]")


class LoggedWrite(NamedTuple):
    """A command of the log, or all of a transaction or script."""

    database: bytes | None
    """None while the log has selected none."""
    commands: list[list[bytes]]

    @override
    def __str__(self) -> str:
        text = "; ".join(" ".join(map(_quote_for_cli, arguments)) for arguments in self.commands)
        if len(self.commands) > 1:
            text = f"a part of {text}"
        if self.database:
            return f"in database {self.database.decode()}: {text}"
        return text


class Replay(ExitStack):
    """A copy of the stored data in temporary files."""

    def __init__(self, launch: LaunchOptions) -> None:
        super().__init__()
        self._launch = launch
        self._snapshot = self.enter_context(TemporaryFile())  # noqa: SIM115
        self._log = self.enter_context(TemporaryFile())  # noqa: SIM115
        self._size = 0
        self._missing_bytes = 0
        self._failed_batches: set[int] = set()
        """The numbers of the batches in which a write has failed."""
        self.skipped: list[str] = []
        """Descriptions of the writes that the RDB file lacks."""

    async def fetch(self, stored_log: StoredLog) -> LogHead:
        """Copy the snapshot and the log, and return the head record that describes them."""
        for _ in range(FETCH_ATTEMPTS - 1):
            with suppress(KeeperError):
                return await self._fetch(stored_log)
        return await self._fetch(stored_log)

    async def write(self, file: IO[bytes]) -> RdbFile:
        """Write the data into *file*, and check it."""
        rdb_file = None
        try:
            while rdb_file is None:
                rdb_file = await with_temporary_valkey(self._launch, partial(self._replay, file))
            await check_file(self._launch, rdb_file)
        except ValkeyError as error:
            advice = "Try the primary's version and settings, a newer version, or an older backup"
            raise KeeperError(f"{error}. {advice}") from error
        if self._missing_bytes:
            self.skipped.append(f"the last {self._missing_bytes:,} bytes of the log, after a gap")
        return rdb_file

    async def _fetch(self, stored_log: StoredLog) -> LogHead:
        head = await stored_log.head()
        if head is None or head.snapshot is None:
            raise KeeperError(f"there is no Valkey called {stored_log.name}; see --name")
        for file in (self._snapshot, self._log):
            file.seek(file.truncate(0))
        async for chunk in stored_log.snapshot_chunks(head):
            self._snapshot.write(chunk)
        position = head.snapshot.log_start
        with suppress(MissingKeyError):
            while position != head.end:
                overlap_bytes = max(0, head.snapshot.offset - position.offset)
                stream, position = await stored_log.read_log(position, head)
                self._log.write(stream[overlap_bytes:])
        self._size = head.snapshot.size
        self._missing_bytes = head.offset - max(position.offset, head.snapshot.offset)
        return head

    async def _replay(self, file: IO[bytes], valkey: Valkey) -> RdbFile | None:
        """Replay the log into *file*. Return None if finding a failed write takes another pass."""
        await valkey.configure({"propagation-error-behavior": "ignore"})
        await valkey.load(RdbFile(self._snapshot, self._size).chunks(), size=self._size, offset=0)
        await valkey.apply_up_to(0)
        known_failed = {*self._failed_batches}
        self.skipped = []
        offset = 0
        failures = 0
        settings = await valkey.settings("databases")
        writes = self._writes(int(settings["databases"]))
        batches = iter(lambda: [*islice(writes, BATCH_WRITES)], [])
        for number, batch in enumerate(batches):
            steps = [batch]
            if number in known_failed:
                steps = [[write] for write in batch]
            for step in steps:
                stream = b"".join(
                    encode_resp(*arguments) for write in step for arguments in write.commands
                )
                await valkey.feed(stream)
                offset += len(stream)
                await valkey.apply_up_to(offset)
                old_failures = failures
                failures = await valkey.failed_writes()
                if failures > old_failures:
                    self._failed_batches.add(number)
                    self.skipped.append(str(step[0]))
        if self._failed_batches != known_failed:
            return None
        async with aclosing(await valkey.dump()) as dump:
            return await dump.save(file)

    def _writes(self, databases: int) -> Iterator[LoggedWrite]:
        reader: Any = hiredis.Reader()
        database: bytes | None = None
        commands: list[list[bytes]] = []
        self._log.seek(0)
        while chunk := self._log.read(CHUNK_BYTES):
            reader.feed(chunk)
            while arguments := reader.gets():
                commands.append(arguments)
                name = arguments[0].upper()
                if name == b"SELECT":
                    database = arguments[1]
                if database and int(database) >= databases:
                    # Without that SELECT, the next writes would change another database.
                    raise ValkeyError(f"the log needs more than {int(database)} databases")
                is_transaction = commands[0][0].upper() == b"MULTI"
                if not is_transaction or name == b"EXEC":
                    yield LoggedWrite(database, commands)
                    commands = []


def _quote_for_cli(argument: bytes) -> str:
    """Return *argument* as one would type it into redis-cli."""
    escaped = _NEEDS_ESCAPE.sub(lambda match: b"\\x%02x" % match[0][0], argument)
    if argument and escaped == argument:
        return argument.decode()
    return f'"{escaped.decode()}"'
