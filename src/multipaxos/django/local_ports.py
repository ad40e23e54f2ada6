"""Tells a project on a laptop that another project's server, or another program, has its ports."""

import time

from multipaxos.configuration.address import ConfigError
from multipaxos.joining.application.stores import supervisors
from multipaxos.joining.directory import ByteLocks
from multipaxos.joining.peer_list import PEER_PORT_OFFSET, Entry
from multipaxos.joining.ports import RELEASE_SECONDS, is_port_taken
from multipaxos.joining.settings import ENVIRONMENT_VARIABLES, JoinSettings, is_isolated
from multipaxos.system.clock import boot_seconds

POLL_SECONDS = 0.2


def await_free_ports(settings: JoinSettings) -> None:
    """
    Before ``join``, wait until the lone local server runs, or could start.

    Raises ConfigError if its ports stay taken. Other clusters are not checked, because they can
    work without this replica's server.
    """
    if not settings.is_local_only or settings.is_server_disabled or is_isolated():
        return
    if settings.directory.resolve() in supervisors:
        return  # This process has joined, and must not open the lock file twice.
    locks = ByteLocks(settings.directory)
    try:
        locks.open()
    except OSError:
        return  # The supervisor reports that.
    (entry,) = settings.entries
    deadline = boot_seconds() + RELEASE_SECONDS
    while not locks.has_server() and (port := _taken_port(entry)):
        if boot_seconds() >= deadline:
            raise ConfigError(_advice(settings, entry, port))
        time.sleep(POLL_SECONDS)


def _taken_port(entry: Entry) -> int | None:
    ports = (entry.port, entry.port + PEER_PORT_OFFSET)
    return next((port for port in ports if is_port_taken(entry.host, port)), None)


def _advice(settings: JoinSettings, entry: Entry, taken_port: int) -> str:
    other_entry = Entry(entry.host, entry.port + 1)
    return (
        f"port {taken_port} is in use, and not by the server of the directory "
        f"{settings.directory}. If this project runs already, start from the same folder, or set "
        f"{ENVIRONMENT_VARIABLES['directory']} to its directory. Give a second project a port of "
        f"its own, as in {ENVIRONMENT_VARIABLES['peers']}={other_entry}"
    )
