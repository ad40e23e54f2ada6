"""
Records in a file that a cluster's log was replaced, so that clients started later know about it.

When the cluster is restored from a backup, or recovered after losing most of its servers, it
abandons its chain and starts a new one, the *successor*.

A client that has used the successor must not go back to servers that still have the old chain, even
if it can reach only those. So it writes the successor's name into a file in its user's state
directory. An operator can also put such a file beside the configuration file. Nothing is written
until the first recovery or restore.
"""

import json
import logging
import os
from collections.abc import Callable, Iterable, Mapping
from functools import cache
from hashlib import sha256
from pathlib import Path
from typing import Any, TypeAlias, TypeVar

from multipaxos.chain.succession import Successor
from multipaxos.configuration.address import Address
from multipaxos.system.files import atomic_file, make_directory

T = TypeVar("T")

NAME_DIGITS = 16
CHAINS_MAX = 64
"""A file keeps this many successors, and forgets the oldest."""

Entries: TypeAlias = Mapping[Successor, frozenset[str]]
"""Successors, each with the client addresses of its cluster."""


class ChainRecord:
    """
    A record, kept in files, of the new logs (*successors*) that have replaced a cluster's old log.

    All clients with the same configuration file, or the same list of addresses, share one record.
    A configuration file may be replaced by that of another cluster. So a successor counts only if
    the configuration has one of the addresses with which it was recorded.
    """

    def __init__(
        self,
        config_path: Path | None,
        endpoints: Iterable[tuple[str, int]],
        *,
        listed: Iterable[tuple[str, int]] | None = None,
        writes_beside: bool = False,
    ) -> None:
        """
        Read the record for the configuration file *config_path*.

        If *config_path* is None, read the record for the server addresses *endpoints*.

        The configuration has the *listed* addresses, by default the *endpoints*. If it has none of
        the endpoints, they may belong to another cluster. In that case the configuration's record
        is still read, but updates go to a separate file for these endpoints.

        Updates go to the user's state directory, or with *writes_beside* beside the configuration.
        """
        endpoints = sorted(endpoints)
        used, known = addresses_of(endpoints), addresses_of(endpoints if listed is None else listed)
        given = config_path and beside(config_path.absolute())
        # Use abspath rather than resolve(): the configuration's path may contain a symbolic link
        # whose target changes with each deployment.
        configured = config_path and _own_path(os.path.abspath(config_path))  # noqa: PTH100
        configured = given if writes_beside else configured
        is_listed = configured is not None and not used.isdisjoint(known)
        self._own = configured if is_listed else _own_path(repr(endpoints))
        self._own_addresses = known if is_listed else used
        self._paths = [*filter(None, dict.fromkeys((given, configured, self._own)))]
        self.addresses = known | self._own_addresses
        """The record has the successors of any cluster with one of these addresses."""
        self.successors: dict[Successor, list[Path]] = {}
        """The new logs that have replaced the cluster's old log, and the files that say so."""
        self._noted = ""
        """The name of the log that this object has written to its file."""
        self.trouble = ""
        """An error message if the record's file could not be written; otherwise empty."""
        self.reload()

    def reload(self) -> None:
        """Reread the files that name the cluster's new log."""
        found: dict[Successor, list[Path]] = {}
        for path in self._paths:
            bare, entries = read_successor(path), _read_entries(with_addresses(path))
            for successor, addresses in entries.items():
                is_in_both = bare is not None and bare.chain_id == successor.chain_id
                if not addresses.isdisjoint(self.addresses):
                    files = [with_addresses(path), *[path] * is_in_both]
                    found.setdefault(successor, []).extend(files)
            if bare is not None and all(bare.chain_id != each.chain_id for each in entries):
                found.setdefault(bare, []).append(path)
        self.successors = found

    def advice(self, chain_id: str) -> str:
        """Return a sentence that names the files which have the successor *chain_id*, if any."""
        paths = [p for one, own in self.successors.items() if one.chain_id == chain_id for p in own]
        files = " and ".join(map(str, dict.fromkeys(paths)))
        return f". If that chain was a drill, or undone, delete {files} instead" if files else ""

    def note(self, successor: Successor) -> None:
        """
        Record in a file that the client now uses *successor*, the cluster's new log.

        If the file cannot be written, no error is raised: the reason is stored in ``self.trouble``,
        and the next call tries again.
        """
        if successor.chain_id == self._noted:
            return
        if self._own is None:
            self.trouble = "this user has no home directory"
            return
        path = with_addresses(self._own)
        entries = dict(_read_entries(path))
        known = next((one for one in entries if one.chain_id == successor.chain_id), successor)
        addresses = entries.pop(known, frozenset())
        try:
            if not addresses >= self._own_addresses:
                _write(path, text_of_entries(entries | {known: addresses | self._own_addresses}))
        except OSError as error:
            self.trouble = f"cannot write {path}: {error.strerror}"
        else:
            self._noted, self.trouble = successor.chain_id, ""
            self.reload()


