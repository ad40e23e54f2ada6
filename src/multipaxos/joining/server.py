"""Runs a replica's server, with the options that follow from the arguments of ``join``."""

import socket
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from threading import Thread
from typing import Any

from multipaxos.configuration.config import Address, load_config
from multipaxos.joining.directory import CONFIG, Locks, ServerStatus
from multipaxos.joining.entries import Entry, look_up
from multipaxos.joining.files import write_files
from multipaxos.joining.identity import check_owner
from multipaxos.joining.reporter import StatusReporter
from multipaxos.joining.settings import Settings
from multipaxos.joining.tuning import LEASE_READS, TRANSPORT
from multipaxos.runtime.options import ALL_ADDRESSES, ServerOptions, network_versions
from multipaxos.runtime.process import run_server
from multipaxos.system.native import native

LOOKUP_SECONDS = 1.0


def serve(directory: Path, order: Mapping[str, Any], status: ServerStatus, locks: Locks) -> int:
    """Write the files for the settings in *order*, run their server, and return its exit code."""
    settings = Settings.from_order(directory, order)
    own, entries = Entry(*order["own"]), settings.entries
    check_owner(directory, own)
    write_files(settings, own)
    others = [entry for entry in entries if entry != own]
    options = ServerOptions(
        config=load_config(directory / CONFIG),
        uid=own.uid,
        directory=directory,
        is_master=True,
        without=() if settings.tuning.get(LEASE_READS, True) else ("reads",),
        transport=str(settings.tuning.get(TRANSPORT, "auto")),
        metrics=settings.metrics,
        listen=_where_to_listen(own, others),
        log_format="json",
        is_quiet=True,
        is_brief=True,
        protects_database_0=True,
        # A developer who stops the program and then deletes its data wants a fresh start.
        rescues_state=lambda: not settings.is_private or locks.has_users(),
    )
    if others and options.listen == ALL_ADDRESSES[6]:
        Thread(target=_stop_if_mistaken, args=(options.peer_address, others), daemon=True).start()
    reporter = StatusReporter(directory, own, entries, status)
    code = run_server(options, reporter)
    reporter.ended()
    return code


def _where_to_listen(own: Entry, others: Sequence[Entry]) -> str | None:
    """Listen at all addresses if the replica has a name, because its address may change."""
    if own.is_numeric or own.is_loopback:
        return None
    if not look_up(own).is_loopback:
        return ALL_ADDRESSES[4]
    # Replicas that share one machine may also share the port.
    if others and all(look_up(entry).is_loopback for entry in others):
        return None
    if network_versions(entry.host for entry in others) or not socket.has_dualstack_ipv6():
        return ALL_ADDRESSES[4]
    # Debian gives the host's own name 127.0.1.1, and no other name shows the network's version of
    # IP. This takes clients by both versions, and peers by the version of that address.
    return ALL_ADDRESSES[6]


def _stop_if_mistaken(listening: Address, others: Sequence[Entry]) -> None:
    """Have the server restarted if the *others* turn out to use the other version of IP."""
    while not (versions := network_versions(entry.host for entry in others)):
        time.sleep(LOOKUP_SECONDS)
    if listening.host != ALL_ADDRESSES[min(versions)]:
        native.terminate_self()
