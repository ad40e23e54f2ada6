"""
Records in a file that a cluster's log was replaced, so that clients started later know about it.

A client that has used a successor chain must not go back to servers that still have the old chain,
even if it can reach only those. So it writes the successor's name into a file in its user's state
directory. An operator can also put such a file beside the configuration file. Nothing is written
until the first recovery or restore.
"""

import json
import os
from collections.abc import Callable, Iterable, Mapping
from hashlib import sha256
from pathlib import Path
from typing import Any, TypeAlias, TypeVar

from multipaxos.chain.successor_chains import SuccessorChain
from multipaxos.configuration.address import Address
from multipaxos.system.files import atomic_file, make_directory
from multipaxos.system.fork_safe_log import log
from multipaxos.system.log_once import LogOnce

T = TypeVar("T")

FILE_NAME_HEX_DIGITS = 16
CHAINS_MAX = 64
"""A file keeps this many successors, and forgets the oldest."""

SuccessorAddresses: TypeAlias = Mapping[SuccessorChain, frozenset[str]]
"""Successors, each with the client addresses of its cluster."""

_warnings = LogOnce()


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
        configured_endpoints: Iterable[tuple[str, int]] | None = None,
        writes_beside_config: bool = False,
    ) -> None:
        """
        Read the record for the configuration file *config_path*.

        If *config_path* is None, read the record for the server addresses *endpoints*.

        *configured_endpoints* are the addresses in the configuration, by default the *endpoints*.
        If the two do not overlap, the endpoints may belong to another cluster. In that case the
        configuration's record is still read, but updates go to a separate file for the endpoints.

        Updates go to the user's state directory, unless *writes_beside_config* is true.
        """
        endpoints = sorted(endpoints)
        if configured_endpoints is None:
            configured_endpoints = endpoints
        used_addresses = format_addresses(endpoints)
        configured_addresses = format_addresses(configured_endpoints)
        operator_path = None
        config_record_path = None
        if config_path:
            operator_path = chain_file_path(config_path.absolute())
            # Use abspath rather than resolve(): the configuration's path may contain a symbolic
            # link whose target changes with each deployment.
            config_record_path = _user_state_path(os.path.abspath(config_path))  # noqa: PTH100
        if writes_beside_config:
            config_record_path = operator_path
        self._write_path: Path | None
        if config_record_path is not None and not used_addresses.isdisjoint(configured_addresses):
            self._write_path = config_record_path
            self._addresses_to_write = configured_addresses
        else:
            self._write_path = _user_state_path(repr(endpoints))
            self._addresses_to_write = used_addresses
        distinct_paths = dict.fromkeys((operator_path, config_record_path, self._write_path))
        self._read_paths = [path for path in distinct_paths if path is not None]
        self.addresses = configured_addresses | self._addresses_to_write
        """The record has the successors of any cluster with one of these addresses."""
        self.successors: dict[SuccessorChain, list[Path]] = {}
        """The new logs that have replaced the cluster's old log, and the files that say so."""
        self._saved_chain_id = ""
        """The name of the log that this object has written to its file."""
        self.write_error = ""
        """An error message if the record's file could not be written; otherwise empty."""
        self.reload()

    def reload(self) -> None:
        """Reread the files that name the cluster's new log."""
        successors: dict[SuccessorChain, list[Path]] = {}
        for path in self._read_paths:
            single_successor = read_successor(path)
            entries = _read_entries(chain_list_path(path))
            for successor, addresses in entries.items():
                if addresses.isdisjoint(self.addresses):
                    continue
                files = successors.setdefault(successor, [])
                files.append(chain_list_path(path))
                if single_successor is not None and single_successor.chain_id == successor.chain_id:
                    files.append(path)
            listed_ids = {entry.chain_id for entry in entries}
            if single_successor is not None and single_successor.chain_id not in listed_ids:
                successors.setdefault(single_successor, []).append(path)
        self.successors = successors

    def deletion_hint(self, chain_id: str) -> str:
        """Return a sentence that names the files which have the successor *chain_id*, if any."""
        paths: list[Path] = []
        for successor, successor_paths in self.successors.items():
            if successor.chain_id == chain_id:
                paths += successor_paths
        if not paths:
            return ""
        files = " and ".join(map(str, dict.fromkeys(paths)))
        # A drill is a rehearsal of disaster recovery.
        return f". If that chain was a drill, or undone, delete {files} instead"

    def save(self, successor: SuccessorChain) -> None:
        """
        Record in a file that the client now uses *successor*, the cluster's new log.

        If the file cannot be written, no error is raised: the reason is stored in ``write_error``,
        and the next call tries again.
        """
        if successor.chain_id == self._saved_chain_id:
            return
        if self._write_path is None:
            self.write_error = "this user has no home directory"
            return
        path = chain_list_path(self._write_path)
        entries = dict(_read_entries(path))
        matching = (entry for entry in entries if entry.chain_id == successor.chain_id)
        recorded = next(matching, successor)
        addresses = entries.pop(recorded, frozenset())
        try:
            if not addresses >= self._addresses_to_write:
                entries[recorded] = addresses | self._addresses_to_write
                _write(path, encode_entries(entries))
        except OSError as error:
            self.write_error = f"cannot write {path}: {error.strerror}"
        else:
            self._saved_chain_id = successor.chain_id
            self.write_error = ""
            self.reload()