def beside(config_path: Path) -> Path:
    """Return the path of the ``.chain`` file that an operator may put beside *config_path*."""
    return config_path.with_suffix(".chain")


def with_addresses(path: Path) -> Path:
    """
    Return the path of the file that lists successors with their addresses.

    The file *path* names one successor without addresses, because release 0.7.0 ignores a file with
    more. That successor counts for all addresses, unless the list has it too.
    """
    return path.with_suffix(".chains")


def addresses_of(endpoints: Iterable[tuple[str, int]]) -> frozenset[str]:
    """Return the *endpoints* as a record writes them."""
    return frozenset(str(Address(host=host, port=port)) for host, port in endpoints)


def text_of(successor: Successor) -> str:
    """Return the text of a file that records *successor*, the cluster's new log."""
    return json.dumps(successor._asdict()) + "\n"


def text_of_entries(entries: Entries) -> str:
    """Return the text of a file that lists successors with their addresses."""
    listed = [one._asdict() | {"addresses": sorted(at)} for one, at in entries.items()]
    return json.dumps(listed[-CHAINS_MAX:]) + "\n"


def read_successor(path: Path) -> Successor | None:
    """Return the new log recorded in the file *path*, or None if the file is missing or invalid."""
    return _read(path, _successor_in)


def _read_entries(path: Path) -> Entries:
    def entries_in(listed: Any) -> Entries:
        if not (type(listed) is list and all(type(one["addresses"]) is list for one in listed)):
            raise TypeError
        return {_successor_in(one): frozenset(map(str, one["addresses"])) for one in listed}

    return _read(path, entries_in) or {}


def _successor_in(fields: Any) -> Successor:
    found = Successor(*(fields[name] for name in Successor._fields))
    if tuple(map(type, found)) != (str, str, int):
        raise TypeError
    return found


def _read(path: Path, convert: Callable[[Any], T]) -> T | None:
    """Return the converted JSON in *path*, or None. Warn unless the file just does not exist."""
    try:
        return convert(json.loads(path.read_bytes()))
    except OSError as error:
        # A service may be unable to enter its home directory, and then has recorded nothing there.
        is_hidden = isinstance(error, PermissionError) and os.path.lexists(path.parent)
        if is_hidden or os.path.lexists(path):
            _warn_once(path, str(error.strerror))
    except (ValueError, TypeError, KeyError, RecursionError):
        _warn_once(path, "it is not a record of chains")
    return None


@cache
def _warn_once(path: Path, why: str) -> None:
    logging.getLogger("multipaxos").warning(
        "Cannot read %s: %s. Without it, this client may use a chain that was given up.", path, why
    )


def _own_path(subject: str) -> Path | None:
    name = sha256(os.fsencode(subject)).hexdigest()[:NAME_DIGITS]
    home = Path(os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state"))  # noqa: PTH111 - it never raises
    return home / "multipaxos-chains" / name if home.is_absolute() else None


def _write(path: Path, text: str) -> None:
    make_directory(path.parent)
    with atomic_file(path, mode=0o666) as file:
        file.write(text.encode())
