"""``multipaxos inspect``: describe and verify a backup."""

import json
import sqlite3
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from itertools import chain
from math import inf
from pathlib import Path
from typing import Any

import click

from multipaxos.cli.backup import STDIO_PATH, header_as_dict
from multipaxos.cli.cluster_access.failures import report_errors
from multipaxos.cli.cluster_access.valkey_status import describe_valkey, quota_usage
from multipaxos.cli.framework.entry_point import BadInputError, CliFailureError
from multipaxos.cli.framework.parameters import FILE, json_option
from multipaxos.machines import MACHINES
from multipaxos.machines.keyspace.databases import qualify_key, split_qualified_key
from multipaxos.machines.keyspace.pages import HIDDEN_ENTRY_EXPIRY
from multipaxos.machines.keyspace.quota import ENTRY_BYTES
from multipaxos.machines.keyspace.valkey_index import valkey_name_of
from multipaxos.machines.texts import bytes_of
from multipaxos.runtime.codec import MalformedDatagramError
from multipaxos.runtime.ports import StorageError
from multipaxos.runtime.storage.backup_file import BackupError, BackupReader, open_backup
from multipaxos.runtime.storage.base import CorruptStateError, describe_error
from multipaxos.runtime.storage.log_format import read_header
from multipaxos.runtime.storage.records import SEPARATOR, read_records
from multipaxos.units import MIB
from multipaxos.valkey.errors import FormatError
from multipaxos.valkey.stored_format import ClusterSpace, LogHead, StorageKeys, decode_head

SQLITE_MAGIC = b"SQLite format 3\0"
JSON_STATE_PREFIX = b'{"checksum":'


@click.command()
@click.argument("path", metavar="FILE", type=FILE)
@json_option
def inspect(path: Path, as_json: bool) -> None:
    """
    Describe the backup FILE and verify its checksum; "-" is standard input.

    The file may be compressed with gzip. If FILE is a server's state file, the error says so.

    Exit code 0: the backup is intact. Exit code 1: it is damaged, or not a backup.
    """
    with report_errors(as_json=as_json), read_backup(path) as reader:
        summary = _summarize(reader)
    if as_json:
        click.echo(json.dumps(summary))
        return
    for name, description in _summary_rows(summary):
        click.echo(f"{name:<8}{description}")


def _summarize(reader: BackupReader) -> dict[str, Any]:
    """Read the whole backup, which verifies its checksum, and return a summary."""
    is_built_in = reader.header.machine in MACHINES
    expiring_count = 0
    keys_by_database = Counter[int]()
    valkey_entries: dict[str, str] = {}
    used_bytes = 0
    for entries in reader.entries():
        if not is_built_in:
            continue  # The entries of a user-defined state machine are opaque.
        for name, item in entries:
            # An item is a value, or a list of a value and its expiry time.
            text = item
            if isinstance(item, list) and item:
                text = item[0]
            used_bytes += ENTRY_BYTES + len(name or "") + len(str(text))
            database, key = split_qualified_key(name or "")
            if name and valkey_name_of(key, str(text)):
                valkey_entries[name] = str(text) if name.endswith("/head") else ""
            # This expiry time marks the tree nodes that store a collection's elements.
            is_internal = isinstance(item, list) and item[1:2] == [HIDDEN_ENTRY_EXPIRY]
            if item is not None and not is_internal:
                keys_by_database[database] += 1
                if isinstance(item, list):
                    expiring_count += 1
    summary = {**header_as_dict(reader.header), "bytes": reader.bytes_read}
    if is_built_in:
        summary |= {"ending": expiring_count, "databases": dict(sorted(keys_by_database.items()))}
    space = ClusterSpace(reader.header.rules.get("quota_mib", 0) * MIB or inf, used_bytes)
    valkeys = list(_describe_valkeys(valkey_entries, space))
    if valkeys:
        summary["valkeys"] = valkeys
    return summary


