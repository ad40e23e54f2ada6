"""``multipaxos inspect``: describe and verify a backup."""

import json
import sqlite3
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from itertools import chain
from pathlib import Path
from typing import Any

import click

from multipaxos.cli.backup import PIPE, plain
from multipaxos.cli.entry import BadInputError, FailedError
from multipaxos.cli.failures import errors_told
from multipaxos.cli.parameters import FILE, json_option
from multipaxos.cli.valkey_status import in_words, sizes_of
from multipaxos.machines import MACHINES
from multipaxos.machines.keyspace.databases import split_name, stored_name
from multipaxos.machines.keyspace.pages import HIDDEN
from multipaxos.machines.keyspace.quota import ENTRY_BYTES
from multipaxos.machines.keyspace.valkeys import owner_of
from multipaxos.machines.texts import bytes_of
from multipaxos.runtime.codec import MalformedDatagramError
from multipaxos.runtime.ports import StorageError
from multipaxos.runtime.storage.backup_file import BackupError, BackupReader, open_backup
from multipaxos.runtime.storage.base import DamagedError, reason
from multipaxos.runtime.storage.log_format import read_header
from multipaxos.runtime.storage.records import SEPARATOR, read_records
from multipaxos.valkey.errors import FormatError
from multipaxos.valkey.records import Head, Keys, Space, decode_head

SQLITE = b"SQLite format 3\0"
JSON_STATE = b'{"checksum":'


@click.command()
@click.argument("path", metavar="FILE", type=FILE)
@json_option
def inspect(path: Path, as_json: bool) -> None:
    """
    Describe the backup FILE and verify its checksum; "-" is standard input.

    The file may be compressed with gzip. If FILE is a server's state file, the error says so.

    Exit code 0: the backup is intact. Exit code 1: it is damaged, or not a backup.
    """
    with errors_told(as_json=as_json), reading(path) as reader:
        is_built_in = reader.header.machine in MACHINES
        ending, keys = 0, Counter[int]()
        stored, used_bytes = dict[str, str](), 0
        for entries in reader.entries():
            for name, item in entries if is_built_in else ():
                text = item[0] if isinstance(item, list) and item else item
                used_bytes += ENTRY_BYTES + len(name or "") + len(str(text))
                if name and owner_of(split_name(name)[1], str(text)):
                    stored[name] = str(text) if name.endswith("/head") else ""
                is_list = isinstance(item, list)
                if item is not None and not (is_list and item[1:2] == [HIDDEN]):
                    ending += is_list
                    keys[split_name(name or "")[0]] += 1
        facts = {**plain(reader.header), "bytes": reader.bytes_read}
        if is_built_in:
            facts |= {"ending": ending, "databases": dict(sorted(keys.items()))}
        if valkeys := [*_valkeys(stored, Space.of(facts | {"quota_used_bytes": used_bytes}))]:
            facts["valkeys"] = valkeys
    if as_json:
        click.echo(json.dumps(facts))
        return
    for name, words in _lines(facts):
        click.echo(f"{name:<8}{words}")


def _valkeys(stored: dict[str, str], space: Space) -> Iterator[dict[str, Any]]:
    """Describe the Valkeys that have these *stored* keys, of which only heads need a value."""
    for name in sorted(filter(stored.get, stored)):
        database, key = split_name(name)
        keys = Keys(owner := owner_of(key, "") or "")
        with suppress(FormatError):
            head = decode_head(bytes_of(stored[name]), keys.head) or Head()
            needed = chain(map(keys.part, head.parts.live), map(keys.piece, head.pieces.live))
            gone = (
                one for one in map(bytes.decode, needed) if stored_name(database, one) not in stored
            )
            missing = next(gone, None)
            damage = {"damage": f"cannot be loaded: {missing} is missing"} if missing else {}
            yield {"name": owner, "database": database, **sizes_of(head, space), **damage}


def _lines(facts: dict[str, Any]) -> Iterator[tuple[str, str]]:
    ending = f", {facts['ending']:,} of them expiring" if facts.get("ending") else ""
    yield "whole", f"{facts['bytes']:,} bytes"
    yield "taken", facts["taken_at"]
    yield "from", f"cluster {facts['cluster']}, chain {facts['chain']}, link {facts['link']}"
    if facts["possibly_behind"]:
        yield (
            "caution",
            "possibly behind: taken without a majority, so it may lack writes",
        )
    yield "state", f"{facts['machine']}, version {facts['version']}"
    yield "entries", f"{facts['entries']:,}{ending}"
    if any(keys := facts.get("databases", {})):
        yield "", ", ".join(f"{count:,} in database {number}" for number, count in keys.items())
    for valkey in facts.get("valkeys", ()):
        yield "valkey", next(in_words(valkey))
    yield "rules", ", ".join(f"{name} {value}" for name, value in facts["rules"].items())


@contextmanager
def reading(path: Path, *, given: Path | None = None) -> Iterator[BackupReader]:
    """Open the backup at *path*; error messages call it *given*, if set."""
    given = given or path
    name = "Standard input" if given == PIPE else given
    try:
        if path != PIPE:
            _refuse_state_file(path, name)
        with open_backup(None if path == PIPE else path) as reader:
            yield reader
    except OSError as error:
        raise BadInputError(f"{name} cannot be read: {reason(error)}.") from error
    except BackupError as error:
        raise FailedError(f"{name} cannot be used: {error}.") from error


def _refuse_state_file(path: Path, name: object) -> None:
    """If *path* is a server's state file, explain that it is not a backup."""
    with path.open("rb") as file:
        beginning = file.read(len(SQLITE))
    whose: tuple[str, str] | None = None
    if beginning == SQLITE:
        whose = _owner_of_database(path)
    elif beginning.startswith(SEPARATOR):
        whose = _owner_of_log(path)
    elif beginning.startswith(JSON_STATE):
        with suppress(ValueError, KeyError, TypeError):
            content = json.loads(path.read_bytes())["content"]
            whose = content["uid"], content["cluster"]
    if whose is not None:
        uid, cluster = whose
        raise FailedError(
            f"{name} is not a backup but the state of server {uid} of cluster {cluster}. Do not "
            f"put an old copy of it back: {uid} would forget its later votes. If its state is "
            f"lost, start {uid} without: it learns from the others. To copy the data of the "
            "cluster, use 'multipaxos backup'."
        )


def _owner_of_log(path: Path) -> tuple[str, str] | None:
    with suppress(DamagedError, MalformedDatagramError, StorageError), path.open("rb") as file:
        header = read_header(read_records(file), path)
        return header.uid, header.cluster
    return None


def _owner_of_database(path: Path) -> tuple[str, str] | None:
    # A server may have the database open. With immutable=1, SQLite takes no lock and leaves the
    # companion files alone.
    uri = f"{path.absolute().as_uri()}?mode=ro&immutable=1"
    with suppress(sqlite3.Error), closing(sqlite3.connect(uri, uri=True)) as database:
        for uid, cluster in database.execute("SELECT uid, cluster FROM identity"):
            return str(uid), str(cluster)
    return None
