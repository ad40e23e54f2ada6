"""
Supplies the simulator with the production storage and peer messaging code.

It lives in the CLI because the simulator must not import the server runtime.
"""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from composable_paxos import PeerID
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.simulation.disks.disk import SimulatedDisk
from multipaxos.instruments.simulation.disks.file_disk import FileDisk
from multipaxos.instruments.simulation.disks.file_system import SimulatedFileSystem
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.instruments.simulation.servers.addresses import (
    ConfiguredAddresses,
    Messenger,
    ProbePeer,
)
from multipaxos.instruments.simulation.servers.assembly import CLUSTER
from multipaxos.machines.state_machine import StateMachine
from multipaxos.runtime.ports import Storage
from multipaxos.runtime.storage import LogStorage

HISTORY_MAX = 20
"""The links kept as history. Each save writes them all, and no simulated client needs more."""
LOG_CRASH_STEPS = (1, 2, 2, 2, 2, 2, 3, 3, 4, 4, 5, 6, 7, 8)
"""
The file operation of a save at which to crash; repetitions act as weights.

Most saves end with their second operation, the sync. Later operations belong to a checkpoint.
"""


class FrequentCheckpointLog(LogStorage):
    """A log that is writing a checkpoint about half of the time, one record with each save."""

    replay_words = 200  # The replay cost, in command arguments, that triggers a checkpoint.
    # A save of n bytes also writes step_bytes + step_factor * n bytes of the checkpoint.
    step_bytes = 1
    step_factor = 2
    unsynced_bytes = 1000  # The checkpoint is synced whenever it has grown by this much.


def disk_factory(plan: RunPlan) -> Callable[[PeerID], SimulatedDisk]:
    """Return a function that makes the servers' disks for the storage in *plan*."""
    if plan.storage == "simulated":
        return lambda _uid: SimulatedDisk()
    make_storage = partial(
        log_storage, machine=plan.machine, sessions_max=plan.sized_settings.sessions_max
    )
    return partial(FileDisk, make_storage=make_storage, faulty_operations=LOG_CRASH_STEPS)


def make_messenger(
    replica: BaseReplicatedValue, configuration: ConfiguredAddresses, probe_peer: ProbePeer
) -> Messenger:
    """Return a real server's codec and address book. Few runs need them, so the import is lazy."""
    from multipaxos.instruments.cli.simulated_messenger import SocketlessMessenger

    return SocketlessMessenger(replica, configuration, probe_peer)


def build_run(plan: RunPlan, **options: Any) -> RandomRun:
    """Return a run of *plan* with the production components that it requires."""
    return RandomRun(plan, disks=disk_factory(plan), messengers=make_messenger, **options)


def log_storage(
    files: SimulatedFileSystem,
    uid: PeerID,
    *,
    machine: StateMachine,
    sessions_max: int,
) -> Storage:
    """Return a log on the simulated file system *files*."""
    return FrequentCheckpointLog(
        Path("/state"),
        cluster=CLUSTER,
        uid=uid,
        machine=machine,
        sessions_max=sessions_max,
        history_max=HISTORY_MAX,
        files=files,
    )
