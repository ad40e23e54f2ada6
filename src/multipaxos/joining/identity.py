"""Decides which entry's server a replica runs, and whether that server may start."""

import socket
import tempfile
from pathlib import Path
from typing import NamedTuple

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.advice import REMOVE, quoted
from multipaxos.joining.directory import OWNER, STOPPED_SUFFIX, read_line
from multipaxos.joining.entries import Entry, listed, look_up, read_entry
from multipaxos.joining.settings import VARIABLES, Settings

ROOM_BYTES = 2**16
"""With this much room, a server can at least write its files, and say why it cannot go on."""


class NoVoter(NamedTuple):
    """The *reason* why a replica is only a client. That may change while names do not resolve."""

    reason: str
    is_certain: bool = True


def owner_of(directory: Path) -> Entry | None:
    """Return the entry whose server has run in *directory*, if any."""
    text = read_line(directory / OWNER)
    return read_entry(text, str(directory / OWNER)) if text else None


def check_owner(directory: Path, entry: Entry) -> None:
    """Raise ConfigError if *directory* belongs to another entry, whose state would be ignored."""
    if (owner := owner_of(directory)) is None:
        others = (state for state in directory.glob("*.state") if state.stem != entry.uid)
        if other := next((state for state in others if state.with_suffix(".lock").exists()), None):
            raise ConfigError(
                f"{other} is the state of another server than {entry.uid}: give {entry} a "
                "directory of its own. To keep that data, back it up and restore it"
            )
    elif owner != entry:
        raise ConfigError(
            f"{directory} belongs to {owner}, but this replica is {entry}. If they are the same "
            f"replica, spell it {owner} again. Otherwise give {entry} a directory of its own"
        )


def check_expanded(settings: Settings) -> str | None:
    """
    Raise ConfigError if a voter's directory was given with quotes or an unexpanded variable.

    If a server has already run there, return a warning instead.
    """
    if not settings.is_directory_unexpanded:
        return None
    directory = settings.directory
    fault = (
        f"the directory {directory} has quotes or an unexpanded variable in its name, so it is "
        "probably not on the volume that you mean"
    )
    remedy = f"give a path without them in {VARIABLES['directory']}, or in the argument directory"
    if owner_of(directory) is None and not any(directory.glob("*.state")):
        raise ConfigError(f"{fault}: {remedy}")
    return (
        f"{fault}. It holds this voter's data: move that while the voter is stopped, and {remedy}"
    )


def find_own(settings: Settings) -> Entry | NoVoter:
    """Return the entry whose server this replica runs. May wait for DNS; raises ConfigError."""
    entries, me, owner = settings.entries, settings.me, owner_of(settings.directory)
    lookups = {entry: look_up(entry) for entry in entries if me is None}
    matches = [e for e in entries if e == me or (e in lookups and lookups[e].here)]
    if owner in matches:
        return owner
    if len(matches) > 1:
        raise ConfigError(
            f"{listed(matches)} are all on this machine: pass me, or set {VARIABLES['me']}"
        )
    if matches:
        check_owner(settings.directory, matches[0])
        return matches[0]
    # An entry that has left the list may still be a member, and then the quorum may need it.
    if owner is not None and (me is None or owner not in entries):
        return owner
    if me is not None:
        return NoVoter(f"{me} is not among {listed(entries)}")
    reason = f"its machine, {socket.gethostname()}, is not among {listed(entries)}"
    if unknown := [entry for entry, found in lookups.items() if not found.elsewhere]:
        return NoVoter(
            f"{reason}, unless it is {listed(unknown)}, unknown to DNS", is_certain=False
        )
    return NoVoter(reason)


def check_writable(directory: Path) -> None:
    """Raise ConfigError if the disk of *directory* is full or read-only."""
    try:
        with tempfile.TemporaryFile(dir=directory) as file:
            file.write(bytes(ROOM_BYTES))
    except OSError as error:
        raise ConfigError(f"cannot write in {directory}: {error.strerror}") from error


def check_startable(directory: Path, own: Entry) -> None:
    """Raise ConfigError if the server of *own* must not start here now. May wait for DNS."""
    stopped = directory / f"{own.uid}{STOPPED_SUFFIX}"
    if reason := read_line(stopped):
        raise ConfigError(
            f"{own.uid} has stopped, and a restart alone would not help: {reason.rstrip('.')}. "
            f"When you have dealt with that, run '{REMOVE} {quoted(stopped)}'"
        )
    check_writable(directory)
    found = look_up(own)
    if found.here and found.elsewhere:
        # Each of those replicas would take itself for the one voter of that name.
        raise ConfigError(
            f"{own} stands for several replicas ({', '.join(found.here + found.elsewhere)}): "
            "list a name for each voter"
        )
    if found.elsewhere:
        raise ConfigError(f"{own} is at {', '.join(found.elsewhere)}, which is not this machine")
    if not found.here:
        raise ConfigError(f"its own name, {own.host}, does not resolve yet")
