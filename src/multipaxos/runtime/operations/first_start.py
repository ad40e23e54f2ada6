"""
Lets the first server of the built-in cluster found it for all three, so that any two can decide.

Founding normally needs every server, because a server without state may have voted and forgotten
it. But servers that share a directory can see that none of them has any state. The first server
then leaves a *ticket* for each, which holds link 0. A server that finds its ticket starts as if it
had been down since link 0. It deletes the ticket before it saves anything, so it can never start
that life twice (VotesNotForgotten).
"""

import os
import socket
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from multipaxos.chain.effects import Save
from multipaxos.chain.ledger import charter_of
from multipaxos.chain.links import DurableState, Founding, Snapshot
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.runtime.codec import MalformedDatagramError, decode_link, encode_link
from multipaxos.runtime.operations.restore import COPYING, REPLACING
from multipaxos.runtime.options import ServerOptions
from multipaxos.runtime.ports import Storage, StorageError
from multipaxos.runtime.storage.base import SUFFIXES
from multipaxos.system.files import patiently, sync_directory
from multipaxos.system.native import native

TICKET = ".first"
BACKUPS = frozenset({REPLACING, COPYING})
PROBE_SECONDS = 5.0
"""Windows tries a closed port for two seconds before it reports the refusal."""


def save_first_state(
    options: ServerOptions, make_blank: Callable[[], BaseReplicatedValue], storage: Storage
) -> None:
    """Give a server without state the state from its ticket, if it has or may write a ticket."""
    ticket = options.directory / f"{options.uid}{TICKET}"
    if not (options.shares_directory or os.path.lexists(ticket)):
        return
    try:
        with native.locked_directory(options.directory):
            _use_ticket(ticket, options, make_blank(), storage)
    except OSError as error:
        raise StorageError(f"cannot found a cluster in {options.directory}: {error}") from error


def _use_ticket(
    ticket: Path, options: ServerOptions, blank: BaseReplicatedValue, storage: Storage
) -> None:
    suffixes = {path.suffix for path in options.directory.iterdir()}
    is_empty, has_backup = suffixes.isdisjoint(SUFFIXES.values()), bool(suffixes & BACKUPS)
    if is_empty and options.shares_directory and not (has_backup or _is_any_running(options)):
        _write_tickets(options, blank)
    elif is_empty or has_backup:
        ticket.unlink(missing_ok=True)  # It is left over from an earlier cluster.
    with suppress(FileNotFoundError, MalformedDatagramError):
        founding = decode_link(patiently(ticket.read_bytes))
        if isinstance(founding, Founding) and founding.machine_kind == blank.machine.kind:
            patiently(ticket.unlink)
            sync_directory(options.directory)
            storage.save(Save(state=_state_after(founding, blank)))


def _is_any_running(options: ServerOptions) -> bool:
    """Tell whether a server runs with another directory, and so may have a state after all."""
    for server in options.config.servers.values():
        with suppress(ConnectionRefusedError), socket.socket() as probe:
            probe.settimeout(PROBE_SECONDS)
            with suppress(TimeoutError):
                probe.connect(server.peer.endpoint)
            return True
    return False


def _write_tickets(options: ServerOptions, blank: BaseReplicatedValue) -> None:
    founding = Founding(
        chain_id=blank.draw_name(),
        machine_kind=blank.machine.kind,
        founders=tuple((uid, blank.draw_name()) for uid in sorted(options.config.servers)),
        rules=blank.first_rules(),
    )
    for uid in options.config.servers:
        with (options.directory / f"{uid}{TICKET}").open("wb") as file:
            file.write(encode_link(founding))
            file.flush()
            os.fsync(file.fileno())


def _state_after(founding: Founding, blank: BaseReplicatedValue) -> DurableState:
    return DurableState(
        birth=dict(founding.founders)[blank.uid],
        founders=founding.founders,
        founding=founding,
        instance=1,
        snapshot=Snapshot(value=blank.machine.initial(), charter=charter_of(founding)),
    )
