"""A disk that runs a real server's storage code on top of a simulated file system."""

import errno
import os
from collections.abc import Callable, Sequence
from typing import TypeAlias

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.effects import Save
from multipaxos.chain.links import DurableState
from multipaxos.instruments.invariants.names import SAVED_BEFORE_SENT
from multipaxos.instruments.invariants.violation import server_violation
from multipaxos.instruments.simulation.disks.disk import SimulatedCrash, SimulatedDisk
from multipaxos.instruments.simulation.disks.file_system import SimulatedFileSystem
from multipaxos.runtime.ports import Storage, StorageError

StorageFactory: TypeAlias = Callable[[SimulatedFileSystem, PeerID], Storage]
"""Creates a real server's storage on a given file system."""

FAULTY_OPERATION_NUMBERS = range(1, 9)
"""
The choices for which file operation of a save is hit by a fault, counting from 1.

If the save has fewer operations than the chosen number, the fault does not happen.
"""


class FileDisk(SimulatedDisk):
    """
    A simulated disk on which the real storage code keeps its files.

    After each save, the disk copies the files as a power cut would leave them. It then checks that
    loading this copy gives the saved state.
    """

    def __init__(
        self,
        uid: PeerID,
        make_storage: StorageFactory,
        faulty_operations: Sequence[int] = FAULTY_OPERATION_NUMBERS,
    ) -> None:
        """
        Create an empty disk for server *uid*.

        A save consists of several file operations, numbered from 1. *faulty_operations* lists the
        numbers of those at which an injected fault may occur.
        """
        super().__init__()
        self.files = SimulatedFileSystem()
        self._uid = uid
        self._faulty_operations = faulty_operations
        self._make_storage = make_storage
        self._storage: Storage | None = None
        """The storage of the process that is running, if any."""

    @override
    def lose_power(self, surviving_fraction: float) -> str:
        """Keep only *surviving_fraction* of the unsynced changes."""
        return self.files.lose_power(surviving_fraction)

    @override
    def _load(self) -> DurableState | None:
        self._storage = self._make_storage(self.files, self._uid)
        return self._storage.load()

    @override
    def _write(self, save: Save, *, dies: bool, fails: bool) -> None:
        """Persist *save*. With *dies*, crash midway; with *fails*, inject an I/O error."""
        if self._storage is None:
            self._load()
        assert self._storage is not None
        self.files.before_operation = self._make_fault_hook(dies=dies, fails=fails)
        try:
            self._storage.save(save)
        finally:
            self.files.before_operation = lambda: None
        self._check_durable(save.state, self._storage.saves)

    def _check_durable(self, state: DurableState, saves: int) -> None:
        """Check that a restart after a power cut would load *state* and the save count *saves*."""
        storage = self._make_storage(self.files.durable_copy(), self._uid)
        try:
            loaded = storage.load()
        except StorageError as error:
            problem = f"could not load it: {error}"
        else:
            if (loaded, storage.saves) == (state, saves):
                return
            problem = f"would load {loaded} as save {storage.saves}, not {state} as save {saves}"
        action = "has saved its state"
        explanation = f", but after a restart it {problem}"
        # The invariant: state is durable before any message that depends on it is sent.
        raise server_violation(SAVED_BEFORE_SENT, state.instance, self._uid, action, explanation)

    @override
    def wipe(self) -> None:
        super().wipe()
        self.files.wipe()

    @override
    def release(self) -> None:
        super().release()
        storage = self._storage
        self._storage = None
        if storage is not None:
            storage.close()
        self.files.release_locks()

    def _make_fault_hook(self, *, dies: bool, fails: bool) -> Callable[[], None]:
        """Return a hook to call before each file operation, which raises when a fault is due."""
        # written_fraction, from 0 to 1, says how far an interrupted save gets.
        index = int(self.written_fraction * len(self._faulty_operations))
        faulty_operation = self.files.operation_count + self._faulty_operations[index]

        def before_operation() -> None:
            if self.is_full:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            if self.files.operation_count < faulty_operation:
                return
            if dies:
                raise SimulatedCrash
            if fails and self.files.operation_count == faulty_operation:
                raise OSError(errno.EIO, os.strerror(errno.EIO))

        return before_operation
