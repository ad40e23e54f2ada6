"""``multipaxos valkey`` with ``--import``, ``--export`` or ``--repair``."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import chain
from pathlib import Path
from shutil import copyfileobj
from tempfile import TemporaryFile
from typing import Any

import click
from typing_extensions import override

from multipaxos.cli.entry import BadInputError, FailedError
from multipaxos.cli.failures import failure_of
from multipaxos.cli.inspect import reading
from multipaxos.cli.whole_file import whole_file
from multipaxos.client import AuthenticationError, ClientError, CommandError
from multipaxos.client.fixed_texts import refused_user
from multipaxos.machines.keyspace.databases import split_name
from multipaxos.machines.texts import bytes_of
from multipaxos.valkey import transfer
from multipaxos.valkey.child import Launch, check_settings
from multipaxos.valkey.errors import KeeperError
from multipaxos.valkey.process import KeeperOptions, PrintedLog
from multipaxos.valkey.records import Keys
from multipaxos.valkey.stored_log import StoredLog


async def import_from(path: Path, options: KeeperOptions, log: PrintedLog) -> None:
    """Store the RDB file at *path* as a new Valkey."""
    await check_login(options, writes=True)
    stored = StoredLog(options.connect, options.name, log)
    async with _using(stored, options, f"{path} was not imported") as launch:
        await transfer.import_file(stored, path, launch)
    log.note("imported", f"has imported {path}")


async def export_to(
    path: Path, backup: Path | None, database: int, options: KeeperOptions, log: PrintedLog
) -> None:
    """Write the data from the cluster, or from a *backup* of it, to a new file at *path*."""
    if path.exists():  # noqa: ASYNC240 - nothing else runs
        raise BadInputError(f"{path} exists already: delete it, or choose another name.")
    if backup is None:
        await check_login(options, writes=False)
        stored = StoredLog(options.connect, options.name, log)
    else:
        stored = _InBackup(backup, database, options, log)
    async with _using(stored, options, f"{path} was not written") as launch:
        with (
            whole_file(path, may_replace=False, failure=BadInputError) as file,
            TemporaryFile() as spool,
        ):
            skipped = await transfer.export(stored, spool, launch)
            spool.seek(0)
            copyfileobj(spool, file)
    for write in skipped:
        _tell_skipped(write)
    if skipped:
        raise FailedError(f"{path} was written, but lacks the writes above.")
    log.note("exported", f"has written {path}")


async def repair_log(options: KeeperOptions, log: PrintedLog) -> None:
    """Replace a log that no keeper can apply."""
    await check_login(options, writes=True)
    stored = StoredLog(options.connect, options.name, log)
    async with _using(stored, options, "The Valkey was not changed") as launch:
        count = await transfer.repair(stored, launch, _tell_skipped)
    lacks = "without the writes above" if count else "with all writes"
    log.note("repaired", f"has a new snapshot, {lacks}; its keepers load it by themselves")


async def check_login(options: KeeperOptions, *, writes: bool, may_wait: bool = False) -> None:
    """End with an error if the cluster refuses us. If we *may wait*, it need not answer yet."""
    try:
        async with await options.connect() as store:
            await (store.delete if writes else store.exists)(Keys(options.name).probe)
    except ClientError as error:
        is_final = isinstance(error, AuthenticationError | CommandError) or refused_user(error)
        if is_final or not may_wait:
            raise failure_of(error, is_read=True) from error


@asynccontextmanager
async def _using(stored: StoredLog, options: KeeperOptions, failure: str) -> AsyncIterator[Launch]:
    assert options.launch is not None
    await check_settings(options.launch)
    try:
        yield options.launch
    except OSError as error:
        raise BadInputError(f"{failure}: {error.strerror or error}.") from error
    except KeeperError as error:
        raise FailedError(f"{failure}: {error}.") from error
    finally:
        await stored.close()


def _tell_skipped(write: str) -> None:
    click.echo(f"skipped {write}")


class _InBackup(StoredLog):
    """The keys of one Valkey in a backup."""

    def __init__(self, path: Path, database: int, options: KeeperOptions, log: PrintedLog) -> None:
        super().__init__(options.connect, options.name, log)
        self._values: dict[bytes, bytes] = {}
        with reading(path) as reader:
            for name, item in chain.from_iterable(reader.entries()):
                number, key = split_name(name or "")
                text = item[0] if isinstance(item, list) and item else item
                if number == database and key.startswith(self.keys.prefix.decode()):
                    self._values[key.encode()] = bytes_of(str(text))

    @override
    async def get(self, *keys: bytes) -> list[Any]:
        return [*map(self._values.get, keys)]
