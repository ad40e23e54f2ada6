"""Reads a backup from the server's state directory. A restore always starts a new chain."""

import os
from collections.abc import Iterable, Iterator
from dataclasses import replace
from datetime import datetime
from pathlib import Path

from multipaxos.chain.links import Backup, Snapshot
from multipaxos.chain.settings import Settings
from multipaxos.chain.successor_chains import first_link_after
from multipaxos.machines.json_values import freeze
from multipaxos.machines.keyspace.entries import SECOND
from multipaxos.machines.keyspace.flat_view import StateBuilder
from multipaxos.machines.keyspace.quota import ENTRY_BYTES, MIB
from multipaxos.machines.loader import is_built_in_kind
from multipaxos.machines.state_machine import State, StateMachine
from multipaxos.machines.version_gates import OLDEST_SERVED_VERSION
from multipaxos.runtime.ports import NotStartedError
from multipaxos.runtime.storage.backup_file import (
    BackupError,
    BackupHeader,
    BackupReader,
    Entry,
    open_backup,
)
from multipaxos.system.clock import wall_microseconds
from multipaxos.system.memory import RESTORED_FRACTION, memory_limit_bytes

REPLACE_SUFFIX = ".backup"
"""The suffix of a backup whose restored chain replaces the original chain."""
COPY_SUFFIX = ".copy"
"""
The suffix of a backup that is restored as an independent copy of the original chain.

Earlier releases know only REPLACE_SUFFIX, so they never mistake a copy for a replacement.
"""
KEEP_SUFFIX = ".keep-expired"
"""The suffix of an empty file beside a backup whose age does not count against its keys' TTLs."""


def backup_path(directory: Path, uid: str) -> Path:
    """Return the path in *directory* at which the server *uid* looks for a backup to restore."""
    copy = directory / f"{uid}{COPY_SUFFIX}"
    return copy if os.path.lexists(copy) else copy.with_suffix(REPLACE_SUFFIX)


def load_backup_file(
    path: Path, machine: StateMachine, *, holds_version: bool = False
) -> Backup | None:
    """
    Read the backup at *path*, and return the initial state of a new chain.

    Return None if there is no such file. *machine* and *holds_version* determine which version of
    the state machine the state gets; see :func:`load_backup`.
    """
    if not os.path.lexists(path):
        return None
    try:
        with open_backup(path) as reader:
            now_microseconds = wall_microseconds()
            backup = load_backup(
                reader,
                machine,
                now_microseconds,
                holds_version=holds_version,
                keeps_expired=path.with_suffix(KEEP_SUFFIX).exists(),
            )
            return replace(backup, is_copy=path.suffix == COPY_SUFFIX)
    except (BackupError, OSError) as error:
        raise NotStartedError(
            f"{path} cannot be used: {error}. Without that file, the server begins without data"
        ) from error


def load_backup(
    reader: BackupReader,
    machine: StateMachine,
    now_microseconds: int,
    *,
    holds_version: bool = False,
    keeps_expired: bool = False,
) -> Backup:
    """
    Read the backup from *reader*, and return the initial state of a new chain.

    The state is upgraded to the newest version of the state machine *machine*. It keeps the version
    that it has in the backup only if all of these are true:

    - *holds_version* is true: the operator has pinned the version, to allow a downgrade.
    - The state machine is not user-defined.
    - Servers still serve the backup's version.

    The chain's time advances by the backup's age, unless *keeps_expired* is true.

    Raises BackupError if the backup cannot be used.
    """
    header = reader.header
    check_machine(header, machine)
    holds_version = (
        holds_version and machine.is_built_in and header.version >= OLDEST_SERVED_VERSION
    )
    if holds_version:
        machine = machine.of_version(header.version)
    state = build_state(_entries_that_fit(reader), packs=is_built_in_kind(machine.kind))
    try:
        state = machine.upgraded_from(header.version, state)
    except Exception as error:
        if machine.is_built_in:
            raise
        raise BackupError(
            f"upgraded() fails on the backup's state with {error!a:.200}: fix that method, or "
            f"restore with the class of version {header.version}"
        ) from error
    # Skip far ahead, usually to the time in microseconds, so that no link number is used twice.
    instance = first_link_after(header.link + 1, now_microseconds)
    replicated_settings = header.rules
    pinned_version = header.version if holds_version else None
    time = header.time
    if machine.keeps_time and not keeps_expired:
        time += backup_age(header, now_microseconds)
    return Backup(
        chain_id=header.chain,
        instance=instance,
        sessions_max=replicated_settings.get("sessions_max", Settings().sessions_max),
        quota_mib=replicated_settings.get("quota_mib", 0),
        pinned_version=pinned_version,
        taken_at=f"at {header.taken_at}, after link {header.link}",
        # Because of `forgotten_before`, a client that retries a request from before the restore is
        # told that the outcome is unknown. The old cluster may have applied that request, either
        # before or after the backup was taken.
        snapshot=Snapshot(value=state, forgotten_before=instance, time=time),
    )


def backup_age(header: BackupHeader, now_microseconds: int) -> int:
    """Return the least that the backup's age can be, in microseconds. Raises BackupError."""
    try:
        taken_at = datetime.strptime(header.taken_at, "%Y-%m-%dT%H:%M:%S%z")
    except ValueError as error:
        raise BackupError(f"its taken_at, {header.taken_at!a:.40}, is not a time") from error
    # The header's time of day is rounded down to a second.
    return max(0, now_microseconds - (int(taken_at.timestamp()) + 1) * SECOND)


def count_expired(entries: Iterable[Entry], machine: StateMachine, *, start: int, end: int) -> int:
    """Return how many of a backup's *entries* expire after the chain's time *start*, by *end*."""
    state = build_state(entry for entry in entries if type(entry[1]) is not str)
    # A key that expires with another key has that key's name in place of a time.
    return sum(type(time) is int and start < time <= end for time, _ in machine.ends(state))


def _entries_that_fit(reader: BackupReader) -> Iterator[Entry]:
    """Yield the backup's entries; raise BackupError before they would fill the memory."""
    memory = memory_limit_bytes()
    for entries in reader.entries():
        estimated_bytes = reader.bytes_read + ENTRY_BYTES * reader.header.entries
        if estimated_bytes > RESTORED_FRACTION * memory:
            raise BackupError(f"it is too large for this server's {memory // MIB} MiB of memory")
        yield from entries


def build_state(entries: Iterable[Entry], *, packs: bool = False) -> State:
    """Build the state from a backup's *entries*, whose JSON values are made immutable."""
    builder = StateBuilder(packs=packs)
    for key, value in entries:
        if key is None:  # A state machine without keys has a single entry.
            return freeze(value)
        if type(value) is str:
            builder.put(key, value)
        else:
            builder.put(key, freeze(value))
    return builder.finish()


def check_machine(header: BackupHeader, machine: StateMachine) -> None:
    """Raise BackupError unless a backup with this *header* suits the state machine *machine*."""
    if header.machine != machine.kind:
        raise BackupError(
            f"it holds the state machine {header.machine}, and this server was started with "
            f"{machine.kind}: choose the right --state-machine"
        )
    if header.version > machine.version:
        raise BackupError(
            f"it holds version {header.version} of the state machine {header.machine}, and this "
            f"program has only version {machine.version}: use a newer release"
        )