def _describe_valkeys(
    valkey_entries: dict[str, str], space: ClusterSpace
) -> Iterator[dict[str, Any]]:
    """
    Describe the data of each Valkey server that uses the cluster as its durable storage.

    Each has a head key, which lists its snapshot chunks and log chunks. *valkey_entries* has all
    these keys, but values only for the heads.
    """
    for name in sorted(filter(valkey_entries.get, valkey_entries)):
        database, key = split_qualified_key(name)
        valkey_name = valkey_name_of(key, "") or ""
        keys = StorageKeys(valkey_name)
        with suppress(FormatError):
            head = decode_head(bytes_of(valkey_entries[name]), keys.head) or LogHead()
            snapshot_keys = map(keys.snapshot_chunk, head.parts.live)
            log_keys = map(keys.log_chunk, head.pieces.live)
            damage = {}
            for chunk_key in map(bytes.decode, chain(snapshot_keys, log_keys)):
                if qualify_key(database, chunk_key) not in valkey_entries:
                    damage = {"damage": f"cannot be loaded: {chunk_key} is missing"}
                    break
            yield {"name": valkey_name, "database": database, **quota_usage(head, space), **damage}


def _summary_rows(summary: dict[str, Any]) -> Iterator[tuple[str, str]]:
    expiring = f", {summary['ending']:,} of them expiring" if summary.get("ending") else ""
    yield "whole", f"{summary['bytes']:,} bytes"
    yield "taken", summary["taken_at"]
    yield "from", f"cluster {summary['cluster']}, chain {summary['chain']}, link {summary['link']}"
    if summary["possibly_behind"]:
        yield "caution", "possibly behind: taken without a majority, so it may lack writes"
    yield "state", f"{summary['machine']}, version {summary['version']}"
    yield "entries", f"{summary['entries']:,}{expiring}"
    keys = summary.get("databases", {})
    if any(database != 0 for database in keys):
        yield "", ", ".join(f"{count:,} in database {number}" for number, count in keys.items())
    for valkey in summary.get("valkeys", ()):
        yield "valkey", next(describe_valkey(valkey))
    replicated_settings = summary["rules"]
    yield "rules", ", ".join(f"{name} {value}" for name, value in replicated_settings.items())


@contextmanager
def read_backup(path: Path, *, display_path: Path | None = None) -> Iterator[BackupReader]:
    """Open the backup at *path*; error messages call it *display_path*, if set."""
    display_path = display_path or path
    name = "Standard input" if display_path == STDIO_PATH else display_path
    try:
        if path != STDIO_PATH:
            _refuse_state_file(path, name)
        file_path = None if path == STDIO_PATH else path
        with open_backup(file_path) as reader:
            yield reader
    except OSError as error:
        raise BadInputError(f"{name} cannot be read: {describe_error(error)}.") from error
    except BackupError as error:
        raise CliFailureError(f"{name} cannot be used: {error}.") from error


def _refuse_state_file(path: Path, name: object) -> None:
    """If *path* is a server's state file, explain that it is not a backup."""
    with path.open("rb") as file:
        beginning = file.read(len(SQLITE_MAGIC))
    owner: tuple[str, str] | None = None
    if beginning == SQLITE_MAGIC:
        owner = _owner_of_database(path)
    elif beginning.startswith(SEPARATOR):  # The record separator of our write-ahead log.
        owner = _owner_of_log(path)
    elif beginning.startswith(JSON_STATE_PREFIX):
        with suppress(ValueError, KeyError, TypeError):
            content = json.loads(path.read_bytes())["content"]
            owner = content["uid"], content["cluster"]
    if owner is not None:
        uid, cluster = owner
        raise CliFailureError(
            f"{name} is not a backup but the state of server {uid} of cluster {cluster}. Do not "
            f"put an old copy of it back: {uid} would forget its later votes. If its state is "
            f"lost, start {uid} without: it learns from the others. To copy the data of the "
            "cluster, use 'multipaxos backup'."
        )


def _owner_of_log(path: Path) -> tuple[str, str] | None:
    with suppress(CorruptStateError, MalformedDatagramError, StorageError), path.open("rb") as file:
        header = read_header(read_records(file), path)
        return header.uid, header.cluster
    return None


def _owner_of_database(path: Path) -> tuple[str, str] | None:
    # A server may have the database open. With immutable=1, SQLite takes no lock and leaves the
    # -wal and -shm files alone.
    uri = f"{path.absolute().as_uri()}?mode=ro&immutable=1"
    with suppress(sqlite3.Error), closing(sqlite3.connect(uri, uri=True)) as database:
        for uid, cluster in database.execute("SELECT uid, cluster FROM identity"):
            return str(uid), str(cluster)
    return None
