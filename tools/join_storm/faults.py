"""
The faults that a storm (fault-injection test) injects into the replicas of a web application.

Each replica runs gunicorn. A voter also runs a multipaxos server; other replicas are only clients.
Each fault lasts until the other replicas and the workers' elected leader have written again.
"""

import os
import secrets
import shutil
from collections.abc import Callable, Iterable
from contextlib import suppress
from signal import SIGCONT, SIGHUP, SIGKILL, SIGSTOP, Signals

from tools.join_storm.storm import CLIENTS, SERVER, VOTERS, Storm

FAULTS: dict[str, Callable[[Storm, str], None]] = {}
"""Each fault by its name. Its second argument names the targeted voter."""


def fault(function: Callable[[Storm, str], None]) -> Callable[[Storm, str], None]:
    """Register *function* in FAULTS."""
    FAULTS[function.__name__.replace("_", "-")] = function
    return function


def _send_signal(number: Signals, pids: Iterable[int]) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


@fault
def kill_workers(storm: Storm, name: str) -> None:
    """Kill all workers, which gunicorn replaces."""
    _send_signal(SIGKILL, storm.worker_pids(name))


@fault
def freeze_workers(storm: Storm, name: str) -> None:
    """Freeze all workers, while their server runs."""
    workers = storm.worker_pids(name)
    _send_signal(SIGSTOP, workers)
    storm.wait_for_writes(without=name)
    _send_signal(SIGCONT, workers)


@fault
def reload(storm: Storm, name: str) -> None:
    """Let gunicorn replace its workers in an orderly way."""
    _send_signal(SIGHUP, [storm.gunicorn_pid(name)])


@fault
def kill_server(storm: Storm, name: str) -> None:
    """Kill the server, which a worker starts again."""
    storm.hosts.network.signal(name, SIGKILL, only=SERVER)


@fault
def freeze_server(storm: Storm, name: str) -> None:
    """Freeze the server. Its workers must use the other servers."""
    storm.hosts.network.signal(name, SIGSTOP, only=SERVER)
    storm.wait_for_writes()
    storm.hosts.network.signal(name, SIGCONT)


@fault
def pause_master(storm: Storm, _name: str) -> None:
    """Pause the master with a stopped clock, and ask it for a value before it hears of the news."""
    name = storm.master()
    network = storm.hosts.network
    with storm.clocks[name].stopped():
        network.signal(name, SIGSTOP, only=SERVER)
        network.set_connected(name, is_connected=False)
        storm.wait_for_writes(without=name)
        network.signal(name, SIGCONT)
        storm.read_at_server(name)
    network.set_connected(name, is_connected=True)


@fault
def kill_replica(storm: Storm, name: str) -> None:
    """Kill the whole replica, and start it at another address."""
    storm.kill(name)
    storm.wait_for_writes()
    storm.start(name)


@fault
def freeze_replica(storm: Storm, name: str) -> None:
    """Freeze the whole replica."""
    storm.hosts.network.signal(name, SIGSTOP)
    storm.wait_for_writes(without=name)
    storm.hosts.network.signal(name, SIGCONT)


@fault
def kill_all(storm: Storm, _name: str) -> None:
    """Kill all replicas, as a power cut does."""
    for name in VOTERS:
        storm.kill(name)
    for name in VOTERS:
        storm.start(name)


@fault
def cut_off(storm: Storm, name: str) -> None:
    """Disconnect the replica from all others. It still gets requests."""
    storm.hosts.network.set_connected(name, is_connected=False)
    storm.wait_for_writes(without=name)
    storm.hosts.network.set_connected(name, is_connected=True)


@fault
def cut_link(storm: Storm, name: str) -> None:
    """Partition the other two voters from each other."""
    storm.hosts.network.partition([other for other in VOTERS if other != name])
    storm.wait_for_writes()
    storm.hosts.network.partition([])


@fault
def change_address(storm: Storm, name: str) -> None:
    """Give a running replica another address."""
    storm.hosts.assign_new_address(name)


@fault
def lose_volume(storm: Storm, name: str) -> None:
    """Start the replica again with an empty directory."""
    storm.kill(name)
    shutil.rmtree(storm.directory / name)
    storm.start(name)


@fault
def scale(storm: Storm, name: str) -> None:
    """Add replicas, let them work while a voter is down, and remove them again."""
    for client in CLIENTS:
        storm.start(client)
    kill_replica(storm, name)
    for client in CLIENTS:
        storm.stop(client)


@fault
def change_secret(storm: Storm, _name: str) -> None:
    """Do the next of the three rolling restarts that rotate the secret. Two voters stay up."""
    old = storm.secret
    new = secrets.token_hex(32)
    storm.next_secrets = storm.next_secrets or [f"{old},{new}", f"{new},{old}", new]
    storm.secret = storm.next_secrets.pop(0)
    for name in VOTERS:
        kill_replica(storm, name)
        storm.wait_until_healthy()
