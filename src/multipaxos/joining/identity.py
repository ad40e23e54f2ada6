"""
Finds this replica's entry on the peer list, and checks that its server may start.

A listed replica runs a voting server, and any other replica is only a client. The setting ``me``
names this replica's entry explicitly.
"""

import socket
import tempfile
from pathlib import Path
from typing import NamedTuple

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.advice import REMOVE_COMMAND, shell_quote
from multipaxos.joining.directory import OWNER_FILE, STOPPED_SUFFIX, read_text_or_empty
from multipaxos.joining.peer_list import Entry, format_entries, parse_entry, resolve_entry
from multipaxos.joining.settings import ENVIRONMENT_VARIABLES, JoinSettings

FREE_BYTES_MIN = 2**16
"""With this much free space, a server can at least write its files and report why it fails."""


class ClientOnly(NamedTuple):
    """Why a replica runs no server. The result is uncertain while some names do not resolve."""

    reason: str
    is_certain: bool = True


def read_directory_owner(directory: Path) -> Entry | None:
    """Return the entry whose server has run in *directory*, if any."""
    text = read_text_or_empty(directory / OWNER_FILE)
    return parse_entry(text, str(directory / OWNER_FILE)) if text else None


def _state_files(directory: Path) -> list[Path]:
    # Python 3.15's Path.glob imports a module, and a child that is forked meanwhile would hang.
    try:
        return [path for path in directory.iterdir() if path.suffix == ".state"]
    except OSError:  # As with glob, a missing or unreadable directory has none.
        return []


def check_directory_owner(directory: Path, entry: Entry) -> None:
    """Raise ConfigError if *directory* belongs to another entry, whose state would be ignored."""
    owner = read_directory_owner(directory)
    if owner is None:
        others = (state for state in _state_files(directory) if state.stem != entry.uid)
        other = next((state for state in others if state.with_suffix(".lock").exists()), None)
        if other is not None:
            raise ConfigError(
                f"{other} is the state of another server than {entry.uid}: give {entry} a "
                "directory of its own. To keep that data, back it up and restore it"
            )
    elif owner != entry:
        raise ConfigError(
            f"{directory} belongs to {owner}, but this replica is {entry}. If they are the same "
            f"replica, spell it {owner} again. Otherwise give {entry} a directory of its own"
        )


def check_no_unexpanded_variables(settings: JoinSettings) -> str | None:
    """
    Raise ConfigError if a voter's directory was given with quotes or an unexpanded variable.

    If a server has already run there, return a warning instead.
    """
    if not settings.is_directory_unexpanded:
        return None
    directory = settings.directory
    problem = (
        f"the directory {directory} has quotes or an unexpanded variable in its name, so it is "
        "probably not on the volume that you mean"
    )
    variable = ENVIRONMENT_VARIABLES["directory"]
    remedy = f"give a path without them in {variable}, or in the argument directory"
    if read_directory_owner(directory) is None and not _state_files(directory):
        raise ConfigError(f"{problem}: {remedy}")
    return (
        f"{problem}. It holds this voter's data: move that while the voter is stopped, and {remedy}"
    )


def find_local_entry(settings: JoinSettings) -> Entry | ClientOnly:
    """Return the entry whose server this replica runs. May wait for DNS; raises ConfigError."""
    entries = settings.entries
    me = settings.me
    owner = read_directory_owner(settings.directory)
    # Each lookup splits an entry's addresses into ``local`` (of this machine) and ``remote``.
    lookups = {entry: resolve_entry(entry) for entry in entries if me is None}
    matches = [
        entry for entry in entries if entry == me or (entry in lookups and lookups[entry].local)
    ]
    if owner in matches:
        return owner
    if len(matches) > 1:
        raise ConfigError(
            f"{format_entries(matches)} are all on this machine: pass me, or set "
            f"{ENVIRONMENT_VARIABLES['me']}"
        )
    if matches:
        check_directory_owner(settings.directory, matches[0])
        return matches[0]
    # An entry that has left the list may still be a member, and then the quorum may need it.
    if owner is not None and (me is None or owner not in entries):
        return owner
    if me is not None:
        return ClientOnly(f"{me} is not among {format_entries(entries)}")
    reason = f"its machine, {socket.gethostname()}, is not among {format_entries(entries)}"
    unresolved = [entry for entry, addresses in lookups.items() if not addresses.remote]
    if unresolved:
        reason += f", unless it is {format_entries(unresolved)}, unknown to DNS"
        return ClientOnly(reason, is_certain=False)
    return ClientOnly(reason)


def check_writable(directory: Path) -> None:
    """Raise ConfigError if the disk of *directory* is full or read-only."""
    try:
        with tempfile.TemporaryFile(dir=directory) as file:
            file.write(bytes(FREE_BYTES_MIN))
    except OSError as error:
        raise ConfigError(f"cannot write in {directory}: {error.strerror}") from error


def check_startable(directory: Path, local_entry: Entry) -> None:
    """Raise ConfigError if the server of *local_entry* must not start now. May wait for DNS."""
    stop_marker = directory / f"{local_entry.uid}{STOPPED_SUFFIX}"
    if reason := read_text_or_empty(stop_marker):
        raise ConfigError(
            f"{local_entry.uid} has stopped, and a restart alone would not help: "
            f"{reason.rstrip('.')}. "
            f"When you have dealt with that, run '{REMOVE_COMMAND} {shell_quote(stop_marker)}'"
        )
    check_writable(directory)
    addresses = resolve_entry(local_entry)
    if addresses.local and addresses.remote:
        # Each replica behind this name would act as the same voter.
        address_list = ", ".join(addresses.local + addresses.remote)
        raise ConfigError(
            f"{local_entry} stands for several replicas ({address_list}): "
            "list a name for each voter"
        )
    if addresses.remote:
        raise ConfigError(
            f"{local_entry} is at {', '.join(addresses.remote)}, which is not this machine"
        )
    if not addresses.local:
        raise ConfigError(f"its own name, {local_entry.host}, does not resolve yet")
