"""Runs a replica's background server, with options derived from the arguments of ``join``."""

import socket
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from threading import Thread
from typing import Any

from multipaxos.configuration.config import Address, load_config
from multipaxos.joining.background.status_reporter import ReplicaStatusReporter
from multipaxos.joining.directory import CONFIG_FILE, ByteLocks, ProcessStatus
from multipaxos.joining.generated_files import write_files
from multipaxos.joining.identity import check_directory_owner
from multipaxos.joining.peer_list import Entry, resolve_entry
from multipaxos.joining.settings import JoinSettings
from multipaxos.joining.tuning import TRANSPORT
from multipaxos.runtime.options import WILDCARD_ADDRESSES, ServerOptions, external_ip_versions
from multipaxos.runtime.process import run_server
from multipaxos.system.native import native

DNS_RETRY_SECONDS = 1.0


def serve(
    directory: Path, launch_config: Mapping[str, Any], status: ProcessStatus, locks: ByteLocks
) -> int:
    """Write the server's files from *launch_config*, run the server, and return its exit code."""
    settings = JoinSettings.from_launch_config(directory, launch_config)
    local_entry = Entry(*launch_config["own"])
    entries = settings.entries
    check_directory_owner(directory, local_entry)
    write_files(settings, local_entry)
    peers = [entry for entry in entries if entry != local_entry]
    options = ServerOptions(
        config=load_config(directory / CONFIG_FILE),
        uid=local_entry.uid,
        directory=directory,
        is_master=True,  # Take part in master elections.
        extra=("local-copies",),
        transport=str(settings.tuning.get(TRANSPORT, "auto")),
        metrics=settings.metrics,
        listen=_listen_address(local_entry, peers),
        why_not_to_found=settings.why_not_to_found,
        log_format="json",
        is_quiet=True,
        is_brief=True,  # Shorten the start-up banner.
        # The Python API keeps its dicts and locks in database 0. They must stay writable even if
        # other databases fill the storage quota.
        protects_database_0=True,
        # Rewrite state files that are deleted while the server runs. The exception is a developer
        # who stops the application and then deletes its data, in order to start afresh. The file
        # *locks* show whether any process of the application still needs the server.
        rescues_state=lambda: not settings.is_local_only or locks.is_in_use(),
    )
    if peers and options.listen == WILDCARD_ADDRESSES[6]:
        Thread(
            target=_stop_if_wrong_ip_version, args=(options.peer_address, peers), daemon=True
        ).start()
    reporter = ReplicaStatusReporter(directory, local_entry, entries, status)
    exit_code = run_server(options, reporter)
    reporter.record_exit()
    return exit_code


def _listen_address(local_entry: Entry, peers: Sequence[Entry]) -> str | None:
    """
    Return a wildcard address to listen at, or None to use the entry's own address.

    A replica that is listed by host name needs the wildcard, because its IP address may change.
    """
    if local_entry.is_ip_address or local_entry.is_loopback:
        return None
    if not resolve_entry(local_entry).is_loopback:
        return WILDCARD_ADDRESSES[4]
    # Replicas that share one machine may also share the port.
    if peers and all(resolve_entry(entry).is_loopback for entry in peers):
        return None
    if external_ip_versions(entry.host for entry in peers) or not socket.has_dualstack_ipv6():
        return WILDCARD_ADDRESSES[4]
    # Debian resolves the host's own name to 127.0.1.1, and no peer's name reveals the network's IP
    # version yet. This accepts clients over IPv4 and IPv6, and peers over the version of the
    # address to which the host's own name resolves.
    return WILDCARD_ADDRESSES[6]


def _stop_if_wrong_ip_version(listen_address: Address, peers: Sequence[Entry]) -> None:
    """Exit if the *peers* turn out to use the other IP version. The server is then restarted."""
    while not (versions := external_ip_versions(entry.host for entry in peers)):
        time.sleep(DNS_RETRY_SECONDS)
    if listen_address.host != WILDCARD_ADDRESSES[min(versions)]:
        native.terminate_self()
