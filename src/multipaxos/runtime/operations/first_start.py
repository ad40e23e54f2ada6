"""
Bootstraps the default three-server cluster from its first server, so that any two can decide.

Bootstrapping normally needs every server, because a server without state may have voted and
forgotten it. But servers that share a directory can see that none of them has any state. The first
server then writes a bootstrap file for each server. The file holds the founding, which defines the
initial members, their births and the rules.

A server that finds its bootstrap file starts as if it had been down since link 0. It deletes the
file before it saves anything, so it can never start that incarnation twice (the invariant
VotesNotForgotten).
"""

import os
import socket
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from multipaxos.chain.effects import Save
from multipaxos.chain.ledger import initial_charter
from multipaxos.chain.links import DurableState, Founding, Snapshot
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.runtime.codec import MalformedDatagramError, decode_link, encode_link
from multipaxos.runtime.operations.restore import COPY_SUFFIX, REPLACE_SUFFIX
from multipaxos.runtime.options import ServerOptions
from multipaxos.runtime.ports import Storage, StorageError
from multipaxos.runtime.storage.base import STATE_FILE_SUFFIXES
from multipaxos.system.files import retry_while_locked, sync_directory
from multipaxos.system.native import native

BOOTSTRAP_SUFFIX = ".first"
BACKUP_SUFFIXES = frozenset({REPLACE_SUFFIX, COPY_SUFFIX})
"""Mark a backup to restore, either in place of its original cluster or as an independent copy."""
PROBE_SECONDS = 5.0
"""The connect timeout. Windows retries a closed port for two seconds before it gives up."""


def save_first_state(
    options: ServerOptions, make_empty_replica: Callable[[], BaseReplicatedValue], storage: Storage
) -> None:
    """Initialize a server without state from its bootstrap file, if it has one or may write it."""
    bootstrap_file = options.directory / f"{options.uid}{BOOTSTRAP_SUFFIX}"
    if not (options.shares_directory or os.path.lexists(bootstrap_file)):
        return
    try:
        with native.locked_directory(options.directory):
            _use_bootstrap_file(bootstrap_file, options, make_empty_replica(), storage)
    except OSError as error:
        raise StorageError(f"cannot bootstrap a cluster in {options.directory}: {error}") from error


def _use_bootstrap_file(
    bootstrap_file: Path,
    options: ServerOptions,
    empty_replica: BaseReplicatedValue,
    storage: Storage,
) -> None:
    suffixes = {path.suffix for path in options.directory.iterdir()}
    is_empty = suffixes.isdisjoint(STATE_FILE_SUFFIXES)
    has_backup = bool(suffixes & BACKUP_SUFFIXES)
    if is_empty and options.shares_directory and not (has_backup or _is_any_running(options)):
        _write_bootstrap_files(options, empty_replica)
    elif is_empty or has_backup:
        bootstrap_file.unlink(missing_ok=True)  # It is left over from an earlier cluster.
    with suppress(FileNotFoundError, MalformedDatagramError):
        first_link = decode_link(retry_while_locked(bootstrap_file.read_bytes))
        if (
            isinstance(first_link, Founding)
            and first_link.machine_kind == empty_replica.machine.kind
        ):
            retry_while_locked(bootstrap_file.unlink)
            sync_directory(options.directory)
            storage.save(Save(state=_initial_state(first_link, empty_replica)))


def _is_any_running(options: ServerOptions) -> bool:
    """Return whether a server is running with another directory, and so may have state."""
    for server in options.config.servers.values():
        with suppress(ConnectionRefusedError), socket.socket() as probe:
            probe.settimeout(PROBE_SECONDS)
            with suppress(TimeoutError):
                probe.connect(server.peer.endpoint)
            return True
    return False


def _write_bootstrap_files(options: ServerOptions, empty_replica: BaseReplicatedValue) -> None:
    random_id = empty_replica.draw_name
    first_link = Founding(
        chain_id=random_id(),
        machine_kind=empty_replica.machine.kind,
        founders=tuple((uid, random_id()) for uid in sorted(options.config.servers)),
        rules=empty_replica.first_rules(),
    )
    for uid in options.config.servers:
        with (options.directory / f"{uid}{BOOTSTRAP_SUFFIX}").open("wb") as file:
            file.write(encode_link(first_link))
            file.flush()
            os.fsync(file.fileno())


def _initial_state(first_link: Founding, empty_replica: BaseReplicatedValue) -> DurableState:
    return DurableState(
        birth=dict(first_link.founders)[empty_replica.uid],
        founders=first_link.founders,
        founding=first_link,
        instance=1,
        snapshot=Snapshot(
            value=empty_replica.machine.initial(), charter=initial_charter(first_link)
        ),
    )
