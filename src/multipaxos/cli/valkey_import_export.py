"""
``multipaxos valkey`` with ``--import``, ``--export`` or ``--repair``.

That command normally runs a keeper. These options work on the keepers' stored snapshot and log
instead.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import chain
from pathlib import Path
from shutil import copyfileobj
from tempfile import TemporaryFile
from typing import Any

import click
from typing_extensions import override

from multipaxos.cli.cluster_access.failures import to_cli_error
from multipaxos.cli.framework.atomic_files import write_atomically
from multipaxos.cli.framework.entry_point import BadInputError, CliFailureError
from multipaxos.cli.inspect import read_backup
from multipaxos.client import AuthenticationError, ClientError, CommandError
from multipaxos.client.protocol.error_messages import parse_noperm_user
from multipaxos.machines.keyspace.databases import split_qualified_key
from multipaxos.machines.texts import bytes_of
from multipaxos.valkey import import_export
from multipaxos.valkey.child_process import LaunchOptions, check_settings
from multipaxos.valkey.errors import KeeperError
from multipaxos.valkey.process import KeeperOptions, PrintedLog
from multipaxos.valkey.stored_format import StorageKeys
from multipaxos.valkey.stored_log import StoredLog


async def import_from(path: Path, options: KeeperOptions, log: PrintedLog) -> None:
    """Store the RDB file at *path* in the cluster, as the data of a new Valkey instance."""
    await check_login(options, writes=True)
    stored_log = StoredLog(options.connect, options.name, log)
    async with _transfer_context(stored_log, options, f"{path} was not imported") as launch:
        await import_export.import_file(stored_log, path, launch)
    log.info_event("imported", f"has imported {path}")


async def export_to(
    path: Path, backup: Path | None, database: int, options: KeeperOptions, log: PrintedLog
) -> None:
    """Write the data from the cluster, or from a *backup* of it, to a new file at *path*."""
    if path.exists():  # noqa: ASYNC240 - nothing else runs
        raise BadInputError(f"{path} exists already: delete it, or choose another name.")
    if backup is None:
        await check_login(options, writes=False)
        stored_log = StoredLog(options.connect, options.name, log)
    else:
        stored_log = _LogInBackup(backup, database, options, log)
    async with _transfer_context(stored_log, options, f"{path} was not written") as launch:
        with (
            write_atomically(path, may_replace=False, failure=BadInputError) as file,
            TemporaryFile() as spool,
        ):
            skipped = await import_export.export(stored_log, spool, launch)
            spool.seek(0)
            copyfileobj(spool, file)
    for write in skipped:
        _print_skipped(write)
    if skipped:
        raise CliFailureError(f"{path} was written, but lacks the writes above.")
    log.info_event("exported", f"has written {path}")


async def repair_log(options: KeeperOptions, log: PrintedLog) -> None:
    """Replace a log that no keeper can apply."""
    await check_login(options, writes=True)
    stored_log = StoredLog(options.connect, options.name, log)
    async with _transfer_context(stored_log, options, "The Valkey was not changed") as launch:
        count = await import_export.repair(stored_log, launch, _print_skipped)
    completeness = "without the writes above" if count else "with all writes"
    log.info_event(
        "repaired", f"has a new snapshot, {completeness}; its keepers load it by themselves"
    )


async def check_login(options: KeeperOptions, *, writes: bool, may_wait: bool = False) -> None:
    """
    Raise a CLI error if the cluster rejects the credentials, or denies access to the stored log.

    With *may_wait*, a cluster that is not reachable yet is not an error.
    """
    try:
        async with await options.connect() as store:
            probe_key = StorageKeys(options.name).probe
            if writes:
                await store.delete(probe_key)
            else:
                await store.exists(probe_key)
    except ClientError as error:
        is_final = isinstance(error, AuthenticationError | CommandError) or parse_noperm_user(error)
        if is_final or not may_wait:
            raise to_cli_error(error, is_read=True) from error


@asynccontextmanager
async def _transfer_context(
    stored_log: StoredLog, options: KeeperOptions, failure: str
) -> AsyncIterator[LaunchOptions]:
    assert options.launch is not None
    await check_settings(options.launch)
    try:
        yield options.launch
    except OSError as error:
        raise BadInputError(f"{failure}: {error.strerror or error}.") from error
    except KeeperError as error:
        raise CliFailureError(f"{failure}: {error}.") from error
    finally:
        await stored_log.close()


def _print_skipped(write: str) -> None:
    click.echo(f"skipped {write}")


class _LogInBackup(StoredLog):
    """A stored log that is read from a backup file instead of the running cluster."""

    def __init__(self, path: Path, database: int, options: KeeperOptions, log: PrintedLog) -> None:
        super().__init__(options.connect, options.name, log)
        self._values: dict[bytes, bytes] = {}
        with read_backup(path) as reader:
            for qualified_key, item in chain.from_iterable(reader.entries()):
                key_database, key = split_qualified_key(qualified_key or "")
                value = item
                if isinstance(item, list) and item:
                    value = item[0]  # Metadata, such as an expiry time, follows the value.
                if key_database == database and key.startswith(self.keys.prefix.decode()):
                    self._values[key.encode()] = bytes_of(str(value))

    @override
    async def get(self, *keys: bytes) -> list[Any]:
        return [*map(self._values.get, keys)]