def chain_file_path(config_path: Path) -> Path:
    """Return the path of the ``.chain`` file that an operator may put beside *config_path*."""
    return config_path.with_suffix(".chain")


def chain_list_path(path: Path) -> Path:
    """
    Return the path of the file that lists successors with their addresses.

    The file *path* names one successor without addresses, because release 0.7.0 ignores a file with
    more. That successor counts for all addresses, unless the list has it too.
    """
    return path.with_suffix(".chains")


def format_addresses(endpoints: Iterable[tuple[str, int]]) -> frozenset[str]:
    """Return the *endpoints* as ``host:port`` strings."""
    return frozenset(str(Address(host=host, port=port)) for host, port in endpoints)


def encode_successor(successor: SuccessorChain) -> str:
    """Return the text of a file that records *successor*, the cluster's new log."""
    return json.dumps(successor._asdict()) + "\n"


def encode_entries(entries: SuccessorAddresses) -> str:
    """Return the text of a file that lists successors with their addresses."""
    records = [
        successor._asdict() | {"addresses": sorted(addresses)}
        for successor, addresses in entries.items()
    ]
    return json.dumps(records[-CHAINS_MAX:]) + "\n"


def read_successor(path: Path) -> SuccessorChain | None:
    """Return the new log recorded in the file *path*, or None if the file is missing or invalid."""
    return _read_json(path, _parse_successor)


def _read_entries(path: Path) -> SuccessorAddresses:
    def parse_entries(records: Any) -> SuccessorAddresses:
        if type(records) is not list:
            raise TypeError
        if any(type(record["addresses"]) is not list for record in records):
            raise TypeError
        return {
            _parse_successor(record): frozenset(map(str, record["addresses"])) for record in records
        }

    return _read_json(path, parse_entries) or {}


def _parse_successor(fields: Any) -> SuccessorChain:
    successor = SuccessorChain(*(fields[name] for name in SuccessorChain._fields))
    if tuple(map(type, successor)) != (str, str, int):
        raise TypeError
    return successor


def _read_json(path: Path, convert: Callable[[Any], T]) -> T | None:
    """Return the converted JSON in *path*, or None. Warn unless the file just does not exist."""
    try:
        return convert(json.loads(path.read_bytes()))
    except OSError as error:
        # A service may be unable to enter its home directory, and then has recorded nothing there.
        is_inaccessible = isinstance(error, PermissionError) and os.path.lexists(path.parent)
        if is_inaccessible or os.path.lexists(path):
            _warn_once(path, str(error.strerror))
    except (ValueError, TypeError, KeyError, RecursionError):
        _warn_once(path, "it is not a record of chains")
    return None


def _warn_once(path: Path, reason: str) -> None:
    if _warnings.is_due((path, reason)):
        log.warning(
            "Cannot read %s: %s. Without it, this client may use a chain that was given up.",
            path,
            reason,
        )


def _user_state_path(cluster_identifier: str) -> Path | None:
    name = sha256(os.fsencode(cluster_identifier)).hexdigest()[:FILE_NAME_HEX_DIGITS]
    home = Path(os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state"))  # noqa: PTH111 - it never raises
    if not home.is_absolute():
        return None  # The user has no home directory.
    return home / "multipaxos-chains" / name


def _write(path: Path, text: str) -> None:
    make_directory(path.parent)
    with atomic_file(path, mode=0o666) as file:
        file.write(text.encode())
