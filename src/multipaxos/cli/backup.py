"""``multipaxos backup``: copy the state of a running cluster into a file."""

import hashlib
import os
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, BinaryIO

import click

from multipaxos.cli.alarms import after_lost_majority, names, turnout_of
from multipaxos.cli.failures import NoResultError, failure_of
from multipaxos.cli.parameters import FILE
from multipaxos.cli.printing import tell
from multipaxos.cli.statuses import Found, answered, ask_all, ask_everybody, survey
from multipaxos.cli.targets import ClientCommand, Server, Targets, client_options
from multipaxos.cli.whole_file import whole_file
from multipaxos.client import Client, ClientError
from multipaxos.client.fixed_texts import ErrorKind, kind_of
from multipaxos.runtime.storage.backup_file import (
    NOTES,
    POSSIBLY_BEHIND,
    Header,
    end_line,
    read_header,
)

PIPE = Path("-")
"""Stands for standard output, or input."""


@click.command(cls=ClientCommand)
@click.argument("path", metavar="FILE", type=FILE)
@click.option("--force", is_flag=True, help="Replace FILE if it exists.")
@click.option("--quiet", is_flag=True, help="Print nothing but errors.")
@click.option(
    "--stale",
    is_flag=True,
    help="Copy the newest state that any server has, without a majority. The copy is marked as "
    "possibly behind.",
)
@client_options
def backup(targets: Targets, path: Path, force: bool, quiet: bool, stale: bool) -> None:
    """
    Copy the state into FILE, or to standard output if that is "-".

    The copy is consistent. Without --stale, it has every write that was acknowledged before the
    command began. The cluster keeps serving. FILE appears when it is whole and on disk, or not at
    all. "multipaxos inspect" checks it, and on Linux or macOS "multipaxos restore" begins a new
    cluster with it.

    Exit code 0: the copy is complete. Exit code 1: there is none. Exit code 2: FILE exists, or the
    command is invalid.
    """
    if path == PIPE:
        header, size = _fetch(targets, sys.stdout.buffer, stale=stale)
        sys.stdout.buffer.flush()
    else:
        with whole_file(path, may_replace=force) as file:
            header, size = _fetch(targets, file, stale=stale)
    if quiet:
        return
    line = f"done: {in_words(header)}, {size:,} bytes"
    if path == PIPE:
        click.echo(line, err=True)
    else:
        tell(targets, line, done=f"{path} is complete", file=str(path), bytes=size, **plain(header))


def in_words(header: Header) -> str:
    """Summarize the backup with this *header*."""
    count = f"{header.key_count:,} {'entry' if header.key_count == 1 else 'entries'}"
    link = f"link {header.link}{' (possibly behind)' * header.is_possibly_behind}"
    return f"{link} of cluster {header.cluster}, the {header.machine} with {count}"


def plain(header: Header) -> Mapping[str, Any]:
    """Return *header* as JSON-compatible data."""
    facts = {name: getattr(header, name) for name in header.__struct_fields__}
    del facts["multipaxos_backup"]
    rules = {name: value for name, value in header.rules.items() if name not in NOTES}
    facts |= {"entries": header.key_count, "rules": rules}
    return {**facts, POSSIBLY_BEHIND: header.is_possibly_behind}


class _Copy:
    """A backup being written to *file*."""

    def __init__(self, file: BinaryIO) -> None:
        """Start at the file's current position."""
        self.header: Header | None = None
        self.size = 0
        """The number of bytes written so far."""
        self._file = file
        self._checksum = hashlib.sha256()

    def fetch(self, client: Client, timeout_seconds: float, *, stale: bool) -> None:
        """Download the backup through *client*, and append the checksum line."""
        for part in client.backup(stale=stale, timeout_seconds=timeout_seconds):
            self.header = self.header or read_header(part)
            self._checksum.update(part)
            self._write(part)
        self._write(end_line(self._checksum.hexdigest()))

    def undo(self) -> bool:
        """Remove what was written, if possible; return whether nothing is left."""
        if self.size and self._file.seekable():
            self._file.seek(-self.size, os.SEEK_CUR)
            self._file.truncate()
            self.size = 0
        return not self.size

    def _write(self, part: bytes) -> None:
        self.size += self._file.write(part)


def _fetch(targets: Targets, file: BinaryIO, *, stale: bool) -> tuple[Header, int]:
    """Write a backup to *file*, trying each server in turn; return its header and size."""
    errors: dict[str, ClientError] = {}
    for uid, server in (_best_survivor if stale else _masters_last)(targets).items():
        copy = _Copy(file)
        try:
            with targets.client(server) as client:
                copy.fetch(client, targets.timeout_seconds, stale=stale)
        except ClientError as error:
            errors[uid] = error
            if not copy.undo():
                break
        else:
            assert copy.header is not None, "a backup has a first line"
            return copy.header, copy.size
    first = next(iter(errors.values()))
    if stale and kind_of(first) is ErrorKind.SYNTAX:
        said = "is too old for --stale: start it with this release, and try again"
        raise NoResultError("refused", f"No backup was made: {next(iter(errors))} {said}.")
    found = {} if stale else survey(targets)[1]
    turnout = turnout_of(found)
    if turnout is not None and turnout.spare < 0:
        said = f"No backup was made, because the majority is lost: {turnout.in_words()}"
        raise NoResultError("unreachable", f"{said}. {after_lost_majority(found)}") from first
    first.args = ("; ".join(f"{uid}: {error}" for uid, error in errors.items()),)
    raise failure_of(first, is_read=True) from first


def _best_survivor(targets: Targets) -> Mapping[str, Server]:
    """Return the server with the newest state; all *targets* if none has told of a state."""
    everybody, found = ask_everybody(targets)
    found = _without_abandoned(targets, found)
    links = {uid: status["link"] for uid, status in answered(found).items() if status["chain"]}
    if not links:
        return targets.servers
    best = max(links, key=links.__getitem__)
    return {best: everybody.servers[best]}


def _masters_last(targets: Targets) -> Mapping[str, Server]:
    """Return the servers in the order to try them: the master, which is busiest, comes last."""
    if len(targets.servers) == 1 and targets.is_chosen:
        return targets.servers
    found = _without_abandoned(targets, ask_all(targets))
    masters = {status["master"] for status in answered(found).values()}
    return {uid: targets.servers[uid] for uid in sorted(found, key=masters.__contains__)}


def _without_abandoned(targets: Targets, found: Found) -> Found:
    """Leave out the servers whose chain was given up, unless the user has chosen only such."""
    abandoned = [uid for uid, status in answered(found).items() if "given_up_for" in status]
    others = {uid: answer for uid, answer in found.items() if uid not in abandoned}
    if not abandoned or any(status["chain"] for status in answered(others).values()):
        return others
    if targets.is_chosen:
        return found
    raise NoResultError(
        "refused",
        f"No backup was made: the chain of {names(abandoned)} was given up in a recovery or "
        "restore, and no server of the new chain answers. To copy the old chain, name its servers "
        f"with --via{answered(found)[abandoned[0]]['advice']}.",
    )
